// Tests the dns-01 challenge on loopback, against Pebble, Knot and stand-ins for the HTTP APIs.

import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'
import { completeDnsOrder } from '../../../agent/certificates/dns/dns-order.ts'
import { thumbprintOf } from '../../../agent/certificates/jws.ts'
import { encodeText } from '../../../core/base/text.ts'
import type { Order } from '../../../core/object/domains/certificate.ts'
import { readDnsSettings } from '../../../core/spec/dns-settings.ts'
import type { View } from '../../../core/store/view.ts'
import { makeP256Key } from '../../../net/secure/crypto.ts'
import { useOwnPrograms } from '../../../scripts/lab/packages.ts'
import { run } from '../../../scripts/process.ts'
import { Daemon } from '../../support/daemon.ts'
import { openClient, registerAccount } from '../../support/web/acme-client.ts'
import { cloudflareToken, hookPassword, startDnsApis } from '../../support/web/dns-apis.ts'
import { knotHashes, startKnot } from '../../support/web/knot.ts'
import { type PebblePlace, startPebble } from '../../support/web/pebble.ts'

useOwnPrograms()

/** A loopback address that is unique to this test process. */
const address = `127.${1 + (process.pid % 251)}.${(process.pid >> 8) % 256}.1`
const directory = mkdtempSync(join(tmpdir(), 'skep-dns-'))
t.teardown(() => rmSync(directory, { recursive: true, force: true }))
const place: PebblePlace = {
  directory,
  startOnSwitch: (name, command) =>
    new Daemon({
      name,
      enter: [],
      command,
      isForked: false,
      logPath: join(directory, `${name}.log`),
    }),
  runOnSwitch: ([program = '', ...words]) => run(program, words, { timeoutMs: 30_000 }),
}
const zones = {
  'shop.example': [
    '_acme-challenge TXT "foreign"',
    '_acme-challenge.alias CNAME hop',
    'hop CNAME target',
    '_acme-challenge.far CNAME far.other.example.',
    '_acme-challenge.loop CNAME _acme-challenge.loop',
    '*.apps CNAME ns.locked.example.',
  ],
  'other.example': [],
  'xn--bcher-kva.example': [],
}
const knot = await startKnot(place, { address, zones })
t.teardown(() => knot.stop())
const pebble = await startPebble(place, { address, dnsPort: 8_053, dnsServer: `${address}:53` })
t.teardown(() => pebble.stop())
const apis = await startDnsApis(knot, 'shop.example')
t.teardown(() => apis.close())
const root = readFileSync(pebble.trustPath, 'utf8')
const { client } = openClient(t, { directoryUrl: pebble.directoryUrl, root })
const key = makeP256Key()
const customer = await registerAccount(client, key)
const account = { ...customer.account, thumbprint: thumbprintOf(key) }

const rfc2136 = `RFC2136_NAMESERVER=${address}\nRFC2136_TSIG_KEY=sha256-key\nRFC2136_TSIG_SECRET=${knot.secret}`
const cloudflare = `CLOUDFLARE_BASE_URL=${apis.url}/client/v4\nCF_DNS_API_TOKEN=${cloudflareToken}`
const httpreq = `HTTPREQ_ENDPOINT=${apis.url}/hook/\nHTTPREQ_USERNAME=skep\nHTTPREQ_PASSWORD=${hookPassword}`

interface Attempt {
  readonly order?: Order
  readonly clock?: Clock
  /** Interrupts the job before or after the CA is asked to validate the challenge. */
  readonly interrupt?: 'before' | 'after'
  /** True if the service is removed when the job is interrupted. */
  readonly isRemoved?: boolean
}

/** Returns the names in the issued certificate. */
async function obtain(
  name: string,
  secret: string,
  attempt: Attempt = {},
): Promise<readonly string[]> {
  const { order = await customer.order(name), clock = systemClock, interrupt } = attempt
  const parsed = readDnsSettings(encodeText(`DNS_RESOLVERS=${address}\n${secret}`))
  const settings = { ...parsed, pollingMs: 50 }
  const stored = attempt.isRemoved === true ? undefined : { order, dns: { secretName: 'dns' } }
  const view = { get: () => stored, cluster: () => ({ acme: pebble }) } as unknown as View
  const job = new AbortController()
  const post: typeof client.post = async (url, request) => {
    if (request.payload === undefined || interrupt === undefined)
      return await client.post(url, request)
    if (interrupt === 'after') await client.post(url, request)
    job.abort(new Error('interrupted'))
    throw job.signal.reason
  }
  const { signal } = job
  const work = { client: { post }, account, order, name, prepare: async () => {}, clock, signal }
  const dns = { type: 'ready', secretName: 'dns', timeoutMs: 0, settings } as const
  return (await completeDnsOrder(work, dns, { view: () => view, clock, log: () => {} })).names
}

for (const [provider, secret] of Object.entries({
  rfc2136,
  dnsupdate: rfc2136.replaceAll('RFC2136', 'DNSUPDATE'),
  cloudflare,
  httpreq,
  raw: `${httpreq}\nHTTPREQ_MODE=RAW`,
})) {
  t.test(
    `${provider} validates a name and its wildcard together, and keeps other records`,
    async (t) => {
      apis.records.set('foreign', { name: '_acme-challenge.shop.example', content: '"foreign"' })
      const domain =
        provider === 'rfc2136' || provider === 'cloudflare'
          ? 'shop.example'
          : `${provider}.shop.example`
      const both = [domain, `*.${domain}`]
      t.same((await Promise.all(both.map((name) => obtain(name, secret)))).flat(), both)
      t.same(
        await knot.texts(`_acme-challenge.${domain}`),
        domain === 'shop.example' ? ['foreign'] : [],
      )
      t.same([...apis.records.keys()], ['foreign'])
    },
  )
}

t.test('an international zone is found under either form of its name', async (t) => {
  for (const [at, zone] of ['bücher.example', 'xn--bcher-kva.example'].entries()) {
    const api = await startDnsApis(knot, zone)
    t.teardown(() => api.close())
    const name = `www${at}.xn--bcher-kva.example`
    t.same(await obtain(name, cloudflare.replace(apis.url, api.url)), [name])
    t.equal(api.records.size, 0)
  }
})

t.test('the HTTP endpoint gets the bodies that lego sends', async (t) => {
  t.match(apis.bodies[0], { fqdn: '_acme-challenge.httpreq.shop.example.', value: /^[\w-]{43}$/ })
  t.match(apis.bodies.at(-1), {
    domain: /^raw\.shop\.example$/,
    token: String,
    keyAuth: account.thumbprint,
  })
})

t.test('every TSIG algorithm works, and SHA-1 needs no setting', async (t) => {
  const secrets = [
    ...knotHashes.map(
      (hash) => `RFC2136_TSIG_KEY=${hash}-KEY.\nRFC2136_TSIG_ALGORITHM=hmac-${hash}.`,
    ),
    'RFC2136_TSIG_KEY=sha1-key',
  ]
  const names = secrets.map((_, index) => `key${index}.deep.shop.example`)
  const issued = names.map((name, index) => obtain(name, `${rfc2136}\n${secrets[index]}`))
  t.same((await Promise.all(issued)).flat(), names)
})

t.test('a CNAME record delegates the challenge, unless it is a wildcard', async (t) => {
  for (const [name, record] of [
    ['alias.shop.example', 'target.shop.example'],
    ['far.shop.example', 'far.other.example'],
    ['a.apps.shop.example', '_acme-challenge.a.apps.shop.example'],
  ] as const) {
    await t.rejects(obtain(name, rfc2136, { interrupt: 'before' }), /interrupted/)
    t.equal((await knot.texts(record)).length, 1, record)
  }
  t.same(await obtain('alias.shop.example', rfc2136), ['alias.shop.example'])
})

t.test('another job finishes an interrupted order and removes its record', async (t) => {
  const cases = Object.entries({ rfc2136, cloudflare }).flatMap(([provider, secret]) =>
    (['before', 'after'] as const).map(async (interrupt) => {
      const name = `${interrupt}.${provider}.shop.example`
      const order = await customer.order(name)
      await t.rejects(obtain(name, secret, { order, interrupt }), /interrupted/)
      t.equal((await knot.texts(`_acme-challenge.${name}`)).length, 1)
      t.same(await obtain(name, secret, { order }), [name])
      t.same(await knot.texts(`_acme-challenge.${name}`), [])
    }),
  )
  await Promise.all(cases)
})

t.test('the record is removed if the service is removed during the challenge', async (t) => {
  const attempt = { interrupt: 'before', isRemoved: true } as const
  await t.rejects(obtain('gone.shop.example', rfc2136, attempt), /interrupted/)
  t.same(await knot.texts('_acme-challenge.gone.shop.example'), [])
})

t.test('a failed validation names the record, which is then removed', async (t) => {
  // Knot does not follow a CNAME record into another zone, so Pebble finds no TXT record.
  const before = await knot.texts('far.other.example')
  await t.rejects(obtain('*.far.shop.example', rfc2136), {
    fault: {
      type: 'dns',
      sentence: /did not find the TXT record far\.other\.example .*DNS_PROPAGATION_WAIT/,
      detail: String,
    },
  })
  t.same(await knot.texts('far.other.example'), before)
})

t.test("a provider's error has a remedy and no credentials", async (t) => {
  const wrong = btoa('wrong-credential-0123456789')
  const late = { ...systemClock, nowMs: () => Date.now() - 7_230_000 }
  const cases: readonly (readonly [string, string, RegExp, Attempt?])[] = [
    ['a.shop.example', `${rfc2136}\nRFC2136_TSIG_KEY=unknown`, /BADKEY\): check RFC2136_TSIG_KEY/],
    [
      'a.shop.example',
      `${rfc2136}\nRFC2136_TSIG_SECRET=${wrong}`,
      /BADSIG\): check RFC2136_TSIG_SECRET/,
    ],
    [
      'a.shop.example',
      rfc2136,
      /2 hours ahead of the manager's clock \(BADTIME\)/,
      { clock: late },
    ],
    [
      'a.shop.example',
      `RFC2136_NAMESERVER=${address}`,
      /(NOTAUTH|REFUSED)\): .*set RFC2136_TSIG_KEY/,
    ],
    ['a.locked.example', rfc2136, /allow the key to update/],
    ['a.unknown.example', rfc2136, /(NOTAUTH|REFUSED|BADKEY)\)/],
    ['loop.shop.example', rfc2136, /more than 8 CNAME records/],
    [
      'a.shop.example',
      `${rfc2136}\nRFC2136_NAMESERVER=${address}:54`,
      /did not respond .*check RFC2136_NAMESERVER/,
    ],
    [
      'a.shop.example',
      `${cloudflare}\nCF_DNS_API_TOKEN=${wrong}`,
      /status 403 \(error 9109.*check that CF_DNS_API_TOKEN/,
    ],
    ['a.other.example', cloudflare, /Cloudflare lists no zone/],
    [
      'a.shop.example',
      `${httpreq}\nHTTPREQ_PASSWORD=${wrong}`,
      /status 401: check HTTPREQ_USERNAME/,
    ],
    [
      'a.shop.example',
      `HTTPREQ_ENDPOINT=http://${address}:54/${wrong}`,
      /cannot be reached .*check HTTPREQ_ENDPOINT/,
    ],
  ]
  for (const [name, secret, expected, attempt] of cases) {
    const message = await obtain(name, secret, attempt).catch((error: Error) => error.message)
    t.match(message, expected, String(message))
    for (const each of [wrong, knot.secret, cloudflareToken]) t.notMatch(message, each)
  }
})
