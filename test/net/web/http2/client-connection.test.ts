// Tests the HTTP/2 server frame by frame: request validation (RFC 9113, 8), flow control, timeouts
// and shutdown.

import t from 'tap'
import { serveHttp2 } from '../../../../net/web/http2/client-connection.ts'
import {
  headBytesMax,
  headMsMax,
  type ResponseSink,
  unknownLength,
} from '../../../../net/web/message.ts'
import {
  data,
  END_STREAM,
  fieldBlock,
  frame,
  headers,
  magic,
  PADDED,
  preface,
  request,
  reset,
  types,
  windowUpdate,
} from './frames.ts'
import { MemoryBytes, ok, Recorder, type Served, served } from './parties.ts'

const post = request({ method: 'POST' })
const piece = Buffer.alloc(16_384, 'x')
const INITIAL_WINDOW_SIZE = 4

/**
 * Uploads as much as the stream's window allows, up to `sizeMax`, and returns the number of bytes
 * sent.
 */
function upload({ bytes }: Served, id: number, sizeMax: number): number {
  const allowed = (): number =>
    bytes.frames(types.windowUpdate, id).reduce((sum, f) => sum + f.payload.readUInt32BE(), 65_535)
  let sent = 0
  for (let end = allowed(); sent < Math.min(end, sizeMax); end = sent < end ? end : allowed()) {
    const size = Math.min(piece.length, end - sent, sizeMax - sent)
    bytes.receive(data(id, piece.subarray(0, size)))
    sent += size
  }
  return sent
}

t.test('a request is delivered as message.ts specifies, however its bytes are split', async (t) => {
  const fields = [
    ...request({ method: 'POST', path: '/a?b=c', authority: 'shop.example:8443' }),
    ...['cookie', 'a=1', 'host', 'Shop.Example:8443', 'accept', '*/*', 'cookie', 'b=2'],
    ...['te', 'trailers', 'content-length', '005', 'http2-settings', 'AA', 'empty', ''],
  ]
  const padded = frame(types.data, { id: 1, flags: PADDED, payload: Buffer.from('\x02llo\0\0') })
  const trailers = ['sum', '1', 'te', 'trailers']
  const all = Buffer.concat([
    ...[preface(), headers(1, fields), data(1, 'he'), padded],
    headers(1, trailers, END_STREAM),
  ])
  for (const size of [all.length, 1, 7]) {
    const { bytes, exchange } = served(Buffer.alloc(0))
    for (let at = 0; at < all.length; at += size) bytes.receive(all.subarray(at, at + size))
    const { head, request: body } = exchange(0)
    t.strictSame(head, {
      method: 'POST',
      target: '/a?b=c',
      authority: 'shop.example:8443',
      length: 5,
      fields: ['cookie', 'a=1; b=2', 'accept', '*/*', 'empty', ''],
      takesTrailers: true,
      upgrade: undefined,
    })
    t.strictSame([body.text, body.trailers, body.endings], ['hello', ['sum', '1'], ['end']])
  }
})

t.test(
  'body lengths, the target "*" and a host field without :authority are handled',
  async (t) => {
    const { bytes, exchanges, exchange } = served()
    bytes.receive(
      headers(1, request({ method: 'OPTIONS', path: '*' }), END_STREAM),
      headers(3, [...request({ authority: undefined }), 'host', 'blog.example']),
      headers(5, [...post, 'content-length', '0']),
      headers(5, ['sum', '0'], END_STREAM),
    )
    t.strictSame(
      exchanges.map(({ head }) => [head.target, head.authority, head.length]),
      [
        ['*', 'shop.example', 0],
        ['/', 'blog.example', unknownLength],
        ['/', 'shop.example', 0],
      ],
    )
    t.strictSame([exchange(2).request.endings, exchange(2).request.trailers], [['end'], undefined])
  },
)

const many = (count: number): string[] =>
  Array.from({ length: count }, (_, index) => [`f${index}`, '']).flat()

/**
 * Requests that must get RST_STREAM, or a response that contains `words`. They come from "HTTP/2:
 * The Sequel is Always Worse" and CVE-2021-39240 to 39242.
 */
const refused: readonly { name: string; fields: readonly string[]; words?: string }[] = [
  { name: 'transfer-encoding', fields: [...post, 'transfer-encoding', 'chunked'] },
  ...['connection', 'keep-alive', 'proxy-connection', 'upgrade', 'te'].map((name) => ({
    name,
    fields: [...post, name, 'close'],
  })),
  { name: 'a length without its body', fields: [...post, 'content-length', '5'] },
  { name: 'two lengths', fields: [...post, 'content-length', '0', 'content-length', '0'] },
  ...['', '+0', '-0', '0x0', '0, 0', '0 '].map((value) => ({
    name: `the length "${value}"`,
    fields: [...post, 'content-length', value],
  })),
  ...['a\r\nb: c', 'a\nb', 'a\rb', 'a\0b', 'a\x7f'].map((value) => ({
    name: `the value ${JSON.stringify(value)}`,
    fields: [...post, 'x', value],
  })),
  ...['', 'a b', 'a:b', 'a\r\nb', 'Upper', 'transfer-encoding ', 'a\0', '\xe9'].map((name) => ({
    name: `the name ${JSON.stringify(name)}`,
    fields: [...post, name, 'x'],
  })),
  ...['GET /admin HTTP/1.1', 'GET\r\n', '', undefined].map((method) => ({
    name: `the method ${JSON.stringify(method)}`,
    fields: request({ method }),
  })),
  ...['/ HTTP/1.1\r\n', '/a b', '/\t', 'a', '', '*', 'http://other/', '@other', undefined].map(
    (path) => ({ name: `the path ${JSON.stringify(path)}`, fields: request({ path }) }),
  ),
  ...['a b', 'a\r\nb', 'user@shop.example', 'shop.example/a', '', undefined].map((authority) => ({
    name: `the authority ${JSON.stringify(authority)}`,
    fields: request({ authority }),
  })),
  { name: 'a scheme that contains a URL', fields: request({ scheme: 'https://other/?' }) },
  { name: 'two paths', fields: [...post, ':path', '/admin'] },
  { name: 'two hosts', fields: [...post, 'host', 'shop.example', 'host', 'shop.example'] },
  {
    name: 'a late pseudo-header',
    fields: [...request({ path: undefined }), 'x', '', ':path', '/'],
  },
  { name: 'a status', fields: [...post, ':status', '200'] },
  { name: 'extended CONNECT', fields: request({ method: 'CONNECT', protocol: 'websocket' }) },
  { name: 'another host', fields: [...post, 'host', 'other.example'], words: 'must be the same' },
  { name: 'another scheme', fields: request({ scheme: 'a', path: 'http://b/' }), words: ':scheme' },
  { name: 'a fragment', fields: request({ path: '/admin#.png' }), words: 'fragment' },
  {
    name: 'CONNECT',
    fields: request({ method: 'CONNECT', scheme: undefined, path: undefined }),
    words: 'method is not supported',
  },
  { name: 'a method in lower case', fields: request({ method: 'head' }), words: 'method' },
  { name: 'a non-numeric port', fields: request({ authority: 'a:b' }), words: 'NAME[:PORT]' },
  { name: '901 fields', fields: [...post, ...many(901)], words: 'or 900 fields' },
  {
    name: 'a head above 64 kB',
    fields: [...post, 'a', 'x'.repeat(40_000), 'b', 'x'.repeat(30_000)],
    words: `limit of ${headBytesMax} bytes`,
  },
  {
    name: 'cookies above 64 kB',
    fields: [...post, ...Array.from({ length: 70 }, () => ['cookie', 'x'.repeat(1000)]).flat()],
    words: `limit of ${headBytesMax} bytes`,
  },
]

for (const { name, fields, words } of refused) {
  t.test(`the request is rejected but the connection continues: ${name}`, async (t) => {
    const { bytes, exchanges } = served()
    bytes.receive(headers(1, fields, END_STREAM))
    bytes.receive(headers(3, request({ path: '/next' }), END_STREAM))
    const answer = words === undefined ? bytes.resetCode(1) : bytes.body(1).includes(words)
    t.strictSame(
      [exchanges.map(({ head }) => head.target), answer],
      [['/next'], words === undefined ? 1 : true],
    )
  })
}

t.test('blanks around a value are removed, and an unusual target is encoded', async (t) => {
  const { bytes, exchange } = served()
  const first = request({ method: 'VERSION-CONTROL', path: '/a\xa0b?\xc3\xb6#' })
  bytes.receive(headers(1, [...first, 'a', ' Bob\t', 'b', ' ', ...many(898)]))
  const { method, target, fields } = exchange(0).head
  t.strictSame(
    [method, target, fields.slice(0, 4), fields.length / 2],
    ['VERSION-CONTROL', '/a%A0b?%C3%B6%23', ['a', 'Bob', 'b', ''], 900],
  )
})

t.test('a head at the limits is accepted, and cookie fields are joined', async (t) => {
  const { bytes, exchange } = served()
  const crumbs = Array.from({ length: 300 }, () => ['cookie', 'a=1']).flat()
  bytes.receive(headers(1, [...post, ...many(98), ...crumbs, 'large', 'x'.repeat(62_000)]))
  t.equal(exchange(0).head.fields.length, 200)
})

t.test('a length above the largest safe integer is rejected', async (t) => {
  const { bytes, exchanges } = served()
  bytes.receive(headers(1, [...post, 'content-length', '9007199254740993']))
  t.strictSame(exchanges, [])
  t.match(`${bytes.body(1)}`, 'content-length must be at most')
})

const brokenBodies: Readonly<Record<string, Buffer>> = {
  'more than its length': data(1, 'lo GET /admin HTTP/1.1', END_STREAM),
  'less than its length': data(1, 'l', END_STREAM),
  'trailers before its end': headers(1, ['a', 'b'], END_STREAM),
  'trailers with a line break': Buffer.concat([data(1, 'lo'), headers(1, ['a', '\n'], END_STREAM)]),
  'trailers with a path': Buffer.concat([data(1, 'lo'), headers(1, [':path', '/'], END_STREAM)]),
  'trailers that do not end it': Buffer.concat([data(1, 'lo'), headers(1, ['a', 'b'])]),
  'too many trailers': Buffer.concat([data(1, 'lo'), headers(1, many(901), END_STREAM)]),
  'a reset without an error': reset(1, 0),
}

for (const [name, rest] of Object.entries(brokenBodies)) {
  t.test(`a body with ${name} is aborted`, async (t) => {
    const { bytes, exchange, connection } = served()
    bytes.receive(headers(1, [...post, 'content-length', '5']), data(1, 'hel'))
    bytes.receive(rest)
    t.strictSame(exchange(0).request.endings, ['abort'])
    t.ok('hello'.startsWith(exchange(0).request.text))
    t.ok(connection.isIdle)
  })
}

t.test('trailers cannot name another host or length', async (t) => {
  const { bytes, exchange } = served()
  const trailers = ['host', 'other.example', 'content-length', '2', 'sum', '1']
  bytes.receive(headers(1, post), data(1, 'hi'), headers(1, trailers, END_STREAM))
  t.strictSame(exchange(0).request.trailers, ['sum', '1'])
})

t.test(
  'the responses of one turn are sent in one write, with END_STREAM on each DATA frame',
  async (t) => {
    const { bytes, exchanges, connection } = served()
    bytes.receive(...[1, 3, 5].map((id) => headers(id, request(), END_STREAM)))
    t.notOk(connection.isIdle)
    bytes.written = []
    bytes.turn(() => {
      for (const { response } of exchanges) {
        response.head(ok(2))
        response.data(Buffer.from('hi'))
        response.end()
      }
    })
    t.equal(bytes.written.length, 1)
    t.strictSame(
      bytes.frames(types.data).map(({ flags, payload }) => `${flags} ${payload}`),
      ['1 hi', '1 hi', '1 hi'],
    )
    t.ok(connection.isIdle)
  },
)

t.test(
  'an early response is delivered completely, and the rest of the request is discarded',
  async (t) => {
    const { bytes, exchange, connection } = served(preface([INITIAL_WINDOW_SIZE, 4]))
    bytes.receive(headers(1, post))
    const { response, request: body } = exchange(0)
    response.head(ok(9))
    response.data(Buffer.from('too large'))
    response.end()
    for (const nowMs of [1_000, 2_000]) connection.expire(nowMs)
    t.strictSame([`${bytes.body(1)}`, bytes.resetCode(1)], ['too ', undefined])
    bytes.receive(data(1, 'more'), windowUpdate(1, 100))
    connection.expire(3_000)
    t.strictSame([`${bytes.body(1)}`, bytes.resetCode(1)], ['too large', undefined])
    connection.expire(4_000)
    t.strictSame([bytes.resetCode(1), connection.isIdle], [0, true])
    t.strictSame([body.text, body.endings], ['', ['abort']])
  },
)

t.test('an error response to an unfinished upload waits briefly for its body', async (t) => {
  const steps = {
    'the body ends': ({ exchange }: Served) => exchange(0).response.end(),
    'the body grows large': ({ exchange }: Served) => exchange(0).response.data(piece),
    'the task fails': ({ exchange }: Served) => exchange(0).response.abort(),
    'time passes': ({ connection }: Served) => {
      for (const nowMs of [1_000, 2_000]) connection.expire(nowMs)
    },
  }
  for (const [name, step] of Object.entries(steps)) {
    const server = served()
    const { bytes, exchange } = server
    bytes.receive(headers(1, post))
    exchange(0).response.head({ ...ok(unknownLength), status: 413 })
    exchange(0).response.data(Buffer.from('too large'))
    t.equal(bytes.frames(types.headers, 1).length, 0)
    bytes.turn(() => step(server))
    t.equal(bytes.frames(types.headers, 1).length, 1, name)
    t.match(`${bytes.body(1)}`, /^too large/, name)
  }
})

t.test('a full peer gets no more data, and the window stays closed until it resumes', async (t) => {
  const server = served()
  server.bytes.receive(headers(1, post))
  const { request: body, response } = server.exchange(0)
  body.isFull = true
  t.equal(upload(server, 1, 1e6), 65_535)
  server.bytes.receive(headers(1, ['sum', '1'], END_STREAM))
  t.strictSame([body.size, body.endings], [piece.length, []])
  body.isFull = false
  response.resume()
  t.strictSame([body.size, body.trailers, body.endings], [65_535, ['sum', '1'], ['end']])
})

t.test(
  'windows grow by at most 8 MB in total while the peer keeps up, and closed streams free their share',
  async (t) => {
    const server = served()
    const windowOf = (id: number): number => {
      server.bytes.receive(headers(id, post))
      const { request: body } = server.exchange(server.exchanges.length - 1)
      body.data = () => {
        body.size += piece.length
        return body.size < 1e6
      }
      const sent = upload(server, id, 1e8)
      return Math.round((sent - body.size) / 2 ** 20)
    }
    const windows = [1, 3, 5].map(windowOf)
    t.ok(windows[0] === 4 && windows[1] === 4 && windows[2] === 0, `${windows} MB`)
    server.bytes.receive(reset(1))
    t.equal(windowOf(7), 4)
  },
)

t.test('a stream that exceeds its window is aborted', async (t) => {
  const { bytes, exchange } = served()
  bytes.receive(headers(1, post))
  exchange(0).request.isFull = true
  for (let count = 0; count < 5; count++) bytes.receive(data(1, piece))
  t.strictSame(exchange(0).request.endings, ['abort'])
})

t.test('streams take turns on a slow connection', async (t) => {
  const { bytes, exchanges } = served(preface([INITIAL_WINDOW_SIZE, 2 ** 30]))
  bytes.receive(windowUpdate(0, 2 ** 30), ...[1, 3, 5].map((id) => headers(id, request())))
  bytes.room = 0
  for (const { request: source, response } of exchanges) {
    source.resume = () => {
      while (response.data(Buffer.alloc(65_536)));
    }
    response.head(ok(unknownLength))
    source.resume()
  }
  for (let count = 0; count < 60; count++) bytes.drain(70_000)
  const sizes = [1, 3, 5].map((id) => bytes.body(id).length)
  t.ok(Math.min(...sizes) > Math.max(...sizes) / 3, `${sizes} bytes`)
})

t.test('the 101st stream is refused', async (t) => {
  const { bytes, exchanges } = served(Buffer.concat([magic, frame(types.settings)]))
  bytes.receive(...Array.from({ length: 101 }, (_, index) => headers(1 + 2 * index, post)))
  t.strictSame([exchanges.length, bytes.resetCode(201)], [100, 7])
})

t.test('a preface or a head that takes too long ends the connection', async (t) => {
  const unfinished = frame(types.headers, { id: 1, payload: fieldBlock(post) })
  for (const first of [Buffer.alloc(0), magic, Buffer.concat([preface(), unfinished])]) {
    const { bytes, connection } = served(first)
    connection.expire(headMsMax - 1)
    const before = bytes.state
    connection.expire(headMsMax)
    t.strictSame([before, bytes.state], ['open', 'closed'])
  }
})

t.test('idleness, a slow body and a rejected head do not trigger the head timeout', async (t) => {
  const wrong = headers(1, [...post, 'connection', 'close'])
  for (const more of [Buffer.alloc(0), headers(1, post), wrong]) {
    const { bytes, connection } = served(Buffer.concat([preface(), more]))
    connection.expire(100 * headMsMax)
    t.equal(bytes.state, 'open')
  }
})

t.test('an invalid preface closes the connection', async (t) => {
  const { bytes } = served(Buffer.from('GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n'))
  t.strictSame([bytes.goaway(), bytes.state], [{ lastId: 0, code: 1 }, 'closed'])
})

t.test('an idle connection closes immediately when it is retired', async (t) => {
  const { bytes, connection } = served()
  connection.retire()
  t.strictSame([bytes.goaway(), bytes.state], [{ lastId: 0, code: 0 }, 'closed'])
})

t.test(
  'a stream after the last ID of GOAWAY is not started, even if GOAWAY is sent late',
  async (t) => {
    const { bytes, connection, exchanges } = served()
    bytes.room = 0
    bytes.receive(headers(1, post), frame(types.ping, { payload: Buffer.alloc(8) }))
    connection.retire()
    bytes.receive(headers(3, post))
    bytes.drain()
    t.strictSame(
      [exchanges.length, bytes.goaway(), bytes.state],
      [1, { lastId: 1, code: 0 }, 'open'],
    )
  },
)

for (const event of ['onEnd', 'onBreak'] as const) {
  t.test(`${event} aborts all exchanges, and their later calls do nothing`, async (t) => {
    const { bytes, exchanges } = served()
    bytes.receive(headers(1, post), headers(3, request(), END_STREAM))
    bytes.turn(() => bytes.user?.[event]())
    bytes.written = []
    for (const { response } of exchanges) {
      response.head(ok(unknownLength))
      response.data(Buffer.alloc(100_000))
      response.resume()
      response.end(['a', 'b'])
      response.abort()
    }
    t.strictSame(
      exchanges.map(({ request: body }) => body.endings),
      [['abort'], ['end', 'abort']],
    )
    t.strictSame(bytes.written, [])
  })
}

t.test('an exception in a callback is rethrown after nghttp2 returns', async (t) => {
  const { bytes, exchange } = served(preface([INITIAL_WINDOW_SIZE, 2 ** 20]))
  bytes.receive(windowUpdate(0, 2 ** 20), headers(1, post))
  exchange(0).response.head(ok(unknownLength))
  bytes.write = () => {
    throw new Error('a bug below')
  }
  t.throws(() => exchange(0).response.data(Buffer.alloc(200_000)), /a bug below/)
  t.equal(served().bytes.state, 'open', 'other connections can be served')
})

t.test(
  'an exception in a peer closes the connection and aborts all of its exchanges',
  async (t) => {
    const { bytes, exchange, exchanges } = served()
    bytes.receive(headers(1, post), headers(3, post))
    exchange(0).request.data = () => {
      throw new Error('a bug above')
    }
    t.throws(() => bytes.receive(data(1, 'a'), data(3, 'b')), /a bug above/)
    t.strictSame(
      [bytes.goaway()?.code, ...exchanges.map(({ request: body }) => [body.text, body.endings])],
      [2, ['', ['abort']], ['b', ['abort']]],
    )
  },
)

t.test('hot code survives garbage collections inside callbacks', async (t) => {
  // Hot calls become V8's fast calls, which older versions of V8 did not let call back.
  const bytes = new MemoryBytes()
  let [answered, kept] = [0, [] as unknown[]]
  bytes.nowMs = () => {
    if (kept.push(new Array(200).fill(0)) > 10_000) kept = []
    return 0
  }
  bytes.write = () => true
  const waiting: ResponseSink[] = []
  serveHttp2(bytes, (_head, response) => {
    waiting.push(response)
    return new Recorder()
  })
  bytes.receive(preface())
  const next = headers(1, request(), END_STREAM)
  for (let id = 1; id < 120_000; id += 2) {
    next.writeUInt32BE(id, 5)
    bytes.receive(next)
    for (const response of waiting.splice(0)) {
      response.head(ok(0))
      answered++
    }
  }
  t.equal(answered, 60_000)
})
