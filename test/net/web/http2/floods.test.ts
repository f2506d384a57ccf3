// Runs publicly known HTTP/2 floods against an in-memory server. Each flood must close the
// connection or use few resources.

import t from 'tap'
import { unknownLength } from '../../../../net/web/message.ts'
import {
  data,
  END_HEADERS,
  END_STREAM,
  fieldBlock,
  frame,
  headers,
  preface,
  request,
  reset,
  settings,
  types,
  windowUpdate,
  words,
} from './frames.ts'
import { ok, type Served, served } from './parties.ts'

const post = request({ method: 'POST' })
const ping = frame(types.ping, { payload: Buffer.alloc(8) })
const INITIAL_WINDOW_SIZE = 4
const ENHANCE_YOUR_CALM = 11
const roundsMax = 20_000

/**
 * Sends rounds of frames, each with a new stream ID, until the connection closes. Returns the
 * number of rounds.
 */
function flood({ bytes }: Served, round: (id: number) => readonly Buffer[]): number {
  let count = 0
  for (; count < roundsMax && bytes.state === 'open'; count++) {
    for (const read of round(3 + 2 * count)) bytes.receive(read)
  }
  return count
}

function unended({ exchanges }: Served): number {
  return exchanges.filter(({ request: body }) => !body.endings.includes('abort')).length
}

t.test('rapid reset in one read begins no request (CVE-2023-44487)', async (t) => {
  const server = served()
  const rounds = flood(server, (id) => [Buffer.concat([headers(id, post), reset(id)])])
  t.strictSame([rounds, server.exchanges.length], [501, 0])
})

t.test(
  'a client that resets too often keeps its current requests but can start no more',
  async (t) => {
    const server = served(Buffer.concat([preface(), headers(1, post)]))
    for (let id = 3; id < 1_400; id += 2) {
      server.bytes.receive(headers(id, post))
      server.bytes.receive(reset(id))
    }
    t.strictSame([server.exchanges.length, unended(server)], [502, 1])
    t.strictSame([server.bytes.goaway(), server.bytes.state], [{ lastId: 1_003, code: 0 }, 'open'])
  },
)

t.test('thousands of resets in one read end the connection at once', async (t) => {
  const { bytes, exchanges } = served(Buffer.concat([preface(), headers(1, post)]))
  const ids = Array.from({ length: 2_000 }, (_, index) => 3 + 2 * index)
  bytes.receive(...ids.flatMap((id) => [headers(id, post), reset(id)]))
  t.strictSame(
    [bytes.state, bytes.goaway()?.code, exchanges.length],
    ['closed', ENHANCE_YOUR_CALM, 1],
  )
})

/**
 * Frames that end a stream after it has been forwarded. All except the first are MadeYouReset
 * attacks (CVE-2025-8671).
 */
const resets: Readonly<Record<string, (id: number) => Buffer>> = {
  RST_STREAM: (id) => reset(id),
  'a window update of 0': (id) => windowUpdate(id, 0),
  'a window that overflows': (id) => windowUpdate(id, 2 ** 31 - 1),
  'DATA after its end': (id) => data(id, 'x'),
  'HEADERS after its end': (id) => headers(id, ['a', 'b'], END_STREAM),
  'a short PRIORITY': (id) => frame(types.priority, { id, payload: words(0) }),
}

for (const [name, ending] of Object.entries(resets)) {
  t.test(`streams ended by ${name} end the connection, and all their exchanges`, async (t) => {
    const server = served()
    const rounds = flood(server, (id) => [headers(id, request(), END_STREAM), ending(id)])
    t.ok(rounds <= 502, `${rounds} rounds`)
    t.strictSame([server.bytes.state, unended(server)], ['closed', 0])
  })
}

t.test('bodies that contradict their length count as resets', async (t) => {
  const server = served()
  const head = [...post, 'content-length', '1']
  t.ok(flood(server, (id) => [headers(id, head), data(id, 'xx')]) <= 502)
})

t.test('a client that cancels occasionally stays connected', async (t) => {
  const server = served()
  for (let id = 1; id < 3600; id += 4) {
    server.bytes.receive(headers(id, post), headers(id + 2, request(), END_STREAM))
    server.bytes.receive(reset(id))
    server.exchanges.at(-1)?.response.head(ok(0))
  }
  t.strictSame([server.bytes.state, server.exchanges.length], ['open', 1800])
})

t.test('each second allows more resets', async (t) => {
  const server = served()
  const rounds = flood(server, (id) => {
    if (id === 801) server.connection.expire(1_000)
    return [headers(id, post), reset(id)]
  })
  t.equal(rounds, 551)
})

t.test('endless CONTINUATION frames close the connection (CVE-2024-28182)', async (t) => {
  for (const payload of [Buffer.alloc(0), fieldBlock(['a', 'x'.repeat(16_000)])]) {
    const server = served()
    server.bytes.receive(frame(types.headers, { id: 1, payload: fieldBlock(post) }))
    t.ok(flood(server, () => [frame(types.continuation, { id: 1, payload })]) <= 9)
    t.strictSame([server.bytes.goaway()?.code, server.exchanges], [ENHANCE_YOUR_CALM, []])
  }
})

/** Frames that require a reply, for a client that does not read. */
const unread: Readonly<Record<string, (id: number) => Buffer>> = {
  'PING (CVE-2019-9512)': () => ping,
  'SETTINGS (CVE-2019-9515)': () => settings(),
  'invalid requests (CVE-2019-9514)': (id) => headers(id, request({ path: '' })),
  'requests that we answer ourselves': (id) => headers(id, request({ path: '/#' }), END_STREAM),
}

for (const [name, make] of Object.entries(unread)) {
  t.test(`replies do not pile up for ${name}`, async (t) => {
    const server = served()
    server.bytes.room = 0
    const rounds = flood(server, (id) => [make(id)])
    t.ok(rounds <= 2_050, `${rounds} rounds`)
    t.not(server.bytes.state, 'open')
  })
}

t.test('thousands of pings in one read end the connection', async (t) => {
  const { bytes } = served()
  bytes.receive(...Array.from({ length: 3_000 }, () => ping))
  t.equal(bytes.goaway()?.code, ENHANCE_YOUR_CALM)
})

const useless: Readonly<Record<string, (id: number) => Buffer>> = {
  'empty DATA (CVE-2019-9518)': () => data(1, ''),
  'PRIORITY (CVE-2019-9513)': (id) =>
    frame(types.priority, { id, payload: Buffer.concat([words(id + 2), Buffer.from([1])]) }),
  'frames of no known type': () => frame(0x7f),
}

for (const [name, make] of Object.entries(useless)) {
  t.test(`a flood of ${name} ends the connection`, async (t) => {
    const server = served(Buffer.concat([preface(), headers(1, post)]))
    flood(server, (id) => [Buffer.concat([make(id), make(id), make(id)])])
    t.strictSame([server.bytes.goaway()?.code, unended(server)], [ENHANCE_YOUR_CALM, 0])
  })
}

t.test('fields without a name are not kept (CVE-2019-9516)', async (t) => {
  const server = served()
  const fields = fieldBlock([...post, ...Array.from({ length: 2_000 }, () => '')])
  t.ok(flood(server, (id) => [headers(id, fields)]) <= 502)
  t.strictSame(server.exchanges, [])
})

t.test('an HPACK bomb is not unpacked (CVE-2016-6581)', async (t) => {
  for (const field of [
    ['bomb', 'x'.repeat(4_000)],
    ['cookie', ''],
  ]) {
    const { bytes, exchanges } = served()
    const again = Buffer.alloc(12_000, 0x80 | 62)
    const payload = Buffer.concat([fieldBlock(post), fieldBlock(field, true), again])
    bytes.receive(frame(types.headers, { id: 1, flags: END_HEADERS, payload }))
    t.strictSame([bytes.goaway()?.code, exchanges], [ENHANCE_YOUR_CALM, []])
  }
})

t.test('small HPACK bombs get only a limited number of responses', async (t) => {
  const server = served()
  server.bytes.receive(headers(1, fieldBlock([...post, 'bomb', 'x'.repeat(3_000)], true)))
  const bomb = Buffer.concat([fieldBlock(post), Buffer.alloc(30, 0x80 | 62)])
  for (let id = 3; id < 400; id += 2) server.bytes.receive(headers(id, bomb, END_STREAM))
  t.ok(server.bytes.frames(types.headers).length < 60)
  t.match(`${server.bytes.body(3)}`, 'limit of 65536 bytes')
})

/** Responds to every request with an endless body, and counts the bytes that the server accepts. */
function answerEndlessly({ exchanges }: Served): { size: number } {
  const taken = { size: 0 }
  for (const { request: source, response } of exchanges) {
    source.resume = () => {
      do taken.size += 10_000
      while (response.data(Buffer.alloc(10_000)) && taken.size < 1e8)
    }
    response.head(ok(unknownLength))
    source.resume()
  }
  return taken
}

const hundred = Array.from({ length: 100 }, (_, index) => 1 + 2 * index)

t.test(
  'one-byte windows do not make the server buffer more from tasks (CVE-2019-9511)',
  async (t) => {
    const server = served(preface([INITIAL_WINDOW_SIZE, 1]))
    server.bytes.receive(...hundred.map((id) => headers(id, request(), END_STREAM)))
    const taken = answerEndlessly(server)
    for (let count = 0; count < 50; count++) {
      server.bytes.receive(...hundred.map((id) => windowUpdate(id, 1)))
    }
    t.strictSame([taken.size, server.bytes.body(199).length], [100 * 20_000, 51])
  },
)

t.test(
  'large windows with a full socket do not make the server buffer more (CVE-2019-9517)',
  async (t) => {
    const server = served(preface([INITIAL_WINDOW_SIZE, 2 ** 31 - 1]))
    server.bytes.receive(windowUpdate(0, 2 ** 30), ...hundred.map((id) => headers(id, request())))
    server.bytes.room = 100_000
    t.ok(answerEndlessly(server).size <= 100_000 + 101 * 10_000)
  },
)

t.test('uploads that get a response without being read do not pile up', async (t) => {
  const server = served()
  for (let id = 1; id < 1_000; id += 2) {
    server.bytes.receive(headers(id, post))
    const exchange = server.exchange((id - 1) / 2)
    exchange.request.isFull = true
    server.bytes.receive(data(id, 'taken'), data(id, 'held', END_STREAM))
    exchange.response.head(ok(0))
  }
  t.strictSame([server.connection.isIdle, unended(server)], [true, 0])
})
