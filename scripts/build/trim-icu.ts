// Removes the ICU data that Skep does not use from an executable. icu-use.ts says what stays.
//
// ICU's data is one array in a read-only segment (ucmndata.h). Offsets are relative to `count`:
//
//   header | count | count * (name offset, item offset) | names | items, in the order of the rows
//
// The blocks of the file that hold a kept item are moved together, and the rest of the array is cut
// out. Whole blocks are moved because an upgrade then finds them in any executable with the same Node.

import { blockBytes } from '../../agent/upgrade/files/blocks.ts'
import { cutOut } from './elf.ts'
import { keptItems } from './icu-use.ts'

/** The header from its third byte: little-endian, ASCII, and version 1 of the format "CmnD". */
const signature = Buffer.from('\xda\x27\x14\0\0\0\0\0\x02\0CmnD\x01\0\0\0', 'latin1')
const rowBytes = 8

/** All numbers are offsets in the file. */
interface Item {
  readonly name: string
  readonly nameAt: number
  readonly from: number
  readonly to: number
}

/** Returns the shorter executable, and overwrites `elf`. Throws if the layout is not the expected one. */
export function trimIcu(elf: Buffer): Buffer {
  const countAt = findTable(elf)
  const rowAt = (index: number): number => countAt + 4 + index * rowBytes
  const items = readItems(elf, countAt)
  const kept = items.filter(({ name }) => keptItems.includes(name))
  const missing = keptItems.filter((name) => !kept.some((item) => item.name === name))
  if (missing.length > 0) throw unknownLayout(`it lacks ${missing.join(', ')}`)
  const table = { from: countAt, to: items[0]?.from ?? 0 }
  const blocks = [...new Set([table, ...kept].flatMap(blocksOf))]
  const placeOf = (index: number): number => (blockOf(countAt) + index) * blockBytes
  for (const [index, block] of blocks.entries())
    elf.copyWithin(placeOf(index), block * blockBytes, (block + 1) * blockBytes)
  elf.fill(0, rowAt(0), rowAt(items.length + 1)).writeUInt32LE(kept.length, countAt)
  for (const [index, { nameAt, from }] of kept.entries()) {
    const movedAt = placeOf(blocks.indexOf(blockOf(from))) + (from % blockBytes)
    elf.writeUInt32LE(nameAt - countAt, rowAt(index))
    elf.writeUInt32LE(movedAt - countAt, rowAt(index) + 4)
  }
  const unused = { from: placeOf(blocks.length), to: blockOf(items.at(-1)?.to ?? 0) * blockBytes }
  return cutOut(elf, unused, { from: rowAt(kept.length), to: rowAt(items.length) })
}

function findTable(elf: Buffer): number {
  const at = elf.indexOf(signature)
  if (at < 0) throw unknownLayout('its header is missing')
  if (elf.includes(signature, at + 1)) throw unknownLayout('its header occurs twice')
  return at - 2 + elf.readUInt16LE(at - 2)
}

/** Returns all items but the last, whose end is not recorded. */
function readItems(elf: Buffer, countAt: number): readonly Item[] {
  const count = elf.readUInt32LE(countAt)
  if (countAt + 4 + count * rowBytes > elf.length) throw unknownLayout(`it claims ${count} items`)
  const field = (index: number): number => countAt + elf.readUInt32LE(countAt + 4 + 4 * index)
  return Array.from({ length: count - 1 }, (_, row) => {
    const [nameAt, from, to] = [field(2 * row), field(2 * row + 1), field(2 * row + 3)]
    const path = elf.toString('latin1', nameAt, elf.indexOf(0, nameAt))
    const [, name] = /^icudt\d+l\/([\w./-]+)$/.exec(path) ?? []
    const hasMagic = elf[from + 2] === signature[0] && elf[from + 3] === signature[1]
    if (name === undefined || !hasMagic || nameAt >= field(1) || to <= from)
      throw unknownLayout(`item ${row} is invalid`)
    return { name, nameAt, from, to }
  })
}

function blockOf(offset: number): number {
  return Math.floor(offset / blockBytes)
}

function blocksOf({ from, to }: Pick<Item, 'from' | 'to'>): readonly number[] {
  return Array.from({ length: blockOf(to - 1) - blockOf(from) + 1 }, (_, at) => blockOf(from) + at)
}

function unknownLayout(problem: string): Error {
  return new Error(
    `build: cannot trim the ICU data of this Node, because ${problem}; see net/native/README.md`,
  )
}
