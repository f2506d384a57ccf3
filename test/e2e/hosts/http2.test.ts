// Tests HTTP/2 through the real web proxy, with HTTP/1.1 tasks, with responses that the proxy
// generates, and with gRPC-style streaming calls.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import {
  type ClientHttp2Session,
  connect,
  createServer,
  type OutgoingHttpHeaders,
  type ServerHttp2Stream,
} from 'node:http2'
import { buffer, text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import type { IngressBackend } from '../../../core/dispatch/host-table.ts'
import { run } from '../../../scripts/process.ts'
import {
  asTask,
  httpTask,
  openWeb,
  shop,
  site,
  testRoot,
  until,
  upstream,
  type Web,
} from '../../support/web/web.ts'

function client(t: Test, { ports }: Web): ClientHttp2Session {
  const options = { servername: 'shop.test', ca: testRoot.certificate, maxSessionMemory: 200 }
  const session = connect(`https://127.0.0.1:${ports.https}`, options)
  t.teardown(() => session.destroy())
  return session
}

function post(more: OutgoingHttpHeaders = {}): OutgoingHttpHeaders {
  return { ':method': 'POST', ':authority': 'shop.test', ...more }
}

async function serveH2c(t: Test, task: IngressBackend): Promise<Web> {
  const web = await openWeb(t)
  const sites = [site('shop.test', { protocol: 'h2c' })]
  await web.serve({ sites, upstreams: [upstream('shop', [task])] })
  return web
}

t.test('a complete response ends an upload that is not being read', async (t) => {
  const web = await openWeb(t)
  const task = await httpTask(t, 'shop', async (request, response) => {
    // Node stops reading the socket once its buffers are full.
    await until("the task's buffers are full", () => request.socket.isPaused())
    response.writeHead(413).end('too large')
  })
  await web.serve(shop([task]))
  const session = client(t, web)
  for (const [name, status] of [
    ['shop.test', 413],
    ['other.test', 404],
  ] as const) {
    const call = session.request(post({ ':authority': name }))
    const piece = Buffer.alloc(65_536)
    const pour = (): void => {
      while (call.writable && call.write(piece));
    }
    call.on('drain', pour).resume()
    pour()
    t.equal((await once(call, 'response'))[0][':status'], status)
    await until('the stream is closed', () => call.closed)
    t.equal(call.rstCode, 0)
  }
})

t.test('curl prints a response that arrives before its upload has finished', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([]))
  const place = ['--connect-to', `::127.0.0.1:${web.ports.https}`, 'https://shop.test/']
  const words = ['-sSk', '--noproxy', '*', '--http2', '-H', 'Host: other.test', '-T', '/dev/zero']
  const ended = await run('curl', [...words, ...place], { timeoutMs: 60_000 })
  t.match(ended.stdout + ended.stderr, /^no service in this cluster has the host name other.test/)
})

t.test('a request that is invalid in HTTP/1.1 is also rejected over HTTP/2', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([await httpTask(t, 'shop', (_request, response) => response.end())]))
  const session = client(t, web)
  const heads = [{}, { ':authority': 'shop.test:other.test' }, { ':method': 'head' }]
  const answers = heads.map((head) => once(session.request(post(head)).end(), 'response'))
  t.same(
    (await Promise.all(answers)).map(([head]) => head[':status']),
    [200, 400, 501],
  )
})

t.test('bidirectional streaming works with more calls than a connection has streams', async (t) => {
  const server = createServer({ maxSessionMemory: 200 })
  server.on('stream', (stream: ServerHttp2Stream) => {
    stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true })
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }))
    stream.pipe(stream)
  })
  const session = client(t, await serveH2c(t, await asTask(t, 'shop', server)))
  const talk = async (size: number): Promise<boolean> => {
    const call = session.request(post({ te: 'trailers' }))
    const [trailers, body] = [once(call, 'trailers'), randomBytes(size)]
    call.write('ping')
    await once(call, 'readable')
    const back = await buffer(call.end(body))
    return back.subarray(4).equals(body) && (await trailers)[0]['grpc-status'] === '0'
  }
  const sizes = [20_000_000, ...Array.from({ length: 150 }, (_, index) => 1_000 * index)]
  t.ok((await Promise.all(sizes.map(talk))).every((isRight) => isRight))
})

t.test('a task with a low stream limit rejects none of the first calls', async (t) => {
  const server = createServer({ settings: { maxConcurrentStreams: 2 } }, (request, response) => {
    request.pipe(response)
  })
  const session = client(t, await serveH2c(t, await asTask(t, 'shop', server)))
  const bodies = Array.from({ length: 30 }, (_, index) => `call ${index}`)
  t.same(await Promise.all(bodies.map((body) => text(session.request(post()).end(body)))), bodies)
})

t.test(
  'after a task sends GOAWAY, its calls finish and new calls use a new connection',
  async (t) => {
    const server = createServer()
    server.on('stream', (stream: ServerHttp2Stream) => {
      stream.respond()
      stream.pipe(stream)
      stream.session?.close()
    })
    const session = client(t, await serveH2c(t, await asTask(t, 'shop', server)))
    const first = session.request(post())
    await once(first, 'response')
    t.equal(await text(first.end('one')), 'one')
    t.equal(await text(session.request(post()).end('two')), 'two')
  },
)

t.test('h2load loses no requests, with or without TLS', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([await httpTask(t, 'shop', (_request, response) => response.end('hello'))]))
  for (const scheme of ['https', 'http'] as const) {
    const words = [
      '-n',
      '2000',
      '-c',
      '2',
      '-m',
      '20',
      `--connect-to=127.0.0.1:${web.ports[scheme]}`,
    ]
    const ended = await run('h2load', [...words, `${scheme}://shop.test/`], { timeoutMs: 120_000 })
    t.match(ended.stdout, 'status codes: 2000 2xx')
  }
})
