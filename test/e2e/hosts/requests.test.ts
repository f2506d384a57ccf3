// Tests routing by host name on loopback. The real web proxy proxies requests from Node's clients
// and curl to Node's servers.

import { execFile } from 'node:child_process'
import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { Agent, createServer as createHttpServer } from 'node:http'
import { connect as connectHttp2, createServer as createHttp2Server } from 'node:http2'
import { createServer as createHttpsServer, Agent as SecureAgent } from 'node:https'
import { createServer } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { promisify } from 'node:util'
import t from 'tap'
import { emptyHostTable } from '../../../core/dispatch/host-table.ts'
import { encodeProxyHeader } from '../../../net/balance/proxy-protocol.ts'
import {
  asTask,
  certificateOf,
  echoOf,
  echoTask,
  httpTask,
  openWeb,
  RawClient,
  shop,
  site,
  testRoot,
  until,
  upstream,
} from '../../support/web/web.ts'

const get = (path = '/', more = ''): string =>
  `GET ${path} HTTP/1.1\r\nHost: shop.test\r\n${more}\r\n`
const digest = (bytes: Buffer | string): string =>
  createHash('sha256')
    .update(typeof bytes === 'string' ? Buffer.from(bytes, 'latin1') : bytes)
    .digest('hex')

t.test('a page request for a stripped path is redirected to the path with a slash', async (t) => {
  const web = await openWeb(t)
  const foreign = { path: '/old', isStripped: true, prefix: { text: '/old', isCaseless: false } }
  await web.serve({
    sites: [site('shop.test', { path: '/wiki', isStripped: true }, { path: '/kept' }, foreign)],
    upstreams: [upstream('shop', [await echoTask(t, 'shop')])],
  })
  for (const [path, location, method] of [
    ['/wiki', '/wiki/', 'GET'],
    ['/wiki?a=%2F&b', '/wiki/?a=%2F&b', 'GET'],
    ['/x/../wik%69', '/wiki/', 'HEAD'],
  ]) {
    const answer = await web.ask(`https://shop.test${path}`, { method })
    t.match(answer, { status: 308 }, path)
    t.equal(answer.headers.location, location)
  }
  const urlOf = async (path: string, options = {}): Promise<string> =>
    echoOf(await web.ask(`http://shop.test${path}`, options)).url
  t.equal(await urlOf('/wiki?a', { method: 'POST', body: 'x' }), '/?a')
  t.equal(await urlOf('/wiki', { headers: { connection: 'upgrade', upgrade: 'websocket' } }), '/')
  t.equal(await urlOf('/kept'), '/kept')
  t.equal(await urlOf('/old'), '/', 'Traefik and Caddy do not redirect')
})

t.test('a gRPC client without TLS gets a gRPC error instead of a redirect', async (t) => {
  const web = await openWeb(t)
  await web.serve({
    sites: [site('shop.test', { http: 'redirect', protocol: 'h2c' })],
    upstreams: [upstream('shop', [])],
  })
  const session = connectHttp2(`http://127.0.0.1:${web.ports.http}`)
  t.teardown(() => session.destroy())
  const call = session.request({
    ':authority': 'shop.test',
    ':method': 'POST',
    ':path': '/a.B/C',
    'content-type': 'application/grpc+proto',
  })
  const [headers, flags] = await once(call.end(Buffer.alloc(5)), 'response')
  t.match(headers, {
    ':status': 200,
    'content-type': 'application/grpc',
    'grpc-status': '9',
    'grpc-message': /^shop\.test requires TLS; connect to port 443/,
  })
  t.equal(flags & 1, 1, 'the headers end the stream')
})

t.test('requests are routed by host name and path, with and without TLS', async (t) => {
  const web = await openWeb(t)
  const names = ['shop', 'api', 'any']
  const tasks = await Promise.all(names.map((name) => echoTask(t, name)))
  await web.serve({
    sites: [
      site('shop.test', {}, { path: '/api', upstream: 'api', isStripped: true }),
      site('*.shop.test', { upstream: 'any' }),
      site('part.test', { path: '/only' }),
    ],
    upstreams: names.map((name, at) => upstream(name, tasks.slice(at, at + 1))),
  })
  const table = [
    ['shop.test/', 'shop /'],
    ['shop.test/apix?a=/api', 'shop /apix?a=/api'],
    ['shop.test/api/', 'api /'],
    ['shop.test/api/v1?q=%2F', 'api /v1?q=%2F'],
    ['shop.test/x/../api/v1', 'api /v1'],
    ['shop.test/api/../x', 'shop /x'],
    ['SHOP.test./', 'shop /'],
    ['eu.shop.test/a', 'any /a'],
  ]
  for (const scheme of ['http', 'https']) {
    for (const [place, want] of table) {
      const { task, url } = echoOf(await web.ask(`${scheme}://${place}`))
      t.equal(`${task} ${url}`, want, `${scheme}://${place}`)
    }
  }
  t.match(await web.ask('http://other.test/'), {
    status: 404,
    text: /has the host name other\.test/,
  })
  t.match(
    await web.ask('http://a.b.shop.test/'),
    { status: 404 },
    'a wildcard matches only one label',
  )
  t.match(await web.ask('https://part.test/else'), { status: 404, text: /this path of part\.test/ })
  await t.rejects(web.ask('https://other.test/'), { message: /unrecognized name/ })
  await until('the responses are counted', () =>
    web.ingress.hostStats().some((one) => one.serviceName === 'any' && one.answers[2] === 2),
  )
})

t.test('a connection serves only the names in its certificate', async (t) => {
  const web = await openWeb(t)
  const certificate = certificateOf('a.test', 'b.test')
  const { certificate: _, ...clear } = site('off.test')
  await web.serve({
    sites: [{ ...site('a.test'), certificate }, site('b.test'), site('c.test'), clear],
    upstreams: [upstream('shop', [await echoTask(t, 'one')])],
  })
  const via = async (name: string): Promise<number> =>
    (await web.ask(`https://${name}/`, { servername: 'a.test' })).status
  t.same([await via('b.test'), await via('c.test'), await via('off.test')], [200, 421, 421])
  await t.rejects(web.ask('https://off.test/'), { message: /unrecognized name/ })
})

t.test('a client without SNI gets the certificate of an IP address', async (t) => {
  const web = await openWeb(t)
  const upstreams = [upstream('shop', [await echoTask(t, 'one')])]
  const shown = async (): Promise<string | undefined> => {
    const socket = connectTls({
      host: '127.0.0.1',
      port: web.ports.https,
      rejectUnauthorized: false,
    })
    await once(socket, 'secureConnect')
    const { subjectaltname } = socket.getPeerCertificate()
    socket.destroy()
    return subjectaltname
  }
  await web.serve({ sites: [site('203.0.113.7'), site('shop.test')], upstreams })
  t.equal(
    await shown(),
    'IP Address:203.0.113.7',
    'behind NAT, the only address certificate is used',
  )
  await web.serve({ sites: [site('203.0.113.7'), site('127.0.0.1')], upstreams })
  t.equal(
    await shown(),
    'IP Address:127.0.0.1',
    'the certificate of the local address is preferred',
  )
  t.equal((await web.ask('https://127.0.0.1/', { servername: '' })).status, 200)
})

t.test(
  'TLS requires version 1.2 or 1.3, resumes sessions, and uses a new certificate immediately',
  async (t) => {
    const web = await openWeb(t, { expected: 'hosts.no-tls' })
    const table = shop([await echoTask(t, 'one')])
    await web.serve(table)
    const plan = {
      host: '127.0.0.1',
      port: web.ports.https,
      servername: 'shop.test',
      ca: testRoot.certificate,
    }
    const open = async (more: object): Promise<ReturnType<typeof connectTls>> => {
      const socket = connectTls({ ...plan, ...more })
      t.teardown(() => socket.destroy())
      await once(socket, 'secureConnect')
      return socket
    }
    const old = await open({ maxVersion: 'TLSv1.2' })
    t.match(old.getCipher().name, /^ECDHE-ECDSA-/)
    t.ok((await open({ maxVersion: 'TLSv1.2', session: old.getSession() })).isSessionReused())
    const older = { minVersion: 'TLSv1', maxVersion: 'TLSv1.1', ciphers: 'DEFAULT@SECLEVEL=0' }
    await t.rejects(open(older), { message: /protocol version/ })
    await t.rejects(open({ ALPNProtocols: ['imap'] }), { message: /no application protocol/ })

    const kept = await open({})
    const before = kept.getPeerCertificate().serialNumber
    await web.serve({ ...table, sites: [site('shop.test')] })
    t.not((await open({})).getPeerCertificate().serialNumber, before)
    kept.write(get())
    t.match(
      String((await once(kept, 'data'))[0]),
      /^HTTP\/1.1 200/,
      'an open connection keeps working',
    )

    const certificate = { ...certificateOf('shop.test'), key: certificateOf('shop.test').key }
    await web.serve({ ...table, sites: [{ ...site('shop.test'), certificate }] })
    await t.rejects(
      open({}),
      { message: /internal error/ },
      'a key that does not match the certificate fails the handshake',
    )
    t.equal((await web.ask('http://shop.test/')).status, 200)
  },
)

t.test(
  'port 80 serves ACME challenges, and redirects to HTTPS once the certificate is issued',
  async (t) => {
    const web = await openWeb(t)
    const ready = { ...site('shop.test', { http: 'redirect' }), isOrdered: true }
    const certificate = { ...certificateOf('new.test'), isStandIn: true }
    await web.serve({
      sites: [ready, { ...site('new.test', { http: 'redirect' }), certificate }],
      upstreams: [
        upstream('shop', [await echoTask(t, 'one')], { trustedProxies: ['127.0.0.9/32'] }),
      ],
      accountThumbprint: 'THUMB',
    })
    t.match(await web.ask('http://shop.test/a?b=c'), {
      status: 308,
      headers: { location: 'https://shop.test/a?b=c', 'cache-control': 'max-age=3600' },
    })
    t.equal((await web.ask('http://new.test/')).status, 200)
    const headers = { 'x-forwarded-proto': 'https' }
    t.equal((await web.ask('http://shop.test/', { headers })).status, 308)
    t.equal((await web.ask('http://shop.test/', { headers, from: '127.0.0.9' })).status, 200)
    const path = '/.well-known/acme-challenge'
    t.equal((await web.ask(`http://shop.test${path}/a-B_9`)).text, 'a-B_9.THUMB')
    t.equal(
      echoOf(await web.ask(`https://shop.test${path}/<b>`)).task,
      'one',
      'an invalid token is not echoed',
    )
    t.equal(
      echoOf(await web.ask(`http://new.test${path}/abc`)).task,
      'one',
      'challenges are served only for names with an ACME order',
    )
  },
)

t.test(
  "a task gets the client's address, and only trusted proxies may set forwarding headers",
  async (t) => {
    const web = await openWeb(t)
    await web.serve(shop([await echoTask(t, 'one')], { trustedProxies: ['127.0.0.9/32'] }))
    const headers = {
      'X-Forwarded-For': '1.1.1.1',
      X_Forwarded_For: '2.2.2.2',
      'X-Real-IP': '3.3.3.3',
      Forwarded: 'for=4.4.4.4',
      'X-Forwarded-Proto': 'ftp',
      'X.Real.Ip': '5.5.5.5',
      Proxy: 'x',
      Connection: 'X-Forwarded-Host, X-Hop',
      'X-Hop': '1',
      'X-Own': 'kept',
    }
    const told = {
      host: 'shop.test',
      'x-own': 'kept',
      'x-forwarded-host': 'shop.test',
      'x-forwarded-port': '443',
    }
    t.strictSame(
      { ...echoOf(await web.ask('https://shop.test/', { headers, from: '127.0.0.5' })).headers },
      {
        ...told,
        'x-forwarded-for': '127.0.0.5',
        'x-real-ip': '127.0.0.5',
        'x-forwarded-proto': 'https',
      },
    )
    t.strictSame(
      { ...echoOf(await web.ask('https://shop.test/', { headers, from: '127.0.0.9' })).headers },
      {
        ...told,
        forwarded: 'for=4.4.4.4',
        'x-forwarded-for': '1.1.1.1, 127.0.0.9',
        'x-real-ip': '3.3.3.3',
        'x-forwarded-proto': 'ftp',
      },
    )
  },
)

t.test(
  'a PROXY header applies only to services that trust its sender, and can be sent to a task',
  async (t) => {
    const web = await openWeb(t)
    let first = ''
    const wants = createServer((socket) =>
      socket.once('data', (bytes) => {
        first = String(bytes)
        socket.end('HTTP/1.1 204 No Content\r\n\r\n')
      }),
    )
    const task = await echoTask(t, 'one')
    const trustedProxies = ['127.0.0.9/32']
    await web.serve({
      sites: [
        site(
          'shop.test',
          {},
          { path: '/wary', upstream: 'wary' },
          { path: '/raw', upstream: 'raw' },
        ),
      ],
      upstreams: [
        ...[upstream('shop', [task], { trustedProxies }), upstream('wary', [task])],
        upstream('raw', [await asTask(t, 'raw', wants)], { trustedProxies, proxyProtocol: 'v1' }),
      ],
    })
    const pair = {
      source: { address: '198.51.100.4', port: 5 },
      destination: { address: '192.0.2.1', port: 80 },
    }
    const header = encodeProxyHeader('v2', pair).toString('latin1')
    const client = new RawClient(t, web.ports.http, '127.0.0.9')
    await client.send(header + get() + get('/wary') + get('/raw')).hear(/ 204 /)
    t.match(client.text, /"x-real-ip":"198.51.100.4".*"x-real-ip":"127.0.0.9"/s)
    t.match(first, /^PROXY TCP4 198.51.100.4 192.0.2.1 5 80\r\nGET \/raw /)
    const stranger = await new RawClient(t, web.ports.http).send(header + get()).ended()
    t.same(stranger.statuses, [400])
  },
)

t.test('a connection to a task is reused, but only for the same client', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([await echoTask(t, 'one')]))
  const [a, b] = [1, 2].map(() => new SecureAgent({ keepAlive: true }))
  const ports: number[] = []
  for (const agent of [a, b, a, b]) {
    ports.push(echoOf(await web.ask('https://shop.test/', agent && { agent })).port)
  }
  t.same(ports.slice(2), ports.slice(0, 2))
  t.not(ports[0], ports[1])
})

t.test('large bodies arrive intact in both directions with each framing', async (t) => {
  const web = await openWeb(t)
  const task = await httpTask(t, 'mirror', (request, response) => {
    const length = request.headers['content-length']
    response.writeHead(200, length === undefined ? {} : { 'content-length': length })
    request.pipe(response)
  })
  await web.serve(shop([task]))
  const body = randomBytes(24 * 1024 * 1024)
  for (const scheme of ['http', 'https']) {
    for (const headers of [{}, { 'transfer-encoding': 'chunked' }]) {
      const { text } = await web.ask(`${scheme}://shop.test/`, { method: 'PUT', body, headers })
      t.equal(digest(text), digest(body), `${scheme} ${JSON.stringify(headers)}`)
    }
  }
})

t.test(
  'a client that does not read slows its task down instead of filling our memory',
  async (t) => {
    const web = await openWeb(t)
    let written = 0
    let isBlocked = false
    const piece = Buffer.alloc(1024 * 1024)
    const task = await httpTask(t, 'endless', async (request, response) => {
      if (request.url === '/small') return void response.end()
      for (; written < 256; written++) {
        isBlocked = !response.write(piece)
        if (isBlocked) await once(response, 'drain')
      }
      response.end('END')
    })
    await web.serve(shop([task]))
    const client = new RawClient(t, web.ports.http).send(get())
    client.socket.pause().removeAllListeners('data')
    let seen = -1
    await until('the task is blocked', async () => {
      const isSame = seen === written && isBlocked
      seen = written
      for (let count = 0; count < 20; count++) await web.ask('http://shop.test/small')
      return isSame
    })
    t.ok(written < 64, `${written} MB were accepted`)
    client.socket.resume()
    await until('the whole body is written', () => written === 256)
  },
)

t.test('responses of all kinds reach HTTP/1.0 and HTTP/1.1 clients', async (t) => {
  const web = await openWeb(t)
  const answers: Readonly<Record<string, string>> = {
    '/chunks':
      'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nhi\r\n0\r\nSum: 1\r\n\r\n',
    '/script': 'HTTP/1.0 200 OK\r\nContent-Type: text/plain\n\nhi',
    '/hints':
      'HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n',
    '/head': 'HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n',
    '/short': 'HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhi',
    '/two': 'HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nhi',
    '/switch': 'HTTP/1.1 101 Switching\r\nUpgrade: x\r\n\r\n',
    '/extra': 'HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhiHTTP/1.1 418 Smuggled\r\n\r\n',
    '/ssh': 'SSH-2.0-OpenSSH\r\n\r\n',
  }
  const task = createServer((socket) =>
    socket.once('data', (bytes) => socket.end(answers[String(bytes).split(' ')[1] ?? ''] ?? '')),
  )
  await web.serve(shop([await asTask(t, 'odd', task)]))
  const last = 'Connection: close\r\n'
  const heard = (text: string): Promise<RawClient> =>
    new RawClient(t, web.ports.http).send(text).ended()
  const chunked = `Transfer-Encoding: chunked\r\n${last}\r\n2\r\nhi\r\n0\r\n`
  t.equal((await heard(get('/chunks', last))).text, `HTTP/1.1 200 OK\r\n${chunked}Sum: 1\r\n\r\n`)
  t.equal(
    (await heard(get('/script', last))).text,
    `HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n${chunked}\r\n`,
  )
  t.equal(
    (await heard(get('/chunks').replace('1.1', '1.0'))).text,
    `HTTP/1.1 200 OK\r\n${last}\r\nhi`,
  )
  t.same((await heard(get('/hints', last))).statuses, [103, 304])
  t.same((await heard(get('/hints').replace('1.1', '1.0'))).statuses, [304])
  t.match(
    (await heard(get('/head', last).replace('GET', 'HEAD'))).text,
    /Content-Length: 9\r\n.*\r\n\r\n$/,
  )
  t.ok((await heard(get('/short'))).isBroken, 'a truncated response does not look complete')
  t.same((await heard(get('/extra') + get('/extra', last))).statuses, [200, 200])
  for (const path of ['/two', '/switch', '/ssh', '/nothing']) {
    t.same((await heard(get(path, last))).statuses, [502], path)
  }
})

t.test('a body waits for 100 Continue, and an early response is not lost', async (t) => {
  const web = await openWeb(t)
  const server = createHttpServer((request, response) => {
    if (request.url === '/large') response.writeHead(413, { connection: 'close' }).end()
    else request.pipe(response)
  })
  await web.serve(shop([await asTask(t, 'one', server)]))
  const put = (path: string, more: string): string => get(path, more).replace('GET', 'PUT')
  const client = new RawClient(t, web.ports.http)
  await client.send(put('/', 'Expect: 100-continue\r\nContent-Length: 4\r\n')).hear(/ 100 /)
  await client.send('body').hear(/ 200 .*body/s)
  await client.send(put('/large', 'Content-Length: 9000000\r\n') + 'x'.repeat(9_000_000)).ended()
  t.same(client.statuses, [100, 200, 413])
})

t.test('a WebSocket upgrade is forwarded, but an h2c upgrade is not', async (t) => {
  const web = await openWeb(t)
  const server = createHttpServer((request, response) =>
    response.end(`plain ${request.headers.upgrade}`),
  )
  server.on('upgrade', (request, socket, rest) => {
    if (request.url === '/no')
      return void socket.write('HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n')
    socket.write(
      `HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello ${rest}`,
    )
    socket.pipe(socket)
  })
  await web.serve(shop([await asTask(t, 'one', server)]))
  const ask = 'Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n'
  const client = new RawClient(t, web.ports.http)
  await client
    .send(`${get('/', ask)}early`)
    .hear(/Upgrade: websocket\r\nConnection: Upgrade\r\n\r\nhello early$/)
  await client.send(' GET / HTTP/1.1').hear(/early GET \/ HTTP\/1.1$/)
  client.socket.end(' last')
  t.match((await client.ended()).text, / last$/, 'a half-close is forwarded')
  t.notOk(client.isBroken)

  const h2c = 'Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n'
  await new RawClient(t, web.ports.http).send(get('/', h2c)).hear(/plain undefined$/)
  const refused = new RawClient(t, web.ports.http).send(
    `${get('/no', ask)}GET / HTTP/1.1\r\nHost: x\r\n\r\n`,
  )
  t.same(
    (await refused.hear(/ 404 /)).statuses,
    [403, 404],
    'a request after a rejected upgrade is routed normally',
  )
})

t.test('HTTP/2 requests reach tasks that use HTTP/1.1, h2c with trailers, or HTTPS', async (t) => {
  const web = await openWeb(t)
  const grpc = createHttp2Server().on('stream', (stream, headers) => {
    stream.respond({ ':status': 200, te: undefined, 'x-te': headers.te }, { waitForTrailers: true })
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' })).pipe(stream)
  })
  const { chain: cert, key } = certificateOf('unknown.test')
  const secure = createHttpsServer({ cert, key }, (request, response) =>
    response.end(`secure ${Reflect.get(request.socket, 'servername')}`),
  )
  await web.serve({
    sites: [
      site(
        'shop.test',
        {},
        { path: '/grpc', upstream: 'grpc', protocol: 'h2c' },
        { path: '/tls', upstream: 'tls', protocol: 'https' },
      ),
    ],
    upstreams: [
      upstream('shop', [await echoTask(t, 'one')]),
      upstream('grpc', [await asTask(t, 'grpc', grpc)]),
      upstream('tls', [await asTask(t, 'tls', secure)]),
    ],
  })
  const plan = {
    host: '127.0.0.1',
    port: web.ports.https,
    servername: 'shop.test',
    ca: testRoot.certificate,
  }
  const session = connectHttp2('https://shop.test', {
    createConnection: () => connectTls({ ...plan, ALPNProtocols: ['h2'] }),
  })
  t.teardown(() => session.destroy())
  const text = async (path: string): Promise<string> =>
    (await session.request({ ':path': path }).toArray()).join('')
  const many = await Promise.all(Array.from({ length: 150 }, (_, at) => text(`/${at}`)))
  t.ok(many.every((one, at) => JSON.parse(one).url === `/${at}`))
  t.equal(await text('/tls'), 'secure shop.test')

  const call = session.request({ ':path': '/grpc/Chat', ':method': 'POST', te: 'trailers' })
  const [response, trailers] = [once(call, 'response'), once(call, 'trailers')]
  call.write('ping')
  t.equal(
    String((await once(call, 'data'))[0]),
    'ping',
    'the response starts before the request ends',
  )
  call.end()
  t.match(
    [(await response)[0], (await trailers)[0]],
    [{ 'x-te': 'trailers' }, { 'grpc-status': '0' }],
  )
  t.equal((await web.ask('http://shop.test/grpc/x', { method: 'POST', body: 'old' })).text, 'old')

  const words = [
    '-s',
    '--noproxy',
    '*',
    '--http2-prior-knowledge',
    '-w',
    ' %{http_version}',
    '-H',
    'Host: shop.test',
  ]
  const { stdout } = await promisify(execFile)('curl', [
    ...words,
    `http://127.0.0.1:${web.ports.http}/tls`,
  ])
  t.equal(stdout, 'secure shop.test 2')
})

t.test('a password protects its path however the path is encoded', async (t) => {
  const web = await openWeb(t)
  const hash = `{SHA}${createHash('sha1').update('secret').digest('base64')}`
  const basicAuth = { realm: 'the "shop"', users: [`ann:${hash}`], isRemoved: true }
  const guarded = { path: '/admin', prefix: { text: '/admin', isCaseless: false }, basicAuth }
  await web.serve({ ...shop([await echoTask(t, 'one')]), sites: [site('shop.test', {}, guarded)] })
  const as = (password: string) => ({
    headers: { authorization: `Basic ${btoa(`ann:${password}`)}` },
  })
  t.match(await web.ask('https://shop.test/admin'), {
    status: 401,
    headers: { 'www-authenticate': 'Basic realm="the \\"shop\\""' },
  })
  t.equal((await web.ask('https://shop.test/admin', as('wrong'))).status, 401)
  const right = await web.ask('https://shop.test/admin', {
    ...as('secret'),
    method: 'POST',
    body: 'b',
  })
  t.match(echoOf(right), { body: 'b', headers: { authorization: undefined } })
  for (const path of ['/admin.php', '/%61dmin', '/x/../admin', '/x/%2e%2e/admin']) {
    t.equal((await web.ask(`https://shop.test${path}`)).status, 401, path)
  }
  for (const path of [
    '//admin',
    '/ADMIN',
    '/x/..%2fadmin',
    '/x/..;/admin',
    '/x\\..\\admin',
    '/%2fadmin',
  ]) {
    t.equal((await web.ask(`https://shop.test${path}`)).status, 400, path)
  }
  t.equal((await web.ask('https://shop.test/Open//a%2Fb;c')).status, 200)
})

t.test(
  'requests for other names pass unmodified to the service that publishes the port',
  async (t) => {
    const web = await openWeb(t)
    const { chain: cert, key } = certificateOf('theirs.test')
    const clear = await asTask(
      t,
      'clear',
      createServer((socket) => socket.pipe(socket)),
    )
    const secure = await asTask(
      t,
      'secure',
      createHttpsServer({ cert, key }, (_, response) => response.end('theirs')),
    )
    const rows = [
      { port: web.ports.http, protocol: 'tcp', serviceName: 'proxy', backends: [clear] },
      { port: web.ports.https, protocol: 'tcp', serviceName: 'proxy', backends: [secure] },
    ] as const
    web.ingress.setTable(rows)
    const before = await new RawClient(t, web.ports.http).send('before').hear(/before/)
    await web.serve(shop([await echoTask(t, 'ours')]))
    for (const scheme of ['http', 'https'])
      t.equal(echoOf(await web.ask(`${scheme}://shop.test/`)).task, 'ours')
    t.equal((await web.ask('https://theirs.test/')).text, 'theirs')
    for (const text of [
      'GET / HTTP/1.1\r\nhost:theirs.test\r\n\r\n',
      'GET / HTTP/1.0\r\n\r\n',
      'SSH-2.0-x\r\n',
      '\x01',
    ]) {
      const client = new RawClient(t, web.ports.http).send(text)
      await until('the data is echoed', () => client.text.length >= text.length)
      t.equal(client.text, text)
    }
    t.equal((await web.ask('https://theirs.test/', { servername: 'shop.test' })).status, 421)
    await before.send(' and after').hear(/before and after/)

    web.ingress.setHosts(emptyHostTable)
    await until('all requests reach the publishing service again', async () => {
      const client = await new RawClient(t, web.ports.http)
        .send(get())
        .hear(/HTTP/)
        .catch(() => undefined)
      return client?.text === get()
    })
  },
)

t.test(
  'the web proxy, its ports and its descriptors are released when no host name remains',
  async (t) => {
    const web = await openWeb(t)
    let finish = (): void => undefined
    const task = await httpTask(t, 'slow', (request, response) => {
      if (request.url === '/') response.end()
      else finish = () => response.end('late')
    })
    const counts = (): string =>
      ['task', 'fd'].map((what) => readdirSync(`/proc/self/${what}`).length).join()
    const sum = (text: string): number => text.split(',').reduce((all, one) => all + Number(one), 0)
    const before = counts()
    await web.serve(shop([task]))
    await web.ask('https://shop.test/', { agent: new SecureAgent({ keepAlive: true }) })
    const first = finish
    const late = web.ask('http://shop.test/late', { agent: new Agent({ keepAlive: true }) })
    await until('the task receives the request', () => finish !== first)
    web.ingress.setHosts(emptyHostTable)
    await until('the port is closed', () =>
      web.ask('http://shop.test/').then(
        () => false,
        () => true,
      ),
    )
    finish()
    t.equal((await late).text, 'late', 'a request in progress finishes')
    await until(`threads and descriptors are ${before} again`, () => sum(counts()) <= sum(before))
    await web.serve(shop([task]))
    t.equal((await web.ask('https://shop.test/')).status, 200)
  },
)

t.test('a port that another program uses is reported, and is bound once it is free', async (t) => {
  const web = await openWeb(t)
  const other = createServer().listen(web.ports.http, '::')
  await once(other, 'listening')
  web.ingress.setHosts(shop([await echoTask(t, 'one')]))
  t.match(web.ingress.status(), [
    {
      port: web.ports.http,
      serviceName: 'shop',
      state: /^failed$/,
      reason: /another program.*stop that program;/,
    },
    { port: web.ports.https, serviceName: 'shop', state: /^listening$/ },
  ])
  other.close()
  await until('the port is bound', () => web.ingress.status()[0]?.state === 'listening')
  t.equal((await web.ask('http://shop.test/')).status, 200)
  const mixedUp = await new RawClient(t, web.ports.https).send(get()).ended()
  t.match(mixedUp.text, /^HTTP\/1.1 400 .*this port serves HTTPS/s)
})
