// Tests the whole HTTP/2 proxy with real peers. The clients are Node, curl and h2load, and the task
// is Node's server.

import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import {
  type ClientHttp2Session,
  type ClientHttp2Stream,
  connect,
  createServer as createHttp2Server,
  type IncomingHttpHeaders,
  type OutgoingHttpHeaders,
  type ServerHttp2Stream,
} from 'node:http2'
import { createConnection, createServer, type Socket } from 'node:net'
import { buffer, text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import type { ClientConnection, TaskResponseSink } from '../../../../net/web/connection.ts'
import { serveHttp2 } from '../../../../net/web/http2/client-connection.ts'
import { openHttp2Task } from '../../../../net/web/http2/task-connection.ts'
import { isInPath } from '../../../../scripts/lab/packages.ts'
import { run } from '../../../../scripts/process.ts'
import { listen, socketBytes, until } from './parties.ts'

type Handler = (stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => void

interface Proxied {
  readonly url: string
  readonly client: () => ClientHttp2Session
  readonly connections: ClientConnection[]
}

async function proxied(t: Test, handler: Handler): Promise<Proxied> {
  const sockets: Socket[] = []
  const connections: ClientConnection[] = []
  const task = createHttp2Server({ maxSessionMemory: 100 })
  task.on('stream', (stream: ServerHttp2Stream, headers) => {
    stream.on('error', () => undefined)
    handler(stream, headers)
  })
  const taskPort = await listen(task)
  const front = createServer((socket) => {
    const behind = createConnection(taskPort, '127.0.0.1')
    sockets.push(socket, behind)
    const toTask = openHttp2Task(socketBytes(behind))
    const connection = serveHttp2(socketBytes(socket), (head, response) => {
      const sink: TaskResponseSink = {
        head: (next) => response.head(next),
        data: (bytes) => response.data(bytes),
        end: (trailers) => response.end(trailers),
        resume: () => response.resume(),
        abort: () => response.abort(),
        refuse: () => response.abort(),
      }
      return toTask.send(head, sink)
    })
    connections.push(connection)
  })
  const url = `http://127.0.0.1:${await listen(front)}`
  t.teardown(() => {
    for (const socket of sockets) socket.destroy()
    front.close()
    task.close()
  })
  const client = (): ClientHttp2Session =>
    connect(url, { maxSessionMemory: 100 }).on('error', () => undefined)
  return { url, client, connections }
}

function post(client: ClientHttp2Session, more: OutgoingHttpHeaders = {}): ClientHttp2Stream {
  return client.request({ ':method': 'POST', ...more })
}

function echo(stream: ServerHttp2Stream): void {
  stream.respond({ ':status': 200 })
  stream.pipe(stream)
}

function answer(stream: ServerHttp2Stream, body: string | Buffer): void {
  stream.respond()
  stream.end(body)
}

function digest(bytes: Buffer): string {
  return createHash('sha256').update(bytes).digest('hex')
}

t.test(
  'a gRPC call streams in both directions and ends with trailers in both directions',
  async (t) => {
    const seen: IncomingHttpHeaders[] = []
    const { client } = await proxied(t, (stream, headers) => {
      seen.push(headers)
      stream.on('trailers', (trailers) => seen.push(trailers))
      stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true })
      stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }))
      stream.pipe(stream)
    })
    const head = {
      ':method': 'POST',
      ':path': '/chat.Chat/Talk',
      ':scheme': 'https',
      te: 'trailers',
    }
    const call = client().request(head, { waitForTrailers: true })
    call.on('wantTrailers', () => call.sendTrailers({ checksum: '7' }))
    const trailers = once(call, 'trailers')
    for (const message of ['one', 'two', 'three']) {
      call.write(message)
      t.equal(
        `${(await once(call, 'data'))[0]}`,
        message,
        'each message is echoed before the next is sent',
      )
    }
    call.end()
    t.equal((await trailers)[0]['grpc-status'], '0')
    t.match(seen, [
      { ':path': '/chat.Chat/Talk', ':scheme': /^http$/, te: 'trailers' },
      { checksum: '7' },
    ])
  },
)

t.test('a trailers-only response stays a single frame that ends the stream', async (t) => {
  const { client } = await proxied(t, (stream) => {
    stream.respond({ 'grpc-status': '12' }, { endStream: true })
  })
  const [headers, flags] = await once(post(client()), 'response')
  t.equal(headers['grpc-status'], '12')
  t.equal(flags & 1, 1)
})

t.test('interim responses arrive before the final response', async (t) => {
  const { client } = await proxied(t, (stream) => {
    stream.additionalHeaders({ ':status': 100 })
    stream.additionalHeaders({ ':status': 103, link: '</a.css>; rel=preload' })
    echo(stream)
  })
  const call = post(client(), { expect: '100-continue' })
  const interim: IncomingHttpHeaders[] = []
  call.on('headers', (headers) => interim.push(headers))
  await once(call, 'continue')
  t.equal(await text(call.end('now')), 'now')
  t.match(interim.at(-1), { ':status': 103, link: '</a.css>; rel=preload' })
})

t.test('bytes above 127 in fields arrive as they were sent', async (t) => {
  const { client } = await proxied(t, (stream, headers) => {
    stream.respond({ back: `${headers['one']} ${headers['two']}` }, { endStream: true })
  })
  const [headers] = await once(client().request({ one: 'caf\xe9', two: '\xc3\xa9' }), 'response')
  t.equal(headers['back'], 'caf\xe9 \xc3\xa9')
})

t.test('the response to HEAD has a length but no body', async (t) => {
  const { client } = await proxied(t, (stream) => stream.respond({ 'content-length': 1234 }))
  const call = client().request({ ':method': 'HEAD' })
  t.equal((await once(call, 'response'))[0]['content-length'], '1234')
  t.equal(await text(call), '')
})

t.test('large bodies of many streams come back whole', async (t) => {
  const session = (await proxied(t, echo)).client()
  const sizes = [0, 1, 16_383, 16_384, 16_385, 65_535, 65_536, 1_000_000, 12_000_000]
  const bodies = sizes.map((size) => randomBytes(size))
  const back = await Promise.all(bodies.map((body) => buffer(post(session).end(body))))
  t.same(back.map(digest), bodies.map(digest))
})

t.test('a stream that the client or task does not read blocks no other stream', async (t) => {
  const large = Buffer.alloc(8_000_000)
  const { client } = await proxied(t, (stream, headers) => {
    if (headers[':path'] === '/echo') echo(stream)
    if (headers[':path'] === '/large') answer(stream, large)
  })
  const session = client()
  const unread = session.request({ ':path': '/large' }).on('error', () => undefined)
  await once(unread, 'response')
  const untaken = post(session, { ':path': '/deaf' }).on('error', () => undefined)
  untaken.end(large)
  const body = randomBytes(3_000_000)
  t.equal(digest(await buffer(post(session, { ':path': '/echo' }).end(body))), digest(body))
  t.notOk(untaken.writableFinished, 'the unread upload is held back')
  t.equal((await buffer(unread)).length, large.length)
})

t.test('an aborted stream is not mistaken for a completed one', async (t) => {
  const streams: ServerHttp2Stream[] = []
  const { client } = await proxied(t, (stream) => {
    streams.push(stream)
    stream.respond()
    stream.write('half')
  })
  const session = client()
  const [first, second] = [post(session), post(session)]
  await Promise.all([once(first, 'data'), once(second, 'data')])
  first.on('error', () => undefined).destroy(new Error('the client leaves'))
  t.equal(await until('reset at the task', () => streams[0]?.rstCode || false), 8)
  streams[1]?.destroy(new Error('the task fails'))
  t.match((await once(second, 'error'))[0].message, /NGHTTP2_INTERNAL_ERROR/)
})

t.test('a retired connection finishes its requests and then closes', async (t) => {
  const { client, connections } = await proxied(t, echo)
  const session = client()
  const call = post(session)
  await once(call, 'response')
  const closed = once(session, 'close')
  connections[0]?.retire()
  t.same((await once(session, 'goaway')).slice(0, 2), [0, 1])
  t.equal(await text(call.end('last words')), 'last words')
  await closed
})

t.test('curl uploads and downloads', { skip: !isInPath('curl') && 'needs curl' }, async (t) => {
  const { url } = await proxied(t, echo)
  const words = ['-sS', '--noproxy', '*', '--http2-prior-knowledge', '-w', ' %{http_version}']
  const ended = await run('curl', [...words, '-d', 'hello', url], { timeoutMs: 60_000 })
  t.equal(ended.stdout, 'hello 2')
})

t.test('h2load loses nothing', { skip: !isInPath('h2load') && 'needs h2load' }, async (t) => {
  const { url } = await proxied(t, (stream) => answer(stream, 'hello'))
  const ended = await run('h2load', ['-n', '3000', '-c', '3', '-m', '90', url], {
    timeoutMs: 120_000,
  })
  t.match(ended.stdout, '3000 succeeded, 0 failed')
})
