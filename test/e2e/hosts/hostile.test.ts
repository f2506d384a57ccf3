// Tests the real web proxy on loopback against malicious clients: request smuggling, slow
// requests, resource exhaustion and floods.

import { createCipheriv, createHmac } from 'node:crypto'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import {
  type ClientHttp2Session,
  connect as connectHttp2,
  createServer as createHttp2Server,
} from 'node:http2'
import { Duplex } from 'node:stream'
import { connect as connectTls } from 'node:tls'
import t, { type Test } from 'tap'
import { startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { trafficPid } from '../../support/traffic-process.ts'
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
  until,
  upstream,
  type Web,
} from '../../support/web/web.ts'
import { lenientServer, outcomeOf, smugglingCases } from '../../support/web/web-smuggling.ts'

const get = (path = '/', more = ''): string =>
  `GET ${path} HTTP/1.1\r\nHost: shop.test\r\n${more}\r\n`
const post = (length: number): string =>
  get('/', `Content-Length: ${length}\r\n`).replace('GET', 'POST')
const descriptorCount = (pid = process.pid): number => readdirSync(`/proc/${pid}/fd`).length
const tlsPlan = { host: '127.0.0.1', servername: 'shop.test', rejectUnauthorized: false }

function openHttp2(t: Test, web: Web): ClientHttp2Session {
  const session = connectHttp2(`http://127.0.0.1:${web.ports.http}`, { maxSessionMemory: 100 })
  t.teardown(() => session.destroy())
  return session.on('error', () => undefined)
}

t.test('known request smuggling inputs are rejected or forwarded unambiguously', async (t) => {
  const web = await openWeb(t)
  const seen: string[] = []
  await web.serve(shop([await asTask(t, 'lenient', lenientServer(seen))]))
  await outcomeOf(web.ports.http, '', seen)
  const before = descriptorCount()
  for (const [source, bytes, want] of smugglingCases) {
    t.equal(await outcomeOf(web.ports.http, bytes, seen), want, source)
  }
  await until('the descriptors are closed', () => descriptorCount() <= before)
})

t.test(
  'the Connection header cannot remove our forwarding headers (Traefik CVE-2024-45410)',
  async (t) => {
    const web = await openWeb(t)
    await web.serve(shop([await echoTask(t, 'one')]))
    const headers = { connection: 'close, X-Forwarded-For, X-Forwarded-Host, X-Real-IP' }
    t.match(echoOf(await web.ask('http://shop.test/', { headers })).headers, {
      'x-forwarded-for': '127.0.0.1',
      'x-real-ip': '127.0.0.1',
      'x-forwarded-host': 'shop.test',
    })
    t.equal(
      (await web.ask(`http://${'a'.repeat(300)}.test/`)).status,
      400,
      'an overlong host name is rejected',
    )
  },
)

t.test(
  'headers time out after 10 s, slow bodies do not, and idle clients are evicted on a full port',
  async (t) => {
    const web = await openWeb(t, { limits: { connectionsPerPortMax: 5 }, expected: 'ingress.full' })
    await web.serve(shop([await echoTask(t, 'one')]))
    const { http, https } = web.ports
    const kept = await new RawClient(t, http).send(get()).hear(/ 200 /)
    const upload = new RawClient(t, http).send(post(100_000))
    const slow = new RawClient(t, http).send('GET / HTTP/1.1\r\nX: ')
    const blank = new RawClient(t, http).send('\r\n')
    const silent = new RawClient(t, http)
    const hello = new RawClient(t, https).send('\x16\x03\x01\x40\x00')
    // This client sends its ClientHello but never reads the response.
    const shaking = new RawClient(t, https)
    const half = new Duplex({
      read: () => undefined,
      write: (bytes, _, done) => shaking.socket.write(bytes, done),
    })
    connectTls({ ...tlsPlan, socket: half }).on('error', () => undefined)
    let sent = 0
    const drip = setInterval(() => {
      for (const client of [upload, slow, hello]) client.send('x')
      blank.send('\r\n')
      sent += 1
    }, 500)
    t.teardown(() => clearInterval(drip))
    t.same((await new RawClient(t, http).send(get()).ended()).statuses, [], 'the port is full')

    for (const client of [slow, blank, silent, hello, shaking]) await client.ended()
    t.same([slow.statuses, blank.text, silent.text, hello.text], [[408], '', '', ''])
    t.notOk(kept.hasEnded, 'a client may be idle between requests')

    const busy: RawClient[] = []
    await until('the idle client is evicted', () => {
      if (busy.filter(({ hasEnded }) => !hasEnded).length < 5)
        busy.push(new RawClient(t, http).send(post(1)))
      return kept.hasEnded
    })
    clearInterval(drip)
    await upload.send('x'.repeat(100_000 - sent)).hear(/ 200 /)
    t.notOk(upload.hasEnded, 'a client in the middle of a request is not evicted')
  },
)

t.test('a stalled request body is aborted after the idle timeout, for the task too', async (t) => {
  const web = await openWeb(t)
  let wasCutOff = false
  const task = await httpTask(t, 'one', (request) =>
    request.resume().on('error', () => {
      wasCutOff = true
    }),
  )
  await web.serve(shop([task], { idleTimeoutMs: 1_000 }))
  t.same((await new RawClient(t, web.ports.http).send(`${post(9)}half`).ended()).statuses, [504])
  await until('the task sees the abort', () => wasCutOff)
})

t.test('a client that sends requests without reading the responses is throttled', async (t) => {
  const web = await openWeb(t)
  const [count, answer] = [400, Buffer.alloc(256 * 1024)]
  let served = 0
  const task = await httpTask(t, 'one', (request, response) => {
    served += Number(request.url === '/large')
    response.end(request.url === '/large' ? answer : '')
  })
  await web.serve(shop([task]))
  const client = new RawClient(t, web.ports.http).send(get('/large').repeat(count))
  client.socket.pause().removeAllListeners('data')
  await until('the client is throttled while others are served', async () => {
    const before = served
    for (let round = 0; round < 20; round++) await web.ask('http://shop.test/')
    return served > 0 && served === before
  })
  t.ok(served < count / 2, `${served} were served`)
  client.socket.resume()
  await until('all requests are served', () => served === count)
})

t.test('client-connections-max limits the connections from one address', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([await echoTask(t, 'one')], { clientConnectionsMax: 2 }))
  const first = await new RawClient(t, web.ports.http).send(get() + get()).hear(/ 200 .* 200 /s)
  await new RawClient(t, web.ports.http).send(get()).hear(/ 200 /)
  t.match(await web.ask('https://shop.test/'), {
    status: 429,
    text: /allows at most 2 connections/,
  })
  t.equal((await web.ask('https://shop.test/', { from: '127.0.0.2' })).status, 200)
  first.socket.resetAndDestroy()
  await until(
    'the address is below its limit',
    async () => (await web.ask('http://shop.test/')).status === 200,
  )
})

t.test('TLS handshakes complete while the agent is suspended', async (t) => {
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const host = lab.host(0)
  const agent = await startAgent(host)
  await agent.mustCli('swarm', 'init', '--acme', 'off')
  const create = 'service create --detach --no-resolve-image --replicas 0 --name shop'
  await agent.mustCli(...create.split(' '), '--label', 'skep.host=shop.lan', 'web')
  const curl = 'curl -sk --resolve shop.lan:443:127.0.0.1 -H Host:other.lan https://shop.lan/'
  await until('the proxy answers', async () => (await host.run(curl.split(' '))).code === 0)
  const pid = await trafficPid(agent)
  const before = descriptorCount(pid)
  const flood = `
    const { connect } = require('node:tls')
    const one = () => new Promise((done, fail) => {
      const socket = connect(${JSON.stringify({ ...tlsPlan, servername: 'shop.lan', port: 443 })}, () => done(socket.destroy()))
      socket.on('error', fail)
    })
    let count = 0
    const many = async () => { for (let round = 0; round < 10; round++, count++) await one() }
    Promise.all(Array.from({ length: 30 }, many)).then(() => console.log(count))`
  // If the handshakes complete without the agent, they cannot delay its timers.
  agent.pause()
  const { stdout } = await host.run([process.execPath, '-e', flood], 120_000)
  agent.resume()
  t.equal(stdout, '300\n')
  await until('the descriptors are closed', () => descriptorCount(pid) <= before)
})

t.test('a client that repeatedly requests TLS renegotiation is disconnected', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([await echoTask(t, 'one')]))
  const raw = new RawClient(t, web.ports.https)
  const inner = new Duplex({
    read: () => undefined,
    write: (bytes, _, done) => raw.socket.write(bytes, done),
  })
  const pass = (bytes: Buffer): boolean => inner.push(bytes)
  raw.socket.on('data', pass)
  const ciphers = 'ECDHE-ECDSA-AES128-GCM-SHA256'
  const secure = connectTls({ ...tlsPlan, socket: inner, maxVersion: 'TLSv1.2', ciphers })
  const keyLog = once(secure, 'keylog')
  secure.write(get())
  await once(secure, 'data')
  raw.socket.off('data', pass)

  // Node gives up after the first rejected renegotiation, so the test builds the TLS records itself
  // (RFC 5246, sections 5 and 6.3; RFC 5288, section 3).
  const [, random = '', secret = ''] = String((await keyLog)[0])
    .trim()
    .split(' ')
  const mac = (...parts: Buffer[]): Buffer =>
    createHmac('sha256', Buffer.from(secret, 'hex')).update(Buffer.concat(parts)).digest()
  const seed = Buffer.concat([
    Buffer.from(`key expansion${raw.text.slice(11, 43)}`, 'latin1'),
    Buffer.from(random, 'hex'),
  ])
  const keys = Buffer.concat([mac(mac(seed), seed), mac(mac(mac(seed)), seed)])
  const emptyHello = (number: number): Buffer => {
    const sequence = Buffer.alloc(8)
    sequence.writeUInt32BE(number, 4)
    const cipher = createCipheriv(
      'aes-128-gcm',
      keys.subarray(0, 16),
      Buffer.concat([keys.subarray(32, 36), sequence]),
    )
    cipher.setAAD(Buffer.concat([sequence, Buffer.of(22, 3, 3, 0, 4)]))
    const sealed = [cipher.update(Buffer.of(1, 0, 0, 0)), cipher.final(), cipher.getAuthTag()]
    return Buffer.concat([Buffer.of(22, 3, 3, 0, 28), sequence, ...sealed])
  }
  const before = raw.text.length
  raw.socket.write(Buffer.concat([2, 3, 4].map(emptyHello)))
  await until('three attempts are rejected with alerts', () => raw.text.length === before + 3 * 31)
  t.notOk(raw.hasEnded)
  raw.socket.write(Buffer.concat(Array.from({ length: 2_000 }, (_, at) => emptyHello(5 + at))))
  t.ok(
    (await raw.ended()).isBroken,
    'the connection is closed so that alerts cannot accumulate in memory',
  )
})

t.test(
  'waiting requests with large headers block only other requests with large headers',
  async (t) => {
    const web = await openWeb(t, { limits: { holdMs: 600_000 } })
    await web.serve({
      sites: [site('shop.test'), site('none.test', { upstream: 'none', protocol: 'h2c' })],
      upstreams: [upstream('shop', [await echoTask(t, 'one')]), upstream('none', [])],
    })
    const large = { 'x-large': 'a'.repeat(60_000) }
    const sessions = Array.from({ length: 12 }, () => openHttp2(t, web))
    let refused = 0
    for (const session of sessions) {
      for (let count = 0; count < 100; count++) {
        const request = session.request({ ':authority': 'none.test', ...large })
        request.on('error', () => undefined).on('response', () => refused++)
      }
    }
    const ask = async (headers: Record<string, string>): Promise<number> =>
      (await web.ask('http://shop.test/', { headers })).status
    await until('the budget is used up', async () => refused > 0 && (await ask(large)) === 503)
    const small = sessions.map(() => openHttp2(t, web))
    for (const session of small) {
      for (let count = 0; count < 10; count++)
        session.request({ ':authority': 'none.test' }).on('error', () => undefined)
      await new Promise((done) =>
        session.request({ ':authority': 'other.test' }).on('response', done),
      )
    }
    t.equal(await ask({ cookie: 'a'.repeat(4_000) }), 200)
    for (const session of [...sessions, ...small]) session.destroy()
    await until('the budget is released', async () => (await ask(large)) === 200)
  },
)

t.test('an empty HTTP/2 response gets a Content-Length for an HTTP/1.1 client', async (t) => {
  const web = await openWeb(t)
  const task = createHttp2Server().on('stream', (stream) =>
    stream.respond({ ':status': 200 }, { endStream: true }),
  )
  await web.serve({
    ...shop([await asTask(t, 'h2c', task)]),
    sites: [site('shop.test', { protocol: 'h2c' })],
  })
  t.match((await web.ask('http://shop.test/')).headers, { 'content-length': '0' })
})

t.test('one connection can send requests to many services, as a load balancer does', async (t) => {
  const web = await openWeb(t)
  const task = await httpTask(t, 'one', (_, response) =>
    response.setHeader('connection', 'close').end(),
  )
  const keys = Array.from({ length: 300 }, (_, at) => `s${at}`)
  await web.serve({
    sites: [site('shop.test', ...keys.map((key) => ({ path: `/${key}`, upstream: key })))],
    upstreams: keys.map((key) => upstream(key, [task])),
  })
  const requests = keys.map((key) => get(`/${key}`, key === 's299' ? 'Connection: close\r\n' : ''))
  const { statuses } = await new RawClient(t, web.ports.http).send(requests.join('')).ended()
  t.same(
    statuses,
    keys.map(() => 200),
  )
})

t.test('a certificate is served as soon as its key is corrected', async (t) => {
  const web = await openWeb(t, { expected: 'hosts.no-tls' })
  const [table, right] = [shop([await echoTask(t, 'one')]), site('shop.test')]
  const { key } = certificateOf('shop.test')
  const certificate = { chain: right.certificate?.chain ?? '', key, isStandIn: false }
  await web.serve({ ...table, sites: [{ ...right, certificate }] })
  await t.rejects(web.ask('https://shop.test/'), { message: /internal error/ })
  await web.serve({ ...table, sites: [right] })
  t.equal((await web.ask('https://shop.test/')).status, 200)
})
