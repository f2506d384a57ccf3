// Fuzzes the HTTP/1.1 parser with seeded, mostly corrupted requests, and compares it with Node's
// server (llhttp):
//
//   bytes --> Skep's client connection --> Skep's task connection --> Node   must read the same requests as Skep
//     '-------------------------------------------------------------> Node   must agree on all that Skep accepts
//
// Node rejects or keeps some harmless oddities that Skep normalizes (`tolerated`). For such input,
// only the forwarded requests are compared. The result must not depend on how the bytes are split into reads.

import { deepStrictEqual, ok } from 'node:assert'
import { createServer, type IncomingMessage, METHODS } from 'node:http'
import { Duplex } from 'node:stream'
import { setImmediate } from 'node:timers/promises'
import { below, numberedRandom, type Random } from '../../../core/base/random.ts'
import { serveHttp1 } from '../../../net/web/http1/client-connection.ts'
import { openHttp1Task } from '../../../net/web/http1/task-connection.ts'
import { type Fields, fieldOf, withoutFields } from '../../../net/web/message.ts'
import { chance, corruptBytes, pick } from '../fuzz/corrupt.ts'
import { MemoryStream } from './memory-stream.ts'

/** A request as one of the parsers has read it. */
interface Read {
  readonly method: string
  readonly target: string
  readonly host: string
  readonly fields: Fields
  body: string
  trailers: Fields
  isWhole: boolean
}

const methods = 'GET POST PUT HEAD OPTIONS DELETE M-SEARCH'.split(' ')
const oddStarts = [
  'CONNECT a.test:80',
  'PRI *',
  'get /',
  'OPTIONS *',
  'GET *',
  'GET http://b.test/',
]
const targets = '/ / /a/b?c=d&e /%41;x //x http://a.test/p?q HTTPS://A.test?q'.split(' ')
const lines = [
  ...['Accept: */*', 'X-A:b', 'X-B: \t caf\xe9 \t', 'X-Empty:', 'Cookie: a=1', 'cookie: b=2'],
  ...['Accept: a, b', 'TE: trailers', 'Keep-Alive: timeout=5', 'Trailer: Sum'],
  ...['Connection: keep-alive', 'Connection: close', 'Connection: X-A, Content-Length'],
  ...['Connection: Upgrade\r\nUpgrade: websocket', 'Connection: upgrade\r\nUpgrade: h2c'],
  ...['Proxy-Connection: close', 'Expect: 100-continue', 'Content_Length: 3'],
]
const doubles = [
  'Host: a.test',
  'Content-Length: 0',
  'Content-Length: 3',
  'Transfer-Encoding: chunked',
]
const extensions = ['', '', '', ';a', ';a=b', ';a="b;\\"c"', ';a="b c";d']
const blanks = [' ', '\t', '\r', '\n']
const splinters = [
  ...['\r\n', '\r\n ', '\0', '\v', '\f', '\x7f', '\x85', '\xa0', '\xff'],
  ...[':', ';', ',', '"', '\\', '=', '#', '@', '?', '/', '[', '{', '^', '_', '.', '+', '-'],
  ...['0', '1', 'f', '0x', 'chunked', ', identity', '0\r\n\r\n', 'ffffffffffffffff'],
]
const tolerated: readonly RegExp[] = [
  // A target with bytes beyond ASCII, with "#", or with an unusual authority.
  /[^\r\n ]+ (?:[^\r\n ]*[#\x80-\xff]|https?:\/\/[^\r\n /?]*[:_])[^\r\n ]* HTTP\//i,
  /HTTP\/1\.[2-9]/,
  // A head whose lines all end with a bare line feed.
  /HTTP\/1\.\d\n(?:[^\r\n]+\n)*\n/,
  // HTTP/1.0 with the host only in the target.
  /:\/\/[^\r\n ]+ HTTP\/1\.0\r\n(?!(?:[^\r\n]+\r\n)*host:)/i,
  // Identical lengths in one head.
  /\ncontent-length:[ \t]*(\d+)[ \t]*\r\n(?:[^\r\n]+\r\n)*content-length:[ \t]*\1[ \t]*\r/i,
  // A chunk size that is followed by blanks, or by extensions outside the grammar.
  /\n[\da-f]+(?=[ \t;])(?!(?:;\w+(?:=(?:\w+|"[\w ;]*"))?)+\r\n)[ \t]*(?:;[^\r\n]*)?\r\n/i,
]
const smuggled = 'GET /smuggled HTTP/1.1\r\nHost: a.test\r\n\r\n'

/**
 * Runs one seed and throws on a mismatch. Returns the number of complete requests forwarded, and
 * whether one was rejected.
 */
export async function fuzzHeads(seed: number): Promise<{ taken: number; isRefused: boolean }> {
  const random = numberedRandom(seed)
  const requests = Array.from({ length: 1 + below(random, 3) }, () => makeRequest(random))
  const text = requests.map((one) => (chance(random, 3) ? one : spoilText(random, one))).join('')
  const said = (what: string): string => `${what}: ${JSON.stringify(text)}`

  const ours = readOurselves([text])
  const cut = readOurselves(cutUp(random, text))
  deepStrictEqual(
    [cut.reads, cut.answers],
    [ours.reads, ours.answers],
    said('the result depends on how the bytes are split'),
  )

  const direct = await askNode(text)
  for (const [at, read] of ours.reads.slice(0, direct.countMax).entries()) {
    if (!METHODS.includes(read.method) || tolerated.some((one) => one.test(text))) break
    const theirs = direct.reads[at]
    ok(
      theirs !== undefined && (theirs.isWhole || !read.isWhole),
      said(`Node rejects request ${at}`),
    )
    const meant = { ...theirs, target: originForm(theirs.target), fields: endToEnd(theirs.fields) }
    const unfinished = read.isWhole ? {} : { body: read.body, trailers: [], isWhole: false }
    deepStrictEqual(
      read,
      { ...meant, ...unfinished },
      said(`Node parses request ${at} differently`),
    )
  }

  const passed = await askNode(cut.passed)
  const reads = passed.reads.map((read) => ({ ...read, fields: endToEnd(read.fields) }))
  ok(!passed.hasFailed, said('Node rejects the forwarded requests'))
  const sent = ours.reads.map((read) => ({ ...read, method: knownMethod(read.method) }))
  deepStrictEqual(reads, sent, said('the task receives different requests'))
  const taken = ours.reads.filter(({ isWhole }) => isWhole).length
  return { taken, isRefused: /HTTP\/1.1 [45]/.test(ours.answers) }
}

/** Replaces a method that Node's parser does not know. */
function knownMethod(method: string): string {
  return METHODS.includes(method) ? method : 'POST'
}

function makeRequest(random: Random): string {
  const fields = Array.from({ length: below(random, 4) }, () => pick(random, lines))
  const add = (line: string): void => void fields.splice(below(random, fields.length + 1), 0, line)
  const kind = pick(random, ['none', 'length', 'chunks'])
  const data = (): string => pick(random, ['abc', '0\r\n\r\n', smuggled, '\r\n', 'x'.repeat(26)])
  let body = kind === 'length' ? data() : ''
  add('Host: a.test')
  if (chance(random, 10)) add(pick(random, doubles))
  if (kind === 'length') add(`Content-Length: ${body.length}`)
  if (kind === 'chunks') {
    add(pick(random, ['Transfer-Encoding: chunked', 'transfer-encoding:CHUNKED']))
    const size = (count: number): string =>
      `${pick(random, ['', '', '00'])}${count.toString(16)}${chance(random, 3) ? pick(random, extensions) : ''}\r\n`
    for (const piece of Array.from({ length: below(random, 3) }, data)) {
      body += `${size(piece.length)}${piece}\r\n`
    }
    const trailer = chance(random, 3) ? `${pick(random, ['Sum: 1', ...lines, ...doubles])}\r\n` : ''
    body += `${size(0)}${trailer}\r\n`
  }
  const usual = `${pick(random, methods)} ${pick(random, targets)}`
  const first = `${chance(random, 30) ? pick(random, oddStarts) : usual} HTTP/1.${chance(random, 30) ? 0 : 1}`
  return `${chance(random, 10) ? '\r\n' : ''}${[first, ...fields].join('\r\n')}\r\n\r\n${body}`
}

/** Corrupts the text, mostly where parsers disagree: next to line endings, colons and spaces. */
function spoilText(random: Random, text: string): string {
  if (chance(random, 5)) return corruptBytes(random, Buffer.from(text, 'latin1')).toString('latin1')
  const seams = [...text.matchAll(/[\r\n:; ]/g)].map(({ index }) => index + below(random, 2))
  const at =
    chance(random, 4) || seams.length === 0 ? below(random, text.length + 1) : pick(random, seams)
  const middle = chance(random, 6) ? '' : pick(random, chance(random, 2) ? blanks : splinters)
  const spoilt =
    text.slice(0, at) + middle + text.slice(at + (middle === '' ? 1 : below(random, 2)))
  return chance(random, 4) ? spoilText(random, spoilt) : spoilt
}

function cutUp(random: Random, text: string): readonly string[] {
  const sizeMax = pick(random, [1, 3, 20, 200])
  const pieces: string[] = []
  for (let at = 0; at < text.length; at += pieces.at(-1)?.length ?? 0) {
    pieces.push(text.slice(at, at + 1 + below(random, sizeMax)))
  }
  return pieces
}

/**
 * Parses the input with Skep. `passed` holds the bytes that reached the task, which responds to
 * each complete request with 204.
 */
function readOurselves(pieces: readonly string[]): {
  reads: Read[]
  answers: string
  passed: string
} {
  const [client, task] = [new MemoryStream(), new MemoryStream()]
  const connection = openHttp1Task(task)
  const reads: Read[] = []
  serveHttp1(client, (head, response) => {
    const { method, target, authority: host, fields } = head
    const read: Read = { method, target, host, fields, body: '', trailers: [], isWhole: false }
    const request = connection.send(
      { ...head, method: knownMethod(method) },
      {
        head: (one) => response.head(one),
        data: (bytes) => response.data(bytes),
        end: () => response.end(),
        abort: () => response.abort(),
        resume: () => undefined,
        refuse: () => undefined,
      },
    )
    const answer = (): void => {
      read.isWhole = true
      client.soon(() => task.receive('HTTP/1.1 204 No Content\r\n\r\n'))
    }
    reads.push(read)
    if (head.upgrade !== undefined && head.length === 0) answer()
    return {
      data: (bytes) => {
        read.body += Buffer.from(bytes).toString('latin1')
        return request.data(bytes)
      },
      end: (trailers) => {
        read.trailers = trailers ?? []
        request.end(trailers)
        answer()
      },
      resume: () => request.resume(),
      abort: () => request.abort(),
    }
  })
  client.receive(...pieces)
  // The Date header would differ between two runs.
  return { reads, answers: client.text.replace(/Date: .*/, ''), passed: task.text }
}

/**
 * Parses the input with Node. Node accepts at most `countMax` requests, because the last of them
 * closes the connection.
 */
async function askNode(
  text: string,
): Promise<{ reads: Read[]; countMax: number; hasFailed: boolean }> {
  const found = { reads: [] as Read[], countMax: Number.POSITIVE_INFINITY, hasFailed: false }
  const requests: IncomingMessage[] = []
  const server = createServer()
  for (const event of ['request', 'checkContinue', 'checkExpectation']) {
    server.on(event, (request, response) => {
      requests.push(request)
      if (!response.shouldKeepAlive) found.countMax = Math.min(found.countMax, requests.length)
    })
  }
  server.on('clientError', () => {
    found.hasFailed = true
  })
  const socket = new Duplex({ read: () => undefined, write: (_bytes, _encoding, done) => done() })
  server.emit('connection', socket)
  // After an upgrade request, Node discards the rest of the same read.
  for (const piece of /upgrade/i.test(text) ? text : [text]) {
    if (!found.hasFailed) socket.emit('data', Buffer.from(piece, 'latin1'))
  }
  for (const request of requests) {
    const { method = '', url: target = '', rawHeaders: fields, rawTrailers: trailers } = request
    const body = (request.read() as Buffer | null)?.toString('latin1') ?? ''
    const host = fieldOf(fields, 'host') ?? ''
    let rest = ''
    for (let more = request.read(); more !== null; more = request.read())
      rest += more.toString('latin1')
    found.reads.push({
      method,
      target,
      host,
      fields,
      body: body + rest,
      trailers,
      isWhole: request.complete,
    })
  }
  socket.destroy()
  await setImmediate()
  return found
}

function originForm(target: string): string {
  return target.replace(/^https?:\/\/[^/?]*\/?/i, '/')
}

/** Removes the hop-by-hop fields (RFC 9110, 7.6.1) and merges all cookies into one field. */
function endToEnd(all: Fields): Fields {
  const valuesOf = (fields: Fields, name: string): readonly string[] =>
    fields.filter((_, at) => at % 2 === 1 && fields[at - 1]?.toLowerCase() === name)
  const own =
    'host content-length transfer-encoding connection proxy-connection keep-alive te upgrade'
  const named = valuesOf(all, 'connection').flatMap((value) => value.toLowerCase().split(','))
  const dropped = [
    ...own.split(' '),
    ...named.map((name) => name.replaceAll(/^[ \t]+|[ \t]+$/g, '')),
  ]
  const fields = withoutFields(all, (name) => dropped.includes(name))
  const at = fields.findIndex((name, index) => index % 2 === 0 && name.toLowerCase() === 'cookie')
  if (at < 0) return fields
  const rest = withoutFields(fields.slice(at + 2), (name) => name === 'cookie')
  return [...fields.slice(0, at + 1), valuesOf(fields, 'cookie').join('; '), ...rest]
}
