// Tests fixed headers and gzip through the real web proxy, and once from the labels of a service in
// the built executable.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import type { ServerResponse } from 'node:http'
import { connect } from 'node:http2'
import { buffer } from 'node:stream/consumers'
import { createGunzip, gunzipSync } from 'node:zlib'
import t from 'tap'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import {
  echoOf,
  echoTask,
  httpTask,
  openWeb,
  site,
  testRoot,
  until,
  upstream,
} from '../../support/web/web.ts'
import { openBareNode, shell } from '../support/one-node.ts'

t.test('fixed request headers replace those of the client and of the proxy', async (t) => {
  const web = await openWeb(t)
  const requestHeaders = Object.entries({
    'X-Forwarded-Proto': 'https',
    'X-Role': 'guest',
    Cookie: '',
    'Content-Length': '0',
    'X-Split': 'a\r\nX-Other: b',
  }).map(([name, value]) => ({ name, value }))
  await web.serve({
    sites: [site('shop.test', { requestHeaders })],
    upstreams: [upstream('shop', [await echoTask(t, 'one')])],
  })
  const headers = { 'x-role': 'admin', x_role: 'admin', cookie: 'a=1' }
  const echo = echoOf(await web.ask('http://shop.test/', { method: 'POST', body: 'hi', headers }))
  t.match(echo, { body: 'hi', headers: { 'x-forwarded-host': 'shop.test' } })
  t.strictSame(
    ['x-forwarded-proto', 'x-role', 'x_role', 'cookie', 'x-other'].map(
      (name) => echo.headers[name],
    ),
    ['https', 'guest', undefined, undefined, undefined],
  )
})

t.test("fixed response headers also appear on the proxy's own responses", async (t) => {
  const web = await openWeb(t)
  const responseHeaders = [
    { name: 'Strict-Transport-Security', value: 'max-age=60', isHttpsOnly: true },
    { name: 'X-Frame-Options', value: 'DENY' },
    { name: 'Server', value: '' },
  ]
  const task = await httpTask(t, 'one', (request, response) => {
    if (request.url === '/broken') request.socket.destroy()
    else response.writeHead(200, { server: 'old', 'x-frame-options': 'ALLOW' }).end()
  })
  const closed = { responseHeaders, path: '/closed', allowedNetworks: ['192.0.2.0/24'] }
  await web.serve({
    sites: [site('shop.test', { responseHeaders, http: 'redirect' }, closed)],
    upstreams: [upstream('shop', [task])],
  })
  for (const [url, want, hsts] of [
    ['https://shop.test/', 200, 'max-age=60'],
    ['https://shop.test/broken', 502, 'max-age=60'],
    ['https://shop.test/closed', 403, 'max-age=60'],
    ['http://shop.test/', 308, undefined],
  ] as const) {
    const { status, headers } = await web.ask(url)
    t.strictSame(
      [status, headers['strict-transport-security'], headers['x-frame-options'], headers.server],
      [want, hsts, 'DENY', undefined],
    )
  }
})

t.test('large and streamed responses are compressed for both HTTP versions', async (t) => {
  const web = await openWeb(t)
  const large = Buffer.from(randomBytes(2 * 1024 * 1024).toString('hex'))
  let open: ServerResponse | undefined
  const task = await httpTask(t, 'one', (request, response) => {
    response.setHeader('content-type', 'text/plain')
    if (request.url === '/') response.end(large)
    else {
      open = response
      response.write('first')
    }
  })
  await web.serve({
    sites: [site('shop.test', { isCompressed: true })],
    upstreams: [upstream('shop', [task])],
  })
  const headers = { 'accept-encoding': 'gzip' }
  const { text } = await web.ask('http://shop.test/', { headers })
  t.ok(gunzipSync(Buffer.from(text, 'latin1')).equals(large))
  const options = { servername: 'shop.test', ca: testRoot.certificate }
  const session = connect(`https://127.0.0.1:${web.ports.https}`, options)
  t.teardown(() => session.destroy())
  const ask = (path: string) =>
    session.request({ ':authority': 'shop.test', ':path': path, ...headers }).pipe(createGunzip())
  t.ok((await buffer(ask('/'))).equals(large))
  let streamed = ''
  const stream = ask('/stream').on('data', (bytes) => {
    streamed += bytes
  })
  await until('the first piece arrives while the response is open', () => streamed === 'first')
  open?.end(' last')
  await once(stream, 'end')
  t.equal(streamed, 'first last')
})

t.test('the executable applies the labels, and logs why a request failed', async (t) => {
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const host = lab.host(0)
  const { agent } = await openBareNode(lab, host)
  await agent.mustCli('swarm', 'init', '--acme', 'off')
  const labels = ['=shop.lan:80', '.compress=true', '.hsts=true', '.response-headers=X-Site: Köln']
  const script = 'mkdir /www; seq 1000 >/www/index.html; exec httpd -f -p 80 -h /www'
  await agent.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'shop'],
    ...['--stop-signal', 'KILL', ...labels.flatMap((label) => ['--label', `skep.host${label}`])],
    ...[shell, 'sh', '-c', script],
  )
  const curl = [
    'curl',
    '-ksSi',
    '-m',
    '15',
    '--compressed',
    '--resolve',
    `shop.lan:443:${host.address}`,
  ]
  let page = ''
  const awaitPage = (pattern: RegExp) =>
    waitFor({ what: `${pattern}`, timeoutMs: 90_000, describe: () => page }, async () => {
      page = (await host.run([...curl, 'https://shop.lan/'])).stdout
      return pattern.test(page)
    })
  await awaitPage(/\n999\n1000\n$/)
  for (const header of [
    'content-encoding: gzip',
    'strict-transport-security: max-age',
    'x-site: Köln',
  ])
    t.match(page, header)
  await agent.mustCli(
    'service',
    'update',
    '--detach',
    '--label-add',
    'skep.host.protocol=h2c',
    'shop',
  )
  await awaitPage(/^HTTP\/2 502/)
  await until('the reason is logged', () =>
    /hosts\.request-failed.*shop.*HTTP\/2/.test(agent.log()),
  )
})
