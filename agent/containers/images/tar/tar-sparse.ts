// Sparse members of tar archives: files with holes, of which only the pieces between them are stored. GNU tar
// has written the map of the pieces in four ways, and all are in use:
//
//   old GNU   type S   four pieces in the header, more in blocks behind it
//   pax 0.0   records  GNU.sparse.offset and .numbytes, one pair a piece
//   pax 0.1   record   GNU.sparse.map = "offset,size,offset,size"
//   pax 1.0   content  lines of digits in its first blocks: count, offset, size, offset, size, ...

import { CodedError } from '../../../../core/base/error.ts'

/** A file's pieces, in the order of the file; what lies between them is zeros. */
export interface SparseMap {
  /** Of the file with its holes. */
  readonly size: number
  readonly parts: readonly SparsePart[]
}

export interface SparsePart {
  readonly offset: number
  readonly size: number
}

/** Reads a map that goes on in blocks of its own. */
export interface SparseReader {
  /** True where those blocks count as content of the member. */
  readonly isContent: boolean
  /** Takes the next block; returns the map when it is whole. */
  readonly take: (block: Buffer) => SparseMap | undefined
}

/** Real files have some thousands. */
const partsMax = 1_000_000
/** As many as 64 bits have. */
const digitsMax = 20

/** The map in a header of type S, or what reads the rest of it. */
export function readOldMap(
  header: Buffer,
  readNumber: (block: Buffer, at: number, length: number) => number,
): SparseMap | SparseReader {
  const size = readNumber(header, 483, 12)
  const parts: SparsePart[] = []
  const takeParts = (block: Buffer, at: number, count: number): boolean => {
    for (let index = 0; index < count; index++) {
      const place = at + index * 24
      // The list ends with an empty field.
      if (block[place] === 0 && block[place + 12] === 0) break
      const part = { offset: readNumber(block, place, 12), size: readNumber(block, place + 12, 12) }
      parts.push(part)
    }
    return block[at + count * 24] !== 0
  }
  if (!takeParts(header, 386, 4)) return checkedMap({ size, parts })
  const take = (block: Buffer): SparseMap | undefined => {
    if (parts.length > partsMax) throw badMap('it has too many pieces')
    return takeParts(block, 0, 21) ? undefined : checkedMap({ size, parts })
  }
  return { isContent: false, take }
}

/**
 * The map in pax records, or what reads it from the content; undefined for a member without one. `pairs`: what the
 * records of version 0.0 have said.
 */
export function readPaxMap(
  text: (key: string) => string | undefined,
  pairs: readonly string[],
): SparseMap | SparseReader | undefined {
  const size = Number(text('GNU.sparse.realsize') ?? text('GNU.sparse.size') ?? Number.NaN)
  const map = text('GNU.sparse.map')?.split(',') ?? pairs
  if (text('GNU.sparse.major') === '1') return contentReader(size)
  if (Number.isNaN(size) && map.length === 0) return undefined
  return checkedMap({ size, parts: partsOf(map.filter((word) => word !== '')) })
}

function contentReader(size: number): SparseReader {
  let rest = ''
  const numbers: string[] = []
  const take = (block: Buffer): SparseMap | undefined => {
    const lines = (rest + block.toString('latin1')).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) numbers.push(line)
    const count = Number(numbers[0] ?? Number.NaN)
    const isFine = numbers.length > 0 && Number.isSafeInteger(count) && count <= partsMax
    if (!isFine) throw badMap(`it has ${JSON.stringify(numbers[0] ?? rest.slice(0, 20))} pieces`)
    if (numbers.length < 1 + 2 * count) {
      if ([...lines, rest].every(({ length }) => length <= digitsMax)) return undefined
      throw badMap(`it has a number of over ${digitsMax} digits`)
    }
    return checkedMap({ size, parts: partsOf(numbers.slice(1, 1 + 2 * count)) })
  }
  return { isContent: true, take }
}

function partsOf(words: readonly string[]): readonly SparsePart[] {
  const numbers = words.map((word) => (/^\d+$/.test(word) ? Number(word) : Number.NaN))
  return Array.from({ length: Math.ceil(numbers.length / 2) }, (_, at) => ({
    offset: numbers[2 * at] ?? Number.NaN,
    size: numbers[2 * at + 1] ?? Number.NaN,
  }))
}

/** In order, apart, and inside the file: whoever writes them need not look again. */
function checkedMap(map: SparseMap): SparseMap {
  let end = 0
  for (const { offset, size } of map.parts) {
    if (!(offset >= end && size >= 0)) throw badMap('its pieces are not in order')
    end = offset + size
  }
  if (Number.isSafeInteger(map.size) && end <= map.size) return map
  throw badMap(`its pieces end at ${end}, the file at ${map.size}`)
}

/** The pieces of a map as they lie behind each other from `offset` on. */
export function storedBytes({ parts }: SparseMap): number {
  return parts.reduce((sum, { size }) => sum + size, 0)
}

/** Where a member's content goes on: each piece of it with its place in the file. */
export class SparseCursor {
  readonly #parts: readonly SparsePart[]
  #at = 0
  #done = 0

  constructor({ parts }: SparseMap) {
    this.#parts = parts
  }

  /** Where the next byte belongs, and how many may follow it there. */
  next(): SparsePart {
    let part = this.#parts[this.#at]
    while (part !== undefined && this.#done === part.size) {
      this.#done = 0
      part = this.#parts[++this.#at]
    }
    if (part === undefined) throw new Error('more content than a sparse member has')
    return { offset: part.offset + this.#done, size: part.size - this.#done }
  }

  pass(count: number): void {
    this.#done += count
  }
}

function badMap(why: string): CodedError {
  const text = `the archive cannot be read: the map of a sparse file is wrong: ${why}`
  return new CodedError('invalid-argument', text)
}
