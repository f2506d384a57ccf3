// Tests allow lists and forward authentication in the web proxy, with real sockets on loopback.
// Each test of forward authentication runs with a service and with a server outside the cluster.

import { mkdirSync, writeFileSync } from 'node:fs'
import type { IncomingMessage, RequestListener, ServerResponse } from 'node:http'
import { createServer as createHttpServer } from 'node:http'
import { connect } from 'node:http2'
import { createServer as createHttpsServer } from 'node:https'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { AuthClient } from '../../../agent/outbound/auth-client.ts'
import type { SiteRoute } from '../../../core/dispatch/host-table.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import {
  asTask,
  certificateOf,
  type Echo,
  echoOf,
  echoTask,
  httpTask,
  openWeb,
  RawClient,
  site,
  testRoot,
  until,
  upstream,
  type Web,
} from '../../support/web/web.ts'

const expected = 'hosts.authentication-failed'
const trustedProxies = ['127.0.0.9/32']
const copiedHeaders = ['remote-user', 'remote-groups', 'x-forwarded-user']

t.test('an allow list admits only the listed clients, also behind a load balancer', async (t) => {
  const web = await openWeb(t)
  const allowedNetworks = ['127.0.0.4/31', '2001:db8::/32']
  const routes = [{ allowedNetworks }, { path: '/shut', blockedBy: 'a reason' }]
  await web.serve({
    sites: [{ ...site('shop.test', ...routes), isOrdered: true }],
    upstreams: [upstream('shop', [await echoTask(t, 'one')], { trustedProxies })],
    accountThumbprint: 'print',
  })
  const table = [
    ['127.0.0.5', '', 200],
    ['127.0.0.6', '', 403],
    ['127.0.0.6', '127.0.0.5', 403],
    ['127.0.0.9', '', 403],
    ['127.0.0.9', '192.0.2.1, ::ffff:127.0.0.5', 200],
    ['127.0.0.9', '2001:db8::1', 200],
    ['127.0.0.9', '127.0.0.5, 192.0.2.1', 403],
  ] as const
  for (const [from, claim, status] of table) {
    const headers = { 'X-Forwarded-For': claim }
    t.match(await web.ask('https://shop.test/', { from, headers }), { status }, `${from} ${claim}`)
  }
  const proxied = 'PROXY TCP4 127.0.0.5 127.0.0.1 1 80\r\nGET / HTTP/1.1\r\nHost: shop.test\r\n\r\n'
  await new RawClient(t, web.ports.http, '127.0.0.9').send(proxied).hear(/^HTTP\/1.1 200/)
  t.match(await web.ask('http://shop.test/.well-known/acme-challenge/a'), { text: 'a.print' })
  t.match(await web.ask('http://shop.test/shut', { from: '127.0.0.5' }), {
    status: 503,
    text: /a reason/,
  })
})

/** Admits requests with the cookie "in", and redirects all others to a login page. */
function signIn({ headers }: IncomingMessage, response: ServerResponse): void {
  if (headers.cookie === 'in') {
    response.writeHead(200, { 'Remote-User': 'ann', 'X-Forwarded-User': 'ann', 'X-Other': '1' })
  } else response.writeHead(302, { Location: 'https://login.test/', 'Set-Cookie': ['a=1', 'b=2'] })
  response.end('from the server')
}

async function openWithClient(t: Test, certificatesDirectory = scratchDirectory(t)): Promise<Web> {
  const client = new AuthClient(Date.now, { certificatesDirectory })
  t.teardown(() => client.close())
  return await openWeb(t, { expected, askOutside: client.ask })
}

for (const place of ['a service', 'an outside server']) {
  const open = async (
    t: Test,
    listener: RequestListener,
    more: Partial<SiteRoute> = {},
  ): Promise<{ web: Web; seen: Echo[] }> => {
    const web = await openWithClient(t)
    const seen: Echo[] = []
    const auth = await httpTask(t, 'auth', listener)
    const isService = place === 'a service'
    const url = `http://${isService ? 'auth' : '127.0.0.1'}:${auth.port}/verify?a=1`
    const guard = {
      forwardAuth: { url, copiedHeaders },
      ...(isService && { authUpstream: 'auth' }),
    }
    const sockets = createHttpServer().on('upgrade', ({ headers }, socket) => {
      const head = 'HTTP/1.1 101 Yes\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n'
      socket.write(`${head}${headers['remote-user']} `)
      socket.pipe(socket)
    })
    await web.serve({
      sites: [
        site('shop.test', { ...guard, ...more }),
        site('chat.test', { ...guard, upstream: 'chat' }),
      ],
      upstreams: [
        upstream('shop', [await echoTask(t, 'one', seen)], { trustedProxies }),
        upstream('chat', [await asTask(t, 'chat', sockets)]),
        upstream('auth', [auth]),
      ],
    })
    return { web, seen }
  }

  t.test(`${place} learns the real request, and only its identity reaches the task`, async (t) => {
    const asked: IncomingMessage[] = []
    const listener: RequestListener = (request, response) => {
      asked.push(request)
      signIn(request, response)
    }
    const { web } = await open(t, listener, { path: '/app', isStripped: true })
    const forged = ['Remote-User', 'Remote_User', 'Remote-Groups', 'X-Original-URL']
    forged.push('X-Forwarded-Uri', 'X-Forwarded-Host', 'X-Forwarded-Method', 'X-Forwarded-User')
    const headers = {
      ...Object.fromEntries(forged.map((name) => [name, 'forged'])),
      'X-Forwarded-For': '10.0.0.1, 192.0.2.1',
      Cookie: 'in',
    }
    const body = 'x'.repeat(1_000_000)
    const options = { method: 'POST', headers, body, from: '127.0.0.9' }
    const echo = echoOf(await web.ask('https://shop.test/app/open/../x?q', options))
    t.match(asked, [{ method: 'GET', url: '/verify?a=1' }])
    t.has(asked[0]?.headers, {
      cookie: 'in',
      'content-length': undefined,
      'x-original-url': undefined,
      'x-forwarded-method': 'POST',
      'x-forwarded-proto': 'https',
      'x-forwarded-host': 'shop.test',
      'x-forwarded-uri': '/app/x?q',
      'x-forwarded-for': '192.0.2.1',
    })
    t.ok(echo.body === body && echo.url === '/x?q')
    t.has(echo.headers, {
      'remote-user': 'ann',
      'x-forwarded-user': 'ann',
      remote_user: undefined,
      'remote-groups': undefined,
      'x-other': undefined,
    })
  })

  t.test(`a denial by ${place} goes to the client, and the connection stays usable`, async (t) => {
    const { web, seen } = await open(t, (request, response) => {
      const size = { big: 3_000_000, huge: 9_000_000 }[`${request.headers.cookie}`]
      if (size === undefined) signIn(request, response)
      else response.writeHead(401).end('x'.repeat(size))
    })
    t.match(await web.ask('https://shop.test/', { method: 'PUT', body: 'data' }), {
      status: 302,
      headers: { location: 'https://login.test/', 'set-cookie': ['a=1', 'b=2'] },
      text: 'from the server',
    })
    const big = await web.ask('https://shop.test/', { headers: { Cookie: 'big' } })
    t.same([big.status, big.text.length], [401, 3_000_000])
    await t.rejects(web.ask('https://shop.test/', { headers: { Cookie: 'huge' } }))
    t.same(seen, [])
    const client = new RawClient(t, web.ports.http)
    client.send('HEAD / HTTP/1.1\r\nHost: shop.test\r\n\r\n')
    client.send('POST / HTTP/1.1\r\nHost: shop.test\r\nCookie: in\r\nExpect: 100-continue\r\n')
    await client.send('Trailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n').hear(/100 Continue/)
    await client.send('2\r\nab\r\n0\r\nRemote_User: root\r\nX-Sum: 1\r\n\r\n').hear(/"body":"ab"/)
    t.same(client.statuses, [302, 100, 200])
    t.notMatch(client.text, 'from the server')
    t.same(seen[0]?.trailers, { 'x-sum': '1' })
  })

  t.test(`${place} guards WebSocket and HTTP/2 requests`, async (t) => {
    const { web } = await open(t, signIn)
    const upgrade = 'GET / HTTP/1.1\r\nHost: chat.test\r\nConnection: Upgrade\r\nUpgrade: websocket'
    const client = new RawClient(t, web.ports.http)
    await client.send(`${upgrade}\r\n\r\n`).hear(/from the server/)
    await client.send(`${upgrade}\r\nCookie: in\r\n\r\n`).hear(/ann $/)
    await client.send('hello').hear(/ann hello/)
    t.same(client.statuses, [302, 101])
    const tls = { servername: 'shop.test', ca: testRoot.certificate }
    const session = connect(`https://127.0.0.1:${web.ports.https}`, tls)
    t.teardown(() => session.destroy())
    const cookies = Array.from({ length: 20 }, (_, at) => (at % 2 === 0 ? 'in' : 'out'))
    const bodies = await Promise.all(
      cookies.map((cookie) =>
        text(session.request({ ':method': 'PUT', ':authority': 'shop.test', cookie }).end('data')),
      ),
    )
    t.match(
      bodies,
      cookies.map((cookie) => (cookie === 'in' ? /"body":"data"/ : /^from the server$/)),
    )
  })

  t.test(`a request fails if ${place} breaks off, and ends with its client`, async (t) => {
    let waiting: IncomingMessage | undefined
    const { web, seen } = await open(t, (request) => {
      if (request.headers.cookie === 'wait') waiting = request
      else request.socket.end('nonsense\r\n\r\n')
    })
    t.match(await web.ask('https://shop.test/'), { status: 502, text: /authentication server/ })
    const client = new RawClient(t, web.ports.http)
    client.send('GET / HTTP/1.1\r\nHost: shop.test\r\nCookie: wait\r\n\r\n')
    await until('the server is asked', () => waiting !== undefined)
    client.socket.resetAndDestroy()
    await until('the question is withdrawn', () => waiting?.socket.destroyed === true)
    t.same(seen, [])
  })
}

t.test('an outside server needs a trusted certificate', async (t) => {
  const { chain: cert, key } = certificateOf('127.0.0.1')
  const start = (): Promise<{ readonly port: number }> =>
    asTask(t, 'auth', createHttpsServer({ cert, key }, signIn))
  const [known, unknown] = await Promise.all([start(), start()])
  const directory = scratchDirectory(t)
  mkdirSync(`${directory}/127.0.0.1:${known.port}`)
  writeFileSync(`${directory}/127.0.0.1:${known.port}/ca.crt`, testRoot.certificate)
  const web = await openWithClient(t, directory)
  const routes = [known, unknown].map(({ port }) => ({
    path: `/${port}`,
    forwardAuth: { url: `https://127.0.0.1:${port}/`, copiedHeaders },
  }))
  await web.serve({
    sites: [site('shop.test', ...routes)],
    upstreams: [upstream('shop', [await echoTask(t, 'one')])],
  })
  const headers = { Cookie: 'in' }
  t.match(await web.ask(`http://shop.test/${known.port}`, { headers }), { status: 200 })
  t.match(await web.ask(`http://shop.test/${unknown.port}`, { headers }), { status: 502 })
})
