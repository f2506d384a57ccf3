// Tests the notifier against loopback servers that accept, reject, drop or delay requests.

import { once } from 'node:events'
import { mkdirSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import { createServer as createSecureServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { Notifier, type NotifierOptions } from '../../../agent/outbound/notifier.ts'
import { encodeText } from '../../../core/base/text.ts'
import type { AlertMessage } from '../../../core/object/alert.ts'
import { manualClock } from '../../support/memory-net.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { testAuthority, testServer } from '../../support/web/certificates.ts'

const message: AlertMessage = {
  id: 'c-1',
  state: 'begun',
  cluster: 'Köln',
  subject: 'n2',
  sinceMs: 0,
  isUrgent: true,
  title: 'n2 is down\r\nX-Email: a@b.example',
  text: '節 "is"\ndown',
  conditions: ['node:2'],
}

type Handler = (request: IncomingMessage, response: ServerResponse) => void

async function listen(t: Test, server: Server): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close().closeAllConnections())
  return `127.0.0.1:${(server.address() as AddressInfo).port}`
}

function open(t: Test, options: Partial<NotifierOptions> = {}) {
  const time = manualClock()
  const clock = { after: time.after, nowMs: Date.now }
  const notifier = new Notifier({ clock, log: () => undefined, proxies: {}, ...options })
  t.teardown(() => notifier.close())
  const tell = (url: string, format = 'webhook') =>
    notifier.deliver(
      { name: 'phone', labels: { 'skep.alert': format }, data: encodeText(url) },
      message,
    )
  return { notifier, tell, time }
}

t.test(
  'a message is delivered without header injection, with credentials as in RFC 7617',
  async (t) => {
    let seen: unknown
    const server = createServer(async (request, response) => {
      seen = { url: request.url, headers: request.headers, body: await text(request) }
      response.end()
    })
    const url = `http://phil:p%40ss@${await listen(t, server)}/topic?a=b\n`
    t.equal(await open(t).tell(url, 'ntfy'), undefined)
    t.match(seen, {
      url: '/topic?a=b',
      body: message.text,
      headers: { authorization: `Basic ${btoa('phil:p@ss')}`, 'x-title': /^=\?UTF-8/ },
    })
    t.notMatch(JSON.stringify(seen), 'x-email')
  },
)

const answers: readonly [string, Handler, unknown][] = [
  ['answers 204', (_, response) => response.writeHead(204).end(), undefined],
  ['never ends its body', (_, response) => response.write('x'.repeat(200_000)), undefined],
  [
    'answers 500',
    (_, response) => response.writeHead(500).end(),
    { reason: 'the server responded with HTTP 500', isRefusal: false, mayBeContent: true },
  ],
  [
    'answers 429 with a date in Retry-After',
    (_, response) => {
      const headers = {
        Date: new Date(0).toUTCString(),
        'Retry-After': new Date(120_000).toUTCString(),
      }
      response.writeHead(429, headers).end()
    },
    { reason: 'the server responded with HTTP 429', isRefusal: false, retryAfterMs: 120_000 },
  ],
  [
    'answers 404, with the path',
    (request, response) => response.writeHead(404, request.url).end(request.url),
    { reason: 'the server responded with HTTP 404', isRefusal: true },
  ],
  [
    'redirects',
    (_, response) => response.writeHead(307, { Location: '/other' }).end(),
    {
      reason: 'the server responded with HTTP 307, and redirects are not followed',
      isRefusal: true,
    },
  ],
  [
    'drops the connection',
    (request) => request.socket.destroy(),
    { reason: 'the connection was closed', isRefusal: false },
  ],
]
for (const [name, handle, want] of answers) {
  t.test(`a target that ${name} receives exactly one request`, async (t) => {
    let count = 0
    const server = createServer(handle).on('request', () => count++)
    t.same(await open(t).tell(`http://${await listen(t, server)}/s3cr3t`), want)
    t.equal(count, 1)
  })
}

t.test('a slow target times out after 20 s and does not delay other targets', async (t) => {
  const slow = createServer()
  const quick = createServer((_, response) => response.end())
  const { tell, time } = open(t)
  const url = `http://${await listen(t, slow)}/`
  const [inTime, asked] = [tell(url), once(slow, 'request')]
  const [, response] = await asked
  t.equal(await tell(`http://${await listen(t, quick)}/`), undefined)
  time.advance(19_999)
  response.end()
  t.equal(await inTime, undefined)
  const late = tell(url)
  const [request] = await once(slow, 'request')
  time.advance(20_000)
  t.same(await late, { reason: 'timeout', isRefusal: false })
  await once(request.socket, 'close')
})

t.test('closing aborts pending requests, and a closed port is reported', async (t) => {
  const server = createServer()
  const url = `http://${await listen(t, server)}/`
  const { notifier, tell } = open(t)
  const told = tell(url)
  await once(server, 'request')
  notifier.close()
  t.match(await told, { isRefusal: false })
  server.close()
  t.same(await open(t).tell(url), { reason: 'connection refused', isRefusal: false })
})

t.test('HTTPS works once the CA is trusted, and the error omits the host name', async (t) => {
  const place = await listen(
    t,
    createSecureServer(testServer, (_, response) => response.end()),
  )
  const certificatesDirectory = scratchDirectory(t)
  const { tell } = open(t, { certificatesDirectory })
  const reason =
    'its certificate is not trusted; copy its CA certificate to /etc/docker/certs.d/HOST:PORT/ca.crt'
  t.same(await tell(`https://${place}/s3cr3t`), { reason, isRefusal: false })
  mkdirSync(`${certificatesDirectory}/${place}`)
  writeFileSync(`${certificatesDirectory}/${place}/ca.crt`, testAuthority)
  t.equal(await tell(`https://${place}/s3cr3t`), undefined)
})

t.test('requests go through the proxy, and its errors do not reveal the URL', async (t) => {
  const asked: unknown[] = []
  const proxy = createServer((request, response) => {
    asked.push(request.url)
    response.end()
  }).on('connect', (request, socket) => {
    asked.push(request.url)
    socket.end('HTTP/1.1 403 Forbidden\r\n\r\n')
  })
  const place = await listen(t, proxy)
  const { tell } = open(t, { proxies: { http: place, https: place } })
  t.equal(await tell('http://hook.invalid/s3cr3t'), undefined)
  t.match(await tell('https://hook.invalid/s3cr3t'), {
    reason: `the proxy ${place} did not connect to it`,
  })
  t.same(asked, ['http://hook.invalid/s3cr3t', 'hook.invalid:443'])
})
