// Reads the maps of sparse files in tar archives. An archive stores only the data segments between
// a file's holes. GNU tar has used four formats for the map of these segments, and all are still in
// use:
//
//   old GNU   type S   four segments in the header, and more in the following blocks
//   pax 0.0   records  GNU.sparse.offset and .numbytes, one pair per segment
//   pax 0.1   record   GNU.sparse.map = "offset,size,offset,size"
//   pax 1.0   content  lines of digits in the first blocks: count, offset, size, offset, size, ...

import { CodedError } from '../../../../core/base/error.ts'

/** The stored data segments of a sparse file, in order. The gaps between them are read as zeros. */
export interface SparseMap {
  /** The size of the file, including its holes. */
  readonly size: number
  readonly parts: readonly SparsePart[]
}

export interface SparsePart {
  readonly offset: number
  readonly size: number
}

/** Reads the map of a sparse file's data segments if that map continues in separate tar blocks. */
export interface SparseReader {
  /**
   * Whether the tar blocks that hold the sparse map are included in the size of the archive member.
   */
  readonly isContent: boolean
  /** Consumes the next tar block, and returns the sparse file's map once it is complete. */
  readonly take: (block: Buffer) => SparseMap | undefined
}

/** The maximum number of data segments in one file. Real files have a few thousand segments. */
const partsMax = 1_000_000
/** The number of decimal digits in the largest 64-bit number. */
const digitsMax = 20

/**
 * Returns the sparse file map in an old GNU tar header (type S). If the map continues in further
 * blocks, returns a reader for those blocks instead.
 */
export function readOldMap(
  header: Buffer,
  readNumber: (block: Buffer, at: number, length: number) => number,
): SparseMap | SparseReader {
  const size = readNumber(header, 483, 12)
  const parts: SparsePart[] = []
  const takeParts = (block: Buffer, at: number, count: number): boolean => {
    for (let index = 0; index < count; index++) {
      const place = at + index * 24
      // An empty field marks the end of the list of data segments.
      if (block[place] === 0 && block[place + 12] === 0) break
      const part = { offset: readNumber(block, place, 12), size: readNumber(block, place + 12, 12) }
      parts.push(part)
    }
    return block[at + count * 24] !== 0
  }
  if (!takeParts(header, 386, 4)) return checkedMap({ size, parts })
  const take = (block: Buffer): SparseMap | undefined => {
    if (parts.length > partsMax) throw badMap('it has too many segments')
    return takeParts(block, 0, 21) ? undefined : checkedMap({ size, parts })
  }
  return { isContent: false, take }
}

/**
 * Returns the sparse file map from the pax records of an archive member. If the map is stored in
 * the member's content, returns a reader for the map instead. Returns undefined if the member is
 * not sparse. `pairs` contains the offsets and sizes from the records of sparse format 0.0.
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
      throw badMap(`it has a number with more than ${digitsMax} digits`)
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

/**
 * Verifies that the segments are in order, do not overlap and lie within the file, so that writers
 * can rely on the map.
 */
function checkedMap(map: SparseMap): SparseMap {
  let end = 0
  for (const { offset, size } of map.parts) {
    if (!(offset >= end && size >= 0)) throw badMap('its segments are not in order')
    end = offset + size
  }
  if (Number.isSafeInteger(map.size) && end <= map.size) return map
  throw badMap(`its segments end at offset ${end}, but the file size is ${map.size}`)
}

/** Returns the total size of the stored segments. */
export function storedBytes({ parts }: SparseMap): number {
  return parts.reduce((sum, { size }) => sum + size, 0)
}

/** Maps the stored bytes of a sparse member to their positions in the file. */
export class SparseCursor {
  readonly #parts: readonly SparsePart[]
  #at = 0
  #done = 0

  constructor({ parts }: SparseMap) {
    this.#parts = parts
  }

  /**
   * Returns the file offset of the next byte and the number of bytes left in the current segment.
   */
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
  const text = `the archive cannot be read: the map of a sparse file is invalid: ${why}`
  return new CodedError('invalid-argument', text)
}
