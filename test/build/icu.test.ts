// Tests the removal of unused ICU data. arm64.test.ts repeats the comparison for arm64.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { blockBytes, blockCount, hashOf } from '../../agent/upgrade/files/blocks.ts'
import { Image, segmentTypes } from '../../scripts/build/elf.ts'
import { checkIcuUse } from '../../scripts/build/icu-use.ts'
import { strippedNode } from '../../scripts/build/node-binary.ts'
import { trimIcu } from '../../scripts/build/trim-icu.ts'
import { compareIcu } from './icu-comparison.ts'

const node = readFileSync(await strippedNode(process.arch))

t.test('the trimmed data gives the results of an unmodified Node', (t) =>
  compareIcu(t, process.arch),
)

t.test('an upgrade finds all blocks but those with tables in an untrimmed file', async (t) => {
  const hashesOf = (file: Buffer): readonly string[] =>
    Array.from({ length: blockCount(file.length) }, (_, at) =>
      hashOf(file.subarray(at * blockBytes, (at + 1) * blockBytes)).toString('hex'),
    )
  const known = new Set(hashesOf(node))
  const { length } = hashesOf(trimIcu(Buffer.from(node))).filter((hash) => !known.has(hash))
  t.ok(length <= 5, `${length} blocks are new`)
})

t.test('an unknown layout fails the build', async (t) => {
  const formatAt = node.indexOf('CmnD\x01\0\0\0')
  const countAt = formatAt - 12 + node.readUInt16LE(formatAt - 12)
  const segment = new Image(node).segments.findLast(
    ({ type, offset }) => type === segmentTypes.load && offset < countAt,
  )
  for (const [at, byte, problem] of [
    [formatAt + 4, 2, /its header is missing/],
    [countAt + 3, 0x7f, /it claims \d+ items/],
    [countAt + 8, 1, /item 0 is invalid/],
    [node.indexOf('zoneinfo64.res', countAt), 0x78, /it lacks zoneinfo64.res/],
    [segment.headerAt + 4, 6, /its segments have an unknown layout/],
  ] as const) {
    t.throws(() => trimIcu(Buffer.from(node).fill(byte, at, at + 1)), problem)
  }
})

t.test('code that may need removed data fails the build', async (t) => {
  for (const code of [
    'new Intl.DateTimeFormat("de")',
    'new Intl.DisplayNames("en")',
    'new Intl.Segmenter("en",{granularity:"word"})',
    'const{ListFormat}=Intl',
    'n.toLocaleString()',
    'n.toLocaleString("en",{style:"unit"})',
    'a.localeCompare(b)||c.localeCompare(d,"en")',
    'new TextDecoder("shift_jis")',
    'new TextDecoder(charset)',
  ]) {
    t.throws(() => checkIcuUse('main.cjs', code), /main.cjs may need ICU data/, code)
  }
  t.doesNotThrow(() => checkIcuUse('', 'a.localeCompare(f(b,c),"en");new TextDecoder("utf-16be")'))
})
