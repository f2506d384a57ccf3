// Seeded fuzzers for HTTP/2. Each fuzzer throws when it finds a problem.
//
//   judged    sends odd requests and corrupted frames; our server must not forward anything that Node's server rejects
//   proxied   runs the whole proxy between a random client and a random task, with full sockets and aborts

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { performServerHandshake, type ServerHttp2Stream } from 'node:http2'
import { Duplex } from 'node:stream'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import { serveHttp2 } from '../../../../net/web/http2/client-connection.ts'
import { openHttp2Task } from '../../../../net/web/http2/task-connection.ts'
import { type MessageSink, type RequestHead, unknownLength } from '../../../../net/web/message.ts'
import { chance, corruptBytes, pick } from '../../../support/fuzz/corrupt.ts'
import {
  data,
  END_STREAM,
  frame,
  headers,
  parseFrames,
  preface,
  request,
  reset,
  settings,
  types,
  windowUpdate,
  words,
} from './frames.ts'
import { MemoryBytes, served } from './parties.ts'

/** Each fuzzer returns the number of requests that were forwarded and completed. */
export const fuzzers: Readonly<Record<string, (seed: number) => Promise<number>>> = {
  judged: (seed) => judged(numberedRandom(seed)),
  proxied: async (seed) => proxied(numberedRandom(seed)),
}

const goodNames = ['accept', 'x', 'cookie', 'priority', 'expect']
const oddNames = [
  ...[':path', ':method', ':authority', ':scheme', ':status', ':protocol', ':', 'host', 'te'],
  ...['content-length', 'transfer-encoding', 'connection', 'upgrade', '', 'X', 'a b', 'a:', 'a\n'],
]
const goodValues = ['', '0', '5', 'trailers', 'shop.example', 'a=1; b', 'u=1', '\xe9\xc3\xa9']
const oddValues = [
  ...['/', '*', '/a b', '/#', '//x', 'http://a/', 'CONNECT', 'HEAD', 'OPTIONS', 'ftp', 'chunked'],
  ...[
    ' a',
    'a ',
    'a\r\nb: c',
    'a\0',
    '\x7f',
    '-1',
    '5, 5',
    '9'.repeat(18),
    'a@b',
    'x'.repeat(20_000),
  ],
]

function oddFields(random: Random, first: readonly string[], oneIn: number): string[] {
  const fields = [...first]
  for (let count = below(random, 4); count > 0; count--) {
    fields.push(pick(random, goodNames), pick(random, goodValues))
  }
  if (chance(random, oneIn)) fields.push(pick(random, oddNames), pick(random, goodValues))
  return fields.map((text, index) =>
    chance(random, 10 * oneIn) ? pick(random, index % 2 === 0 ? oddNames : oddValues) : text,
  )
}

function oddFrame(random: Random, id: number): Buffer {
  const size = pick(random, [0, 1, 1_000, 65_535, 2 ** 20, 2 ** 31 - 1])
  return pick(random, [
    () => windowUpdate(pick(random, [0, id]), size),
    () => settings([1 + below(random, 9), size]),
    () => reset(id, pick(random, [0, 7, 8])),
    () => frame(types.ping, { payload: Buffer.alloc(8) }),
    () => frame(types.goaway, { payload: words(id, 0) }),
    () => frame(below(random, 18), { id, flags: below(random, 64), payload: words(size, 0) }),
  ])()
}

/**
 * Returns the frames of one message. Each random choice is invalid with a probability of about 1 in
 * `oneIn`.
 */
function oddMessage(
  random: Random,
  { id, first, oneIn }: { id: number; first: readonly string[]; oneIn: number },
): Buffer[] {
  const sizes = Array.from({ length: below(random, 4) }, () => pick(random, [0, 1, 5, 16_384]))
  const length = sizes.reduce((sum, size) => sum + size, chance(random, oneIn) ? 1 : 0)
  const stated = chance(random, 2) ? ['content-length', `${length}`] : []
  const hasTrailers = chance(random, 4)
  const ending = (left: number): number => (left === 0 && !hasTrailers ? END_STREAM : 0)
  const frames = [
    headers(id, oddFields(random, [...first, ...stated], oneIn), ending(sizes.length)),
    ...sizes.map((size, at) =>
      data(id, Buffer.alloc(size, 97 + at), ending(sizes.length - 1 - at)),
    ),
    ...(hasTrailers ? [headers(id, oddFields(random, [], oneIn), END_STREAM)] : []),
  ]
  return frames.flatMap((bytes) => [
    ...(chance(random, 3 * oneIn) ? [oddFrame(random, id)] : []),
    chance(random, 3 * oneIn) ? corruptBytes(random, bytes) : bytes,
  ])
}

/**
 * Asserts that the head would be exactly one request with exactly these fields in HTTP/1.1 (RFC
 * 9110, 5; RFC 9112, 3).
 */
function checkHead(head: RequestHead): void {
  assert.match(head.method, /^[\w!#$%&'*+.^`|~-]+$/)
  assert.match(head.target, /^(\*|\/[!"$-~]*)$/)
  assert.match(head.authority, /^[\w.:[\]-]+$/)
  assert.notEqual(head.method, 'CONNECT')
  for (const [index, text] of head.fields.entries()) {
    assert.match(text, index % 2 === 0 ? /^[a-z0-9_!#$%&'*+.^`|~-]+$/ : /^[\t -~\x80-\xff]*$/)
    if (index % 2 === 0) assert.doesNotMatch(text, ownFields)
  }
}

const ownFields = /^(host|content-length|transfer-encoding|te|connection|upgrade|keep-alive)$/

interface Verdict {
  readonly fields: readonly string[]
  body: string
  isWhole: boolean
}

/** Sends the frames to Node's server, and returns the first request that it accepts. */
async function judge(frames: readonly Buffer[]): Promise<Verdict | undefined> {
  let verdict: Verdict | undefined
  const socket = new Duplex({ read: () => undefined, write: (_bytes, _encoding, done) => done() })
  const session = performServerHandshake(socket).on('error', () => undefined)
  const closed = once(socket, 'close').catch(() => undefined)
  session.on('stream', (stream: ServerHttp2Stream, _headers, _flags, fields: string[]) => {
    const own = { fields, body: '', isWhole: false }
    verdict ??= own
    stream.on('error', () => undefined)
    stream.on('data', (bytes: Buffer) => {
      own.body += bytes.toString('latin1')
    })
    stream.on('end', () => {
      own.isWhole = !stream.closed
    })
  })
  // The frames are sent one by one, because Node drops valid frames if the same read contains an
  // invalid one.
  const whole = parseFrames(Buffer.concat(frames)).map((one) => frame(one.type, one))
  const rest = Buffer.concat(frames).subarray(Buffer.concat(whole).length)
  for (const bytes of [preface(), ...whole, rest]) {
    socket.push(bytes)
    await nextTurn()
  }
  session.destroy()
  socket.destroy()
  await closed
  return verdict
}

async function judged(random: Random): Promise<number> {
  const frames = oddMessage(random, { id: 1, first: request({ method: 'POST' }), oneIn: 3 })
  const { bytes, exchanges } = served()
  for (const one of frames) {
    const cut = below(random, one.length + 1)
    bytes.receive(one.subarray(0, cut))
    bytes.receive(one.subarray(cut))
  }
  bytes.turn(() => bytes.user?.onBreak('the connection was reset'))
  const [exchange] = exchanges
  if (exchange === undefined) return 0
  const { head, request: body } = exchange
  checkHead(head)
  const verdict = await judge(frames)
  assert.ok(verdict !== undefined, 'Node refuses a request that we have passed on')
  // Node drops a field whose value has surrounding blanks, but the proxy trims that value.
  const sent = Buffer.concat(frames).toString('latin1')
  const isTrimmed = (value = ''): boolean =>
    value
      .split('; ')
      .some((part) =>
        new RegExp(`[ \\t]${RegExp.escape(part)}|${RegExp.escape(part)}[ \\t]`).test(sent),
      )
  const untrimmed = head.fields.filter((_, at) => !isTrimmed(head.fields[at | 1]))
  const told = [head.method, head.target, head.authority, ...untrimmed]
  for (const part of told.flatMap((text) => text.split('; '))) {
    const isKnown = verdict.fields.some((text) => text.includes(part))
    assert.ok(isKnown, `Node has dropped ${JSON.stringify(part)}`)
  }
  assert.ok(head.length === unknownLength || body.size <= head.length, 'a body is too long')
  if (body.endings[0] !== 'end') return 0
  assert.ok(head.length === unknownLength || body.size === head.length, 'a body is too short')
  assert.ok(verdict.isWhole, 'Node does not take the body for whole')
  assert.equal(body.text, verdict.body)
  return 1
}

/** The state of one direction of an exchange, for checking the rules of message.ts. */
interface Flow {
  length: number
  size: number
  isFull: boolean
  isEnded: boolean
}

function proxied(random: Random): number {
  const [front, back] = [new MemoryBytes(), new MemoryBytes()]
  const task = openHttp2Task(back)
  const exchanges: { flows: Flow[]; isBroken: boolean; breakOff: () => void }[] = []
  const connection = serveHttp2(front, (head, response) => {
    checkHead(head)
    const flowOf = (length: number): Flow => ({ length, size: 0, isFull: false, isEnded: false })
    const [up, down] = [flowOf(head.length), flowOf(unknownLength)]
    const breakOff = (): void => {
      exchange.isBroken = true
      response.abort()
      toTask?.abort()
    }
    const exchange = { flows: [up, down], isBroken: !task.hasRoom, breakOff }
    const watch = (flow: Flow, other: Flow, next: () => MessageSink | undefined): MessageSink => ({
      data: (bytes) => {
        assert.ok(!flow.isFull && !flow.isEnded, 'data for a sink that is full or has ended')
        assert.ok(!bytes.includes(0xee) || wasSpoilt, 'bytes of a read that is over')
        flow.size += bytes.length
        if (chance(random, 60)) breakOff()
        flow.isFull = next()?.data(bytes) === false
        return !flow.isFull
      },
      end: (trailers) => {
        assert.ok(!flow.isEnded, 'two ends')
        assert.ok(flow.length === unknownLength || flow.length === flow.size, 'another length')
        flow.isEnded = true
        next()?.end(trailers)
      },
      resume: () => {
        other.isFull = false
        next()?.resume()
      },
      abort: breakOff,
    })
    const toClient = watch(down, up, () => response)
    const toTask = exchange.isBroken
      ? undefined
      : task.send(head, {
          ...toClient,
          refuse: breakOff,
          head: (answer) => {
            down.length = answer.length
            response.head(answer)
          },
        })
    exchanges.push(exchange)
    return watch(up, down, () => toTask)
  })
  const oneIn = pick(random, [5, 30, 1_000])
  let wasSpoilt = false
  const sides = [front, back].map((bytes) => ({ bytes, nextId: 1, open: [] as Buffer[][] }))
  front.receive(preface([4, pick(random, [0, 100, 65_535])]))
  back.receive(settings([4, pick(random, [0, 100, 65_535])]))
  for (let step = 0; step < 150; step++) {
    const side = pick(random, sides)
    const { bytes, open } = side
    const isAsked = bytes === front || back.frames(types.headers, side.nextId).length > 0
    if (isAsked && chance(random, 4)) {
      const first = bytes === front ? request({ method: 'POST' }) : [':status', '200']
      open.push(oddMessage(random, { id: side.nextId, first, oneIn }))
      side.nextId += 2
    }
    // The newest stream sends first, so that new stream IDs appear in increasing order.
    const reads = [open.at(-1), open[below(random, open.length + 1)]].map((one) => one?.shift())
    const read = Buffer.concat(reads.filter((one) => one !== undefined))
    wasSpoilt ||= read.includes(0xee)
    bytes.receive(read)
    if (chance(random, 3)) bytes.receive(windowUpdate(0, 50_000))
    if (side.nextId > 1)
      bytes.receive(windowUpdate(1 + 2 * below(random, side.nextId >> 1), 20_000))
    if (chance(random, 5)) bytes.drain(pick(random, [0, 1_000, 1e6]))
    if (chance(random, 20)) connection.expire(0)
    if (chance(random, 200)) pick(random, [connection, task]).retire()
    if (chance(random, 40) && exchanges.length > 0) bytes.turn(pick(random, exchanges).breakOff)
  }
  const wholeCount = exchanges.filter(({ flows }) => flows.every((flow) => flow.isEnded)).length
  for (const bytes of chance(random, 2) ? [front, back] : [back, front]) {
    if (bytes.state === 'open') bytes.turn(() => bytes.user?.onBreak())
  }
  for (const { flows, isBroken } of exchanges) {
    assert.ok(isBroken || flows.every((flow) => flow.isEnded), 'an exchange is left without an end')
  }
  assert.ok(connection.isIdle && task.isIdle, 'a stream is left behind')
  return wholeCount
}
