// Tests the meaning of HTTP/1.1 heads. Smuggling attempts are listed in
// test/support/web/web-smuggling.ts and checked by fuzz.test.ts.

import t from 'tap'
import {
  formatRequestHead,
  readRequestHead,
  readResponseHead,
  readTrailers,
} from '../../../../net/web/http1/head.ts'
import { HeadCollector } from '../../../../net/web/http1/head-collector.ts'
import { headBytesMax, type RequestHead, unknownLength } from '../../../../net/web/message.ts'

const plain: RequestHead = {
  method: 'GET',
  target: '/',
  authority: 'a.test',
  fields: [],
  length: 0,
  takesTrailers: false,
  upgrade: undefined,
}
/** Builds a head from lines that are separated by "|". */
const headOf = (lines: string): string => `${lines.replaceAll('|', '\r\n')}\r\n\r\n`
const get = 'GET / HTTP/1.1|Host: a.test'

t.test('a request is parsed as RFC 9112 specifies', async (t) => {
  const upgrade = `${get}|Connection: keep-alive, Upgrade|Upgrade: `
  const table: readonly [string, Partial<RequestHead>, { isOld?: true; isLast?: true }?][] = [
    [get, {}],
    [`${get}|X-a: \t b  c\xe9 \t|x-A:`, { fields: ['X-a', 'b  c\xe9', 'x-A', ''] }],
    [
      `${get}|Cookie: a=1|X: y|cookie: b=2|COOKIE: c`,
      { fields: ['Cookie', 'a=1; b=2; c', 'X', 'y'] },
    ],
    [`${get}|Content-Length: 007`, { length: 7 }],
    [`${get}|Transfer-Encoding: Chunked`, { length: unknownLength }],
    [`${get}|TE: gzip|te: Trailers`, { takesTrailers: true }],
    [`${get}|Keep-Alive: 1|Proxy-Connection: x|HTTP2-Settings: AA|Upgrade: websocket`, {}],
    [
      `${get}|Connection: a|A: 1|B: 2|C: 3|Connection: B , close`,
      { fields: ['C', '3'] },
      { isLast: true },
    ],
    ['GET / HTTP/1.0|Host: a.test', {}, { isOld: true, isLast: true }],
    ['GET / HTTP/1.0|Host: a.test|Connection: Keep-Alive', {}, { isOld: true }],
    ['GET HTTP://A.test?q HTTP/1.1|Host: a.test', { target: '/?q' }],
    [
      'OPTIONS * HTTP/1.1|Host: [::1]:80',
      { method: 'OPTIONS', target: '*', authority: '[::1]:80' },
    ],
    [`${upgrade}websocket`, { upgrade: 'websocket' }],
    [`${upgrade}SPDY/3.1`, { upgrade: 'SPDY/3.1' }],
    [`${upgrade}websocket|Content-Length: 1`, { length: 1, upgrade: 'websocket' }],
    ...['h2c', 'H2C', 'h2c-14', 'h2', 'h2-16', 'HTTP/2.0', 'TLS/1.2', 'a, h2c'].map(
      (name): [string, object] => [upgrade + name, {}],
    ),
  ]
  for (const [lines, head, more] of table) {
    const want = { head: { ...plain, ...head }, isOld: false, isLast: false, ...more }
    t.strictSame(readRequestHead(headOf(lines)), want, lines)
  }
})

t.test('a rejected request gets an explanation', async (t) => {
  const table = [
    [`${get}|Content-Length: 1|Content-Length: 2`, 400, /length is specified more than once/],
    [
      `${get}|Content-Length: 1|Transfer-Encoding: chunked`,
      400,
      /length is specified more than once/,
    ],
    [`${get}|Content-Length: 1e3`, 400, /Content-Length is not a number/],
    [`${get}|X : y`, 400, /must be NAME: VALUE/],
    [`${get}\nX: y`, 400, /ends with CRLF/],
    ['GET / HTTP/1.1', 400, /one valid Host/],
    [`${get}|Host: a.test`, 400, /one valid Host/],
    [get + '|X: y'.repeat(900), 431, /901 headers exceed the limit of 900/],
    ...['head', 'connect', 'PRI', 'A'.repeat(65)].map(
      (method) => [get.replace('GET', method), 501, /method/] as const,
    ),
    [get.replace(' / ', ' /a#b '), 400, /encode it as %23/],
    [get.replace(' / ', ' http://b.test:80/ '), 400, /host in the Host header/],
    [get.replace('1.1', '2.0'), 505, /use HTTP\/1.1/],
  ] as const
  for (const [lines, status, text] of table) {
    t.match(readRequestHead(headOf(lines)), { status, text }, lines.slice(0, 80))
  }
})

t.test('a formatted request has exactly one indication of its length', async (t) => {
  const table: readonly [Partial<RequestHead>, string][] = [
    [{ fields: ['A', 'b'] }, `${get}|A: b`],
    [{ length: 3 }, `${get}|Content-Length: 3`],
    [{ method: 'POST' }, 'POST / HTTP/1.1|Host: a.test|Content-Length: 0'],
    [{ length: unknownLength }, `${get}|Transfer-Encoding: chunked`],
    [{ takesTrailers: true }, `${get}|Connection: TE|TE: trailers`],
    [{ upgrade: 'websocket' }, `${get}|Connection: Upgrade|Upgrade: websocket`],
  ]
  for (const [head, lines] of table)
    t.equal(formatRequestHead({ ...plain, ...head }), headOf(lines))
})

t.test('the length of a response follows RFC 9112, 6.3', async (t) => {
  const table: readonly [string, string | undefined, Partial<RequestHead>?][] = [
    ['1.1 200 OK|Content-Length: 2', '2 Content-Length,2'],
    ['1.1 200|Content-Length: 2|content-length: 2', '2 Content-Length,2'],
    ['1.1 200 OK|Content-Length: 2', '0 Content-Length,2', { method: 'HEAD' }],
    ['1.1 200 OK|Transfer-Encoding: chunked', '0', { method: 'HEAD' }],
    ['1.1 304 Same|Content-Length: 2', '0 Content-Length,2'],
    ['1.1 204 None|Content-Length: 2', '0'],
    ['1.1 103 Hints|Content-Length: 2', '0'],
    ['1.1 200 OK|Transfer-Encoding: chunked', '-1 chunked'],
    ['1.1 200 OK|Transfer-Encoding: chunked|Content-Length: 2', '-1 chunked last'],
    ['1.1 200 OK\nA: b', '-1 last A,b'],
    ['1.1 204 None|Connection: close, A|A: b', '0 last'],
    ['1.0 204 None', '0 last'],
    ['1.0 204 None|Connection: keep-alive', '0'],
    ['1.1 101 Go|Upgrade: websocket', '-1 last Upgrade,websocket', { upgrade: 'websocket' }],
    ['1.1 101 Go|Upgrade: websocket', undefined],
    ['1.1 101 Go', undefined, { upgrade: 'websocket' }],
    ['1.1 200 OK|Content-Length: 2|Content-Length: 3', undefined],
    ['1.1 200 OK|Content-Length: -2', undefined],
    ['1.1 200 OK|Transfer-Encoding: gzip, chunked', undefined],
    ['1.1 200 OK|A: b\rSet-Cookie: c', undefined],
    ['1.1 200 O\rK', '-1 last'],
    ['1.1 204 None|A: b| c', '0 last A,b c'],
    ['1.1 099 Low', undefined],
    ['2 200 OK', undefined],
  ]
  for (const [lines, want, request] of table) {
    const read = readResponseHead(headOf(`HTTP/${lines}`), { ...plain, ...request })
    const words =
      typeof read === 'string'
        ? undefined
        : [
            `${read.head.length}`,
            read.isChunked && 'chunked',
            read.isLast && 'last',
            read.head.fields.join(),
          ]
    t.equal(words?.filter(Boolean).join(' '), want, JSON.stringify(lines))
  }
})

t.test('trailers with routing or framing fields are rejected', async (t) => {
  t.strictSame([readTrailers('\r\n'), readTrailers(headOf('Sum: 1'))], [[], ['Sum', '1']])
  for (const lines of [
    'Host: a',
    'Content-Length: 1',
    'Transfer-Encoding: chunked',
    'Sum',
    `A: b${'|A: b'.repeat(900)}`,
  ]) {
    t.equal(readTrailers(headOf(lines)), undefined, lines.slice(0, 30))
  }
})

t.test('a head of up to 64 kB is collected, however the input is split', async (t) => {
  const collect = (text: string, size: number): string => {
    const collector = new HeadCollector()
    for (let at = 0; at < text.length; at += size) {
      const end = collector.take(Buffer.from(`-${text.slice(at, at + size)}`), 1)
      if (typeof end === 'number') return `${at + end - 1} ${collector.takeText().length}`
      if (end !== 'more') return end
    }
    return 'more'
  }
  const ofSize = (size: number): string => headOf('a'.repeat(size - 4))
  for (const size of [1, 2, 3, 1_000, 100_000]) {
    t.strictSame(
      [
        ...[
          collect('a\r\nb\r\n\r\nrest', size),
          collect('a\r\n\r', size),
          collect('a\r\n\n', size),
        ],
        ...[collect('a\nb\r\n\nrest', size), collect('a\r\n\r\r\n', size)],
        ...[collect(ofSize(headBytesMax), size), collect(ofSize(headBytesMax + 1), size)],
      ],
      ['8 8', 'more', '4 4', '6 6', 'more', '65536 65536', 'too-long'],
      `in pieces of ${size}`,
    )
  }
})
