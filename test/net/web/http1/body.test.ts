// Tests bodies that are delimited by a length, by chunks (RFC 9112, 7.1) or by the end of the
// connection.

import t from 'tap'
import {
  BodyReader,
  type Framing,
  writeChunk,
  writeLastChunk,
} from '../../../../net/web/http1/body.ts'
import { MemoryStream } from '../../../support/web/memory-stream.ts'

/**
 * Returns the reader's final state, the data, the trailers and the remaining input as one string.
 */
function read(framing: Framing, text: string, size: number): string {
  const reader = new BodyReader('request')
  let [data, at] = ['', 0]
  reader.begin(framing)
  while (at < text.length && !reader.isOver) {
    at += reader.read(Buffer.from(text.slice(at, at + size), 'latin1'), 0, (piece) => {
      data += piece
    })
  }
  if (reader.state === 'bad') return 'bad'
  return [reader.state, data, reader.takeTrailers(), text.slice(at)].join('|')
}

t.test('a body ends according to its framing, however the input is split', async (t) => {
  const table: readonly [Framing, string, string][] = [
    [0, 'next', 'ended|||next'],
    [3, 'abcnext', 'ended|abc||next'],
    [4, 'abc', 'data|abc||'],
    ['until-end', '0\r\n\r\n', 'data|0\r\n\r\n||'],
    ['chunked', '0\r\n\r\nnext', 'ended|||next'],
    ['chunked', '1\r\na\r\n00A\r\n0\r\n\r\n12345\r\n000\r\n\r\n', 'ended|a0\r\n\r\n12345||'],
    ['chunked', '1;a;b=c;d="e;\t"\r\na\r\n0;f\r\nSum: 1\r\n\r\nnext', 'ended|a|Sum,1|next'],
    ['chunked', '1 \r\na\r\n1 ; a = b/c;\r\nb\r\n0\r\n\r\n', 'ended|ab||'],
    ['chunked', 'fffffffffffff\r\na', 'data|a||'],
    ['chunked', '1\r\na\r\n0\r\n', 'trailers|a||'],
    ...[
      ...['\r\n', ' 1\r\n', '+1\r\n', '0x1\r\n', '1\n', '1\r\r\n', 'g\r\n'],
      ...[
        '10000000000000\r\n',
        '1;a="\r\n',
        '1;a\0\r\n',
        `1;${'a'.repeat(4_096)}`,
        '0'.repeat(4_097),
      ],
      ...[
        '1\r\nab\r\n',
        '1\r\na\n',
        '1\r\na\rX0',
        '0\r\n\n',
        '0\r\nSum\r\n\r\n',
        '0\r\nHost: a\r\n\r\n',
      ],
    ].map((text): [Framing, string, string] => ['chunked', text, 'bad']),
  ]
  for (const [framing, text, want] of table) {
    const outcomes = [1, 2, 3, 5_000].map((size) => read(framing, text, size))
    t.strictSame([...new Set(outcomes)], [want], JSON.stringify(text.slice(0, 40)))
  }
})

t.test('only the last chunk that is written is empty', async (t) => {
  const stream = new MemoryStream()
  for (const size of [10, 0, 1]) writeChunk(stream, Buffer.alloc(size, 'x'))
  writeLastChunk(stream, ['Sum', '1'])
  t.equal(stream.text, 'a\r\nxxxxxxxxxx\r\n1\r\nx\r\n0\r\nSum: 1\r\n\r\n')
})
