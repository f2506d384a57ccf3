// Tests the parser of the secret that configures the dns-01 challenge.

import t from 'tap'
import { encodeText } from '../../../core/base/text.ts'
import { type DnsSettings, readDnsSettings } from '../../../core/spec/dns-settings.ts'

const read = (text: string): DnsSettings => readDnsSettings(encodeText(text))
const server = 'RFC2136_NAMESERVER=ns.example\n'

t.test('an environment file may have comments, quotes, CRLF and unrelated keys', async (t) => {
  const text =
    '\ufeff# DNS\r\n\r\nexport CF_DNS_API_TOKEN="a#b=" # ours\r\nTZ=UTC\r\nCF_TTL = 5m # long\r\nHTTPREQ_MODE=\r\n'
  t.match(read(text), {
    provider: {
      baseUrl: 'https://api.cloudflare.com/client/v4',
      login: { dnsToken: /^a#b=$/, zoneToken: /^a#b=$/ },
    },
    ttlS: 300,
    propagationMs: 120_000,
  })
})

t.test('a server may be a name or an address, with or without a port', async (t) => {
  const { resolvers } = read(
    `${server}DNS_RESOLVERS=192.0.2.1, ns.example:5353,2001:db8::1,[::1]:54,[::2]`,
  )
  t.same(
    resolvers.map(({ host, port }) => `${host} ${port}`),
    ['192.0.2.1 53', 'ns.example 5353', '2001:db8::1 53', '::1 54', '::2 53'],
  )
})

t.test('an error names the key or the line, but never a value', async (t) => {
  for (const [text, expected] of [
    ['', 'configures no DNS provider'],
    ['hunter2=', 'configures no DNS provider'],
    [`${server}hunter2`, 'has no KEY=VALUE on line 2'],
    [`${server}CF_DNS_API_TOKEN=hunter2`, '(RFC2136_NAMESERVER and CF_DNS_API_TOKEN)'],
    ['CF_DNS_API_TOKEN_FILE=hunter2', 'sets CF_DNS_API_TOKEN_FILE'],
    ['RFC2136_TSIG_KEY=hunter2', 'has no RFC2136_NAMESERVER'],
    ['RFC2136_NAMESERVER=hunter2:0', 'invalid RFC2136_NAMESERVER'],
    [`${server}RFC2136_TSIG_KEY=hunter2`, 'has no RFC2136_TSIG_SECRET'],
    [`${server}RFC2136_TSIG_SECRET=hunter2=`, 'has no RFC2136_TSIG_KEY'],
    [`${server}RFC2136_TSIG_KEY=hunter2..\nRFC2136_TSIG_SECRET=AAAA`, 'invalid RFC2136_TSIG_KEY'],
    [`${server}RFC2136_TSIG_KEY=k\nRFC2136_TSIG_SECRET=hunter2`, 'invalid RFC2136_TSIG_SECRET'],
    [
      `${server}RFC2136_TSIG_KEY=k\nRFC2136_TSIG_SECRET=AAAA\nRFC2136_TSIG_ALGORITHM=hunter2`,
      'invalid RFC2136_TSIG_ALGORITHM',
    ],
    [`${server}RFC2136_PROPAGATION_TIMEOUT=3601`, 'from 1 to 3600'],
    [`${server}DNS_PROPAGATION_WAIT=hunter2`, 'invalid DNS_PROPAGATION_WAIT'],
    [`${server}DNS_RESOLVERS=hunter2/`, 'invalid DNS_RESOLVERS'],
    ['CF_API_KEY=hunter2', 'has no CF_DNS_API_TOKEN'],
    ['CF_DNS_API_TOKEN=Bearer hunter2', 'invalid CF_DNS_API_TOKEN'],
    ['HTTPREQ_ENDPOINT=https://me:hunter2@dns.example', 'invalid HTTPREQ_ENDPOINT'],
    ['HTTPREQ_ENDPOINT=https://dns.example\nHTTPREQ_MODE=hunter2', 'invalid HTTPREQ_MODE'],
    ['HTTPREQ_ENDPOINT=https://dns.example\nHTTPREQ_PASSWORD=hunter2', 'has no HTTPREQ_USERNAME'],
  ] as const) {
    t.throws(() => read(text), { code: 'invalid-argument', message: expected }, text)
    t.throws(() => read(text), { message: /^(?!.*hunter2)/ })
  }
})

t.test('the DNSUPDATE keys work like the RFC2136 keys, unless a secret has others', async (t) => {
  const old = `${server}RFC2136_TSIG_KEY=k\nRFC2136_TSIG_SECRET=AAAA\nRFC2136_TTL=7\nRFC2136_DNS_TIMEOUT=3\n`
  const renamed = old.replaceAll('RFC2136', 'DNSUPDATE')
  t.same(read(renamed), { ...read(old), provider: { ...read(old).provider, prefix: 'DNSUPDATE' } })
  t.throws(() => read('DNSUPDATE_TSIG_KEY=k'), /has no DNSUPDATE_NAMESERVER/)
  for (const other of [server, 'CF_DNS_API_TOKEN=a']) t.same(read(renamed + other), read(other))
})

t.test('a time is a number of seconds or a duration', async (t) => {
  for (const text of ['3600', '60m', '1h'])
    t.equal(read(`${server}RFC2136_TTL=${text}`).ttlS, 3_600, text)
})
