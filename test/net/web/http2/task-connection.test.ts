// Tests the HTTP/2 client that connects to tasks, both frame by frame and against Node's server.

import { createServer, type IncomingHttpHeaders } from 'node:http2'
import { createConnection } from 'node:net'
import t from 'tap'
import type { TaskConnection } from '../../../../net/web/connection.ts'
import { openHttp2Task } from '../../../../net/web/http2/task-connection.ts'
import { type RequestHead, type RequestSink, unknownLength } from '../../../../net/web/message.ts'
import {
  ACK,
  data,
  END_HEADERS,
  END_STREAM,
  fieldBlock,
  frame,
  headers,
  request,
  reset,
  settings,
  types,
  words,
} from './frames.ts'
import { get, listen, MemoryBytes, Recorder, socketBytes, until } from './parties.ts'

const MAX_CONCURRENT_STREAMS = 3
const REFUSED_STREAM = 7
const status = (code: number, ...fields: string[]): string[] => [':status', `${code}`, ...fields]
const goaway = (lastId: number): Buffer => frame(types.goaway, { payload: words(lastId, 0) })
const upload = { method: 'POST', length: unknownLength }

interface Opened {
  readonly bytes: MemoryBytes
  readonly task: TaskConnection
  readonly ask: (changes?: Partial<RequestHead>) => { body: RequestSink; answer: Recorder }
}

function opened(first = settings()): Opened {
  const bytes = new MemoryBytes()
  const task = openHttp2Task(bytes)
  bytes.receive(first)
  const ask: Opened['ask'] = (changes = {}) => {
    const [head, answer] = [{ ...get, ...changes }, new Recorder()]
    const body = task.send(head, answer)
    if (head.length === 0) body.end()
    return { body, answer }
  }
  return { bytes, task, ask }
}

t.test('an HTTP/1.1 request head reaches a real server as HTTP/2', async (t) => {
  const seen: IncomingHttpHeaders[] = []
  const server = createServer((incoming, response) => {
    seen.push(incoming.headers)
    incoming.pipe(response)
  })
  const socket = createConnection(await listen(server), '127.0.0.1')
  t.teardown(() => {
    socket.destroy()
    server.close()
  })
  const task = openHttp2Task(socketBytes(socket))
  const answer = new Recorder()
  const fields = ['X-Real-IP', '192.0.2.1', 'Large', 'x'.repeat(60_000)]
  const body = task.send({ ...get, method: 'PUT', fields, length: 5 }, answer)
  body.data(Buffer.from('hello'))
  body.end()
  task.send({ ...get, method: 'POST' }, new Recorder()).end()
  await until('both answers', () => task.isIdle)
  t.strictSame([answer.heads[0]?.status, answer.text, answer.endings], [200, 'hello', ['end']])
  t.match(seen, [
    { ':authority': 'shop.example', 'x-real-ip': '192.0.2.1', 'content-length': '5' },
    { ':method': 'POST', 'content-length': '0', te: undefined },
  ])
  t.equal(seen[0]?.['large']?.length, 60_000)
})

const answers = [
  { name: 'trailers only', frames: [headers(1, status(200), END_STREAM)], want: [0, []] },
  {
    name: 'a length',
    frames: [headers(1, status(200, 'content-length', '2')), data(1, 'hi', END_STREAM)],
    want: [2, ['content-length', '2']],
  },
  {
    name: 'a length of 0 and trailers',
    frames: [headers(1, status(200, 'content-length', '0')), headers(1, ['a', 'b'], END_STREAM)],
    want: [unknownLength, []],
    trailers: ['a', 'b'],
  },
  {
    name: 'status 304 and a separate end frame',
    frames: [headers(1, status(304, 'content-length', '9')), headers(1, ['a', 'b'], END_STREAM)],
    want: [0, ['content-length', '9']],
  },
]

for (const { name, frames, want, trailers } of answers) {
  t.test(`a response with ${name} is delivered as message.ts specifies`, async (t) => {
    const { bytes, ask } = opened()
    const { answer } = ask()
    bytes.receive(...frames)
    t.strictSame([answer.heads[0]?.length, answer.heads[0]?.fields], want)
    t.strictSame([answer.endings, answer.trailers], [['end'], trailers])
  })
}

t.test('a gRPC error whose message ends in a space is delivered without the space', async (t) => {
  const { bytes, ask } = opened()
  const { answer } = ask()
  bytes.receive(
    headers(1, status(200)),
    headers(1, ['grpc-status', '5', 'grpc-message', 'no such user: '], END_STREAM),
  )
  t.strictSame(
    [answer.endings, answer.trailers],
    [['end'], ['grpc-status', '5', 'grpc-message', 'no such user:']],
  )
})

const broken: Readonly<Record<string, readonly Buffer[]>> = {
  'a line break in a value': [headers(1, status(200, 'a', 'b\r\nc: d'), END_STREAM)],
  chunks: [headers(1, status(200, 'transfer-encoding', 'chunked'))],
  'status 101': [headers(1, status(101))],
  'status 099': [headers(1, [':status', '099'])],
  'heads below 200 without end': Array.from({ length: 1_200 }, () => headers(1, status(103))),
  'no status': [headers(1, ['a', 'b'])],
  'a body before its head': [headers(1, status(103)), data(1, 'hi')],
  'a short body': [headers(1, status(200, 'content-length', '3')), data(1, 'hi', END_STREAM)],
  'a body with 204': [headers(1, status(204)), data(1, 'hi', END_STREAM)],
  'a head above 64 kB': [headers(1, status(200, 'a', 'x'.repeat(40_000), 'b', 'x'.repeat(40_000)))],
  'a reset without an error': [headers(1, status(200)), reset(1, 0)],
  'REFUSED_STREAM after its head': [headers(1, status(200)), reset(1, REFUSED_STREAM)],
  'HTTP/1.1': [Buffer.from('HTTP/1.1 400 Bad Request\r\n\r\n')],
}

for (const [name, frames] of Object.entries(broken)) {
  t.test(`a response with ${name} is aborted`, async (t) => {
    const { bytes, ask, task } = opened()
    const { answer } = ask()
    bytes.receive(...frames)
    t.strictSame([answer.endings, task.isIdle], [['abort'], true])
  })
}

t.test(
  'REFUSED_STREAM and GOAWAY refuse the requests that the task has not processed',
  async (t) => {
    const { bytes, ask, task } = opened()
    const asked = [ask(), ask(), ask()]
    bytes.receive(reset(1, REFUSED_STREAM))
    t.ok(task.hasRoom)
    bytes.receive(goaway(3))
    t.strictSame([task.hasRoom, bytes.state], [false, 'open'])
    bytes.receive(headers(3, status(200), END_STREAM))
    t.strictSame(
      asked.map(({ answer }) => answer.endings),
      [['refuse'], ['end'], ['refuse']],
    )
    t.equal(bytes.state, 'closed')
  },
)

t.test('a request that is still unsent when GOAWAY arrives is refused', async (t) => {
  const { bytes, ask } = opened()
  bytes.room = 0
  const asked = [ask(), ask()]
  bytes.receive(goaway(1))
  bytes.drain()
  t.strictSame(
    asked.map(({ answer }) => answer.endings),
    [[], ['refuse']],
  )
})

t.test(
  "the task's stream limit is respected, and a slot is already free when `end` is called",
  async (t) => {
    const { bytes, ask, task } = opened(settings([MAX_CONCURRENT_STREAMS, 2]))
    const [{ answer }] = [ask(), ask()]
    t.notOk(task.hasRoom)
    const rooms: boolean[] = []
    answer.end = () => void rooms.push(task.hasRoom)
    bytes.receive(headers(1, status(200), END_STREAM))
    t.strictSame(rooms, [true])
  },
)

t.test(
  'a complete response reaches a slow client even after the task has disconnected',
  async (t) => {
    const { bytes, ask, task } = opened()
    const { answer, body } = ask()
    answer.isFull = true
    bytes.receive(headers(1, status(200)), data(1, 'one '), data(1, 'two', END_STREAM))
    bytes.turn(() => bytes.user?.onBreak())
    t.strictSame([answer.text, answer.endings, task.hasRoom], ['one ', [], false])
    body.resume()
    t.strictSame([answer.text, answer.endings], ['one two', ['end']])
  },
)

t.test('an early response is delivered, and the rest of the request is dropped', async (t) => {
  const { bytes, ask } = opened()
  const { answer, body } = ask(upload)
  t.notOk(body.data(Buffer.alloc(100_000)))
  bytes.receive(headers(1, status(413), END_STREAM), reset(1, 0))
  t.strictSame([answer.endings, answer.resumes], [['end'], 1])
  t.ok(body.data(Buffer.alloc(100_000)))
})

t.test('a request that is aborted before it is sent is never sent', async (t) => {
  const { bytes, ask, task } = opened()
  bytes.turn(() => ask(upload).body.abort())
  t.strictSame([bytes.frames(types.headers), task.isIdle], [[], true])
})

t.test('a retired connection completes its pending requests and then closes', async (t) => {
  const { bytes, ask, task } = opened()
  bytes.turn(() => {
    ask()
    task.retire()
  })
  t.strictSame([task.hasRoom, bytes.frames(types.headers).length, bytes.state], [false, 1, 'open'])
  bytes.receive(headers(1, status(200), END_STREAM))
  t.strictSame([bytes.goaway()?.code, bytes.state], [0, 'closed'])
})

t.test('server push is rejected, even before the task has seen our settings', async (t) => {
  const payload = Buffer.concat([words(2), fieldBlock(request())])
  const promise = frame(types.pushPromise, { id: 1, flags: END_HEADERS, payload })
  const { bytes, ask } = opened()
  const { answer } = ask()
  bytes.receive(promise, headers(2, status(200), END_STREAM), frame(types.settings, { flags: ACK }))
  t.strictSame([answer.heads, bytes.resetCode(2)], [[], 8])
})

t.test('a head that cannot be sent is aborted only after `send` has returned', async (t) => {
  const { task } = opened()
  const answer = new Recorder()
  const body = task.send({ ...get, fields: ['a', 'x'.repeat(200_000)] }, answer)
  t.strictSame(answer.endings, [])
  body.end()
  t.strictSame([answer.endings, task.isIdle], [['abort'], true])
})
