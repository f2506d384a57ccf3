// Tests the compression of responses, with a recording sink and a manually driven loop.

import { randomBytes } from 'node:crypto'
import { constants, gunzipSync } from 'node:zlib'
import t from 'tap'
import { GzipResponse } from '../../../net/web/gzip.ts'
import {
  type Fields,
  listFieldOf,
  type ResponseHead,
  unknownLength,
} from '../../../net/web/message.ts'

const text = Buffer.from('All work and no play. '.repeat(100))
const html = ['Content-Type', 'text/html; charset=utf-8']

function open({ method = 'GET', fields = ['Accept-Encoding', 'gzip'] } = {}) {
  const got = { heads: [] as ResponseHead[], pieces: [] as Buffer[], ending: '', hasRoom: true }
  const deferred: (() => void)[] = []
  const sink = new GzipResponse(
    {
      head: (head) => void got.heads.push(head),
      data: (bytes) => got.pieces.push(Buffer.from(bytes)) > 0 && got.hasRoom,
      end: (trailers) => {
        got.ending = `end ${trailers}`
      },
      abort: () => {
        got.ending = 'abort'
      },
      resume: () => undefined,
    },
    {
      method,
      target: '/',
      authority: 'a',
      fields,
      length: 0,
      takesTrailers: false,
      upgrade: undefined,
    },
    (act) => deferred.push(act),
  )
  return {
    got,
    sink,
    begin: (head: Partial<ResponseHead> = {}) =>
      sink.head({ status: 200, reason: '', fields: html, length: unknownLength, ...head }),
    turn: () => {
      for (const act of deferred.splice(0)) act()
    },
    body: () => Buffer.concat(got.pieces),
    field: (name: string) => listFieldOf(got.heads[0]?.fields ?? [], name),
  }
}

const decodeSoFar = (bytes: Buffer): string =>
  String(gunzipSync(bytes, { finishFlush: constants.Z_SYNC_FLUSH }))

t.test('only suitable responses are compressed, and Vary marks those that could be', async (t) => {
  const typed = (type: string): { fields: Fields } => ({ fields: ['content-type', type] })
  type Row = readonly [string, Partial<ResponseHead>, Parameters<typeof open>[0]?]
  const table: readonly Row[] = [
    ...[
      'text/css',
      'application/json',
      'application/ld+json',
      'image/svg+xml',
      'Application/WASM',
    ].map((type): Row => ['gzip vary', typed(type)]),
    ...['image/png', 'text/event-stream; a=b', 'application/grpc+json', 'application/zip', ''].map(
      (type): Row => ['', typed(type)],
    ),
    ['gzip vary', { status: 404 }],
    ['', { status: 101 }],
    ['', { status: 204, length: 0 }],
    ['vary', { status: 206 }],
    ['vary', { status: 304, length: 0, fields: [] }],
    ['vary', { length: 1_023 }],
    ['vary', { length: 0 }, { method: 'HEAD' }],
    ['vary', {}, { fields: [] }],
    ['vary', {}, { fields: ['accept-encoding', 'gzip;q=0'] }],
    ['vary', {}, { fields: ['accept-encoding', 'gzip', 'Cache-Control', 'no-transform'] }],
    ['', { fields: [...html, 'Cache-Control', 'public', 'Cache-Control', 'No-Transform'] }],
    ['br', { fields: [...html, 'Content-Encoding', 'br'] }],
  ]
  for (const [want, head, request] of table) {
    const { sink, begin, body, field } = open(request)
    begin(head)
    sink.data(text)
    sink.end()
    const words = `${field('content-encoding')} ${field('vary') === 'Accept-Encoding' ? 'vary' : ''}`
    t.equal(words.trim(), want, JSON.stringify([head, request]))
    t.ok(text.equals(want.startsWith('gzip') ? gunzipSync(body()) : body()))
  }
})

t.test('headers that describe the uncompressed bytes are adjusted', async (t) => {
  const { got, sink, begin } = open()
  const more = ['ETag', '"1"', 'Accept-Ranges', 'bytes', 'Content-Length', `${text.length}`]
  begin({ fields: [...html, 'Vary', 'accept-encoding', ...more], length: text.length })
  sink.data(text)
  sink.end(['Sum', '1'])
  const fields = [...html, 'Vary', 'accept-encoding', 'ETag', 'W/"1"', 'Content-Encoding', 'gzip']
  t.strictSame(got.heads, [{ status: 200, reason: '', fields, length: unknownLength }])
  t.equal(got.ending, 'end Sum,1')
})

t.test('a small body of unknown length is not compressed if it arrives at once', async (t) => {
  const { got, sink, begin, turn, body, field } = open()
  begin()
  sink.data(Buffer.from('small'))
  sink.end()
  turn()
  t.strictSame([field('content-encoding'), String(body()), got.heads.length], ['', 'small', 1])
})

t.test('each piece of a stream is readable at the end of its loop iteration', async (t) => {
  const { got, sink, begin, turn, body } = open()
  begin()
  turn()
  t.equal(got.heads.length, 1)
  let sent = ''
  for (const line of ['one\n', 'two\n', 'one\n']) {
    const bytes = Buffer.from(line)
    sink.data(bytes)
    bytes.fill(0)
    turn()
    sent += line
    t.equal(decodeSoFar(body()), sent)
  }
  sink.data(Buffer.from('last'))
  sink.abort()
  turn()
  t.strictSame([decodeSoFar(body()), got.ending], [`${sent}last`, 'abort'])
  t.throws(() => gunzipSync(body()), 'an aborted body does not look complete')
})

t.test('a body survives any split, and a full client stops the task', async (t) => {
  const whole = Buffer.from(randomBytes(40_000).toString('hex').repeat(3))
  for (const size of [700, 9_000, 33_000, 300_000]) {
    const { got, sink, begin, turn, body } = open()
    got.hasRoom = false
    begin()
    turn()
    for (let at = 0; at < whole.length; at += size) {
      got.hasRoom = at % 3 !== 0
      if (sink.data(whole.subarray(at, at + size)) && at === 0) t.fail('a full client is ignored')
      if (at % 5 === 0) turn()
    }
    sink.end()
    t.ok(gunzipSync(body()).equals(whole), `in pieces of ${size}`)
  }
})
