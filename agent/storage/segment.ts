// The format of a write-ahead log segment, which is a 4 MiB file divided into 512-byte sectors.
//
// After a power failure, each sector is assumed to hold either its old or its new contents. A
// partly written sector is reported as damage. Each sector has a checksum and a generation number.
// The generation number identifies old contents, so that wal.ts can distinguish an interrupted last
// write (a torn tail) from damage.
//
//   sector  +-----------+----------------+------------+--------------+
//           | CRC32C, 4 | generation, 4  | record, 4  | body, 500    |   all little-endian
//           +-----------+----------------+------------+--------------+
//           the CRC covers the sector's number in the file and the rest of the sector
//
//   file    sector 0: header (record 0): length, then MessagePack of SegmentHead
//           sectors 1..: records 1, 2, 3 ..., each starting at a sector boundary:
//           +-----------+------------------------------------------+--------------+
//           | length, 4 | encrypted bytes, across sector bodies    | zero padding |
//           +-----------+------------------------------------------+--------------+
//
// A file is reused when its records are no longer needed. It is overwritten with a higher
// generation, without being zeroed or renamed. The generations in use are consecutive.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { decode, encode } from '../../net/wire/codec.ts'
import { crc32c } from './crc32c.ts'

export const sectorBytes = 512
const sectorHeadBytes = 12
const sectorBodyBytes = sectorBytes - sectorHeadBytes
/**
 * Segments are small to suit flash storage. The whole log of a cluster with few changes fits in
 * four segments.
 */
export const segmentBytes = 4 * 1024 * 1024
export const segmentSectors = segmentBytes / sectorBytes
const lengthBytes = 4
/**
 * The maximum size of a record. A record of this size fills a whole segment except for the header.
 */
export const recordBytesMax = (segmentSectors - 1) * sectorBodyBytes - lengthBytes
const headFormat = 1
const generationMax = 2 ** 32 - 1

/** The segment header, stored in sector 0. */
export interface SegmentHead {
  readonly format: number
  /**
   * The number of records in the previous segment. That segment was complete when this segment was
   * started.
   */
  readonly recordsBefore: number
  /** The ID of the data key that encrypts all records in the segment. */
  readonly keyId: string
}

/**
 * The state of a sector:
 *
 *   blank    all zeros, from preallocation or from erasing a torn record
 *   written  written by the file's current generation
 *   stale    written by an earlier generation
 *   damaged  anything else, which no correct write can produce
 */
export type SectorState = 'blank' | 'written' | 'stale' | 'damaged'

/** Returns the number of sectors that a record with `sizeBytes` encrypted bytes occupies. */
export function sectorsOf(sizeBytes: number): number {
  return Math.ceil((lengthBytes + sizeBytes) / sectorBodyBytes)
}

/** Formats a record as sectors to be written at `firstSector`. Record 0 is the header. */
export function formatRecord(options: {
  readonly generation: number
  readonly record: number
  readonly firstSector: number
  readonly sealed: Uint8Array
}): Uint8Array {
  const { generation, record, firstSector, sealed } = options
  assert(sealed.length <= recordBytesMax, 'a record fits in a segment')
  const count = sectorsOf(sealed.length)
  const bytes = new Uint8Array(count * sectorBytes)
  const view = new DataView(bytes.buffer)
  let taken = 0
  for (let index = 0; index < count; index++) {
    const start = index * sectorBytes
    let at = start + sectorHeadBytes
    if (index === 0) {
      view.setUint32(at, sealed.length, true)
      at += lengthBytes
    }
    const part = sealed.subarray(taken, taken + start + sectorBytes - at)
    bytes.set(part, at)
    taken += part.length
    stamp(view, start, { generation, record, sector: firstSector + index })
  }
  return bytes
}

function stamp(
  view: DataView,
  start: number,
  options: { readonly generation: number; readonly record: number; readonly sector: number },
): void {
  view.setUint32(start + 4, options.generation, true)
  view.setUint32(start + 8, options.record, true)
  view.setUint32(start, sumOf(view, start, options.sector), true)
}

const sectorNumber = new Uint8Array(4)
const sectorNumberView = new DataView(sectorNumber.buffer)

function sumOf(view: DataView, start: number, sector: number): number {
  sectorNumberView.setUint32(0, sector, true)
  const bytes = new Uint8Array(view.buffer, view.byteOffset + start, sectorBytes)
  return crc32c(bytes, { from: 4, before: crc32c(sectorNumber) })
}

/** The contents of a segment file in memory, for reading. */
export interface SegmentImage {
  /**
   * The generation number in the header sector, which increases each time the file is reused. It is
   * 0 if the file was never used.
   */
  readonly generation: number
  readonly state: (sector: number) => SectorState
  /**
   * Returns the number of the record that a sector belongs to. The sector must be in the state
   * `written`.
   */
  readonly recordAt: (sector: number) => number
  /** Returns the declared length of the record that starts at a written sector. */
  readonly lengthAt: (sector: number) => number
  /** Returns the encrypted bytes of the record that starts at a sector. */
  readonly sealedAt: (sector: number, sizeBytes: number) => Uint8Array
}

/**
 * Wraps the bytes of a whole segment. This function does not throw if the segment is damaged. The
 * sector states report the damage instead.
 */
export function readImage(bytes: Uint8Array): SegmentImage {
  assert(bytes.length === segmentBytes, 'a segment image is a whole segment')
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const isSound = (sector: number): boolean => {
    const start = sector * sectorBytes
    return view.getUint32(start, true) === sumOf(view, start, sector)
  }
  const isBlank = (sector: number): boolean => {
    const start = sector * sectorBytes
    for (let at = start; at < start + sectorBytes; at += 4) {
      if (view.getUint32(at, true) !== 0) return false
    }
    return true
  }
  const generation = isSound(0) ? view.getUint32(4, true) : 0
  const state = (sector: number): SectorState => {
    if (isBlank(sector)) return 'blank'
    if (!isSound(sector)) return 'damaged'
    const written = view.getUint32(sector * sectorBytes + 4, true)
    if (written === generation) return 'written'
    return written < generation && written > 0 ? 'stale' : 'damaged'
  }
  return {
    generation,
    state,
    recordAt: (sector) => view.getUint32(sector * sectorBytes + 8, true),
    lengthAt: (sector) => view.getUint32(sector * sectorBytes + sectorHeadBytes, true),
    sealedAt: (sector, sizeBytes) => {
      const sealed = new Uint8Array(sizeBytes)
      let filled = 0
      let at = sector * sectorBytes + sectorHeadBytes + lengthBytes
      while (filled < sizeBytes) {
        const room = sectorBytes - (at % sectorBytes)
        const part = bytes.subarray(at, at + Math.min(room, sizeBytes - filled))
        sealed.set(part, filled)
        filled += part.length
        at += room + sectorHeadBytes
      }
      return sealed
    },
  }
}

/** Formats the header sector of a segment with the given generation number. */
export function formatHead(generation: number, head: Omit<SegmentHead, 'format'>): Uint8Array {
  assert(generation >= 1 && generation <= generationMax, 'a generation is 1 to 2^32 - 1')
  const full: SegmentHead = { format: headFormat, ...head }
  return formatRecord({ generation, record: 0, firstSector: 0, sealed: encode(full) })
}

/**
 * Parses the header of a used segment. Throws `damaged-data`, or `not-supported` for a newer
 * format.
 */
export function parseHead(image: SegmentImage, path: string): SegmentHead {
  const length = image.lengthAt(0)
  const fail = (why: string): CodedError =>
    new CodedError('damaged-data', `${path}: offset 0: the segment header ${why}`, {
      detail: { path, offset: 0 },
    })
  if (image.recordAt(0) !== 0) throw fail('contains record data')
  if (length > sectorBodyBytes - lengthBytes) throw fail(`has ${length} bytes`)
  const head = decode(image.sealedAt(0, length))
  if (typeof head !== 'object' || head === null) throw fail('is not an object')
  const { format, recordsBefore, keyId } = head as Record<string, unknown>
  if (typeof format === 'number' && format > headFormat) {
    throw new CodedError(
      'not-supported',
      `${path}: the log has format ${format}, but this agent supports formats up to ${headFormat}; ` +
        'run the newer agent version that wrote this file',
    )
  }
  if (format !== headFormat || typeof recordsBefore !== 'number' || typeof keyId !== 'string') {
    throw fail('lacks a field')
  }
  return { format, recordsBefore, keyId }
}
