// Tests of the functions that read byte streams.

import t from 'tap'
import { readBytes, readLines, readPrefix, readText } from '../../../net/base/streams.ts'

const tooLarge = new Error('too large')
const limit = { sizeMax: 4, error: () => tooLarge }

async function* streamOf(...chunks: readonly (string | Uint8Array)[]): AsyncGenerator<Uint8Array> {
  for (const chunk of chunks) yield Buffer.from(chunk)
}

t.test('readPrefix stops at the requested size and closes the source', async (t) => {
  const source = streamOf('ab', 'cd', 'ef')
  t.equal(String(await readPrefix(source, 3)), 'abc')
  t.ok((await source.next()).done)
  t.equal(String(await readPrefix(streamOf('ab'), 3)), 'ab')
})

t.test('readBytes accepts input up to the limit and rejects one byte more', async (t) => {
  t.equal((await readBytes(streamOf())).length, 0)
  t.equal(String(await readBytes(streamOf('ab', 'cd'), limit)), 'abcd')
  await t.rejects(readBytes(streamOf('ab', 'cd', 'e'), limit), tooLarge)
})

t.test('a character may be split between chunks', async (t) => {
  const halves = [Uint8Array.of(0xc3), Uint8Array.of(0xa4)]
  t.equal(await readText(streamOf(...halves)), 'ä')
  t.strictSame(await Array.fromAsync(readLines(streamOf(...halves))), ['ä'])
})

t.test(
  'readLines joins chunks, skips blank lines and yields an unterminated last line',
  async (t) => {
    const lines = readLines(streamOf('a\nb', 'c\n\n \n', 'd'))
    t.strictSame(await Array.fromAsync(lines), ['a', 'bc', 'd'])
  },
)

t.test('readLines yields the complete lines before it rejects an overlong line', async (t) => {
  const lines = readLines(streamOf('a\nbcde', 'f'), limit)
  t.equal((await lines.next()).value, 'a')
  await t.rejects(lines.next(), tooLarge)
})
