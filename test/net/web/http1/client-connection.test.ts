// Tests an HTTP/1.1 connection on an in-memory stream, with a simulated clock and simulated
// exchanges.

import t from 'tap'
import { serveHttp1 } from '../../../../net/web/http1/client-connection.ts'
import type { ResponseSink } from '../../../../net/web/message.ts'
import { MemoryStream } from '../../../support/web/memory-stream.ts'

const get = 'GET / HTTP/1.1\r\nHost: a\r\n\r\n'
const post = 'POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\n'

/** Opens a connection. `events` records the calls that its exchanges receive. */
function open() {
  const stream = new MemoryStream()
  const events: string[] = []
  const responses: ResponseSink[] = []
  const connection = serveHttp1(stream, (head, response) => {
    events.push(head.method)
    responses.push(response)
    return {
      data: (bytes) => events.push(String(bytes)) > 0,
      end: () => events.push('end'),
      abort: () => events.push('abort'),
      resume: () => undefined,
    }
  })
  const answer = (status = 204): void => {
    responses.at(-1)?.head({ status, reason: '', fields: [], length: 0 })
    responses.at(-1)?.end()
    stream.settle()
  }
  const pass = (ms: number): string => {
    stream.timeMs += ms
    connection.expire(stream.timeMs)
    return [stream.state, ...stream.statuses].join(' ')
  }
  return { stream, connection, events, responses, answer, pass }
}

t.test(
  'the first head must arrive within 10 s of connecting, even if bytes keep arriving',
  async (t) => {
    for (const [first, want] of [
      ['\r\n', 'closed'],
      ['GET /', 'closed 408'],
    ] as const) {
      const { stream, pass } = open()
      pass(5_000)
      stream.receive(first)
      t.equal(pass(4_999), 'open')
      stream.receive(first)
      t.equal(pass(1), want)
    }
  },
)

t.test(
  'a later head must arrive within 10 s of its first byte, but bodies and responses have no limit',
  async (t) => {
    const { stream, answer, pass } = open()
    stream.receive(`${post}bo`)
    t.equal(pass(3_600_000), 'open')
    stream.receive('dy')
    t.equal(pass(3_600_000), 'open')
    answer()
    t.equal(pass(3_600_000), 'open 204')
    stream.receive('G')
    t.equal(pass(9_999), 'open 204')
    t.equal(pass(1), 'closed 204 408')
  },
)

t.test(
  'pipelined requests start one at a time, and only while the client reads the responses',
  async (t) => {
    const { stream, events, answer } = open()
    stream.receive(`${get}${post}bo`, `dy${get}`)
    t.strictSame([events.join(), stream.isPaused], ['GET,end', true])
    stream.room = 0
    answer()
    t.equal(events.join(), 'GET,end')
    stream.drain()
    t.equal(events.join(), 'GET,end,POST,bo,dy,end')
    answer()
    answer()
    t.strictSame([stream.statuses, stream.isPaused], [[204, 204, 204], false])
  },
)

t.test('pipelined requests are not copied again for each response', async (t) => {
  const { stream, events, answer } = open()
  stream.receive(get.repeat(2_000))
  let grown = 0
  for (let count = 0; count < 200; count++) {
    const before = process.memoryUsage().arrayBuffers
    answer()
    grown += Math.max(0, process.memoryUsage().arrayBuffers - before)
  }
  t.equal(events.length, 2 * 201)
  t.ok(grown < 1_000_000, `${grown} bytes`)
})

t.test('after an early response, the rest of the body is not parsed as a request', async (t) => {
  const { stream, events, answer } = open()
  stream.receive(post.replace('4\r\n', `${get.length}\r\nExpect: 100-continue\r\n`))
  answer(401)
  stream.receive(get)
  t.match(stream.text, /Connection: close/)
  t.strictSame([events.join(), stream.state], ['POST,abort', 'closed'])
})

t.test(
  'a half-close aborts an incomplete body, and otherwise gives the task 10 s to respond',
  async (t) => {
    const [cut, served, left] = [open(), open(), open()]
    cut.stream.receive(`${post}bo`).receiveEnd()
    t.strictSame([cut.events.join(), cut.stream.state], ['POST,bo,abort', 'reset'])
    served.stream.receive(get + get).receiveEnd()
    served.answer()
    served.answer()
    t.equal(served.pass(0), 'closed 204 204')
    left.stream.receive(get).receiveEnd()
    t.strictSame([left.pass(9_999), left.pass(1), left.events.at(-1)], ['open', 'reset', 'abort'])
  },
)

t.test('a finished exchange cannot write into the next response', async (t) => {
  const { stream, responses, answer } = open()
  stream.receive(get + get)
  answer()
  const { text } = stream
  responses[0]?.head({ status: 200, reason: '', fields: [], length: 1 })
  responses[0]?.data(Buffer.from('x'))
  responses[0]?.abort()
  t.strictSame([stream.text, stream.state], [text, 'open'])
})

t.test('a retiring connection finishes its current request first', async (t) => {
  const { stream, connection, answer, events } = open()
  stream.receive(get + get)
  connection.retire()
  answer()
  t.strictSame([stream.statuses, stream.state, events.join()], [[204], 'closed', 'GET,end'])
})
