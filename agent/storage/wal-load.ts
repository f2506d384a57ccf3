// Loads the write-ahead log. This file finds the segments, verifies their sectors and replays the
// records. It distinguishes a torn tail (a last record that a crash left incomplete) from damage.
// It never writes. The writer in wal.ts makes repairs once loading has succeeded.

import { present } from '../../core/base/assert.ts'
import { open } from '../../net/secure/crypto.ts'
import { type DataKeys, findDataKey } from './data-key.ts'
import type { Disk } from './disk.ts'
import {
  parseHead,
  readImage,
  type SegmentHead,
  type SegmentImage,
  sectorBytes,
  sectorsOf,
  segmentBytes,
  segmentSectors,
} from './segment.ts'
import {
  createLogReader,
  damaged,
  decodeRecord,
  type LogState,
  type WalLocation,
  type WalRecord,
} from './wal-record.ts'

/** The information that the log writer keeps about a segment that is in use. */
export interface LiveSegment {
  readonly path: string
  readonly generation: number
  readonly records: number
  /**
   * The highest entry index that the segment has ever held. The segment can be freed once that
   * entry is compacted.
   */
  readonly lastIndex: number
  /** The ID of the data key that encrypts the segment's records. */
  readonly keyId: string
}

/** A range of sectors, such as the sectors of a partly written record that must be zeroed. */
export interface SectorRange {
  readonly from: number
  readonly to: number
}

/** The result of loading a log. */
export interface LoadedLog {
  readonly state: LogState
  /** The segments in use, oldest first. New records are appended to the last one. */
  readonly segments: readonly LiveSegment[]
  /** Segment files that can be reused. */
  readonly spares: readonly string[]
  /** Files left by an interrupted preallocation. */
  readonly leftovers: readonly string[]
  /** The sector of the last segment at which the next record starts. */
  readonly nextSector: number
  /** The sectors of the last segment that hold a torn (partly written) record. */
  readonly torn: SectorRange | undefined
  /**
   * The sectors of the last record, or of the header if there are no records. They may not be
   * durable yet, so they must be rewritten and synced.
   */
  readonly tail: SectorRange
}

/**
 * With `acceptLossAtTail`, a damaged last record is discarded as if a crash had interrupted its
 * write.
 */
export interface LoadOptions {
  readonly disk: Disk
  readonly directory: string
  readonly keys: DataKeys
  readonly acceptLossAtTail?: boolean
}

export const segmentSuffix = '.segment'

interface FoundFile {
  readonly path: string
  readonly image: SegmentImage
}
interface Found extends FoundFile {
  readonly head: SegmentHead
}
/** A segment whose sectors and records have been verified. */
interface OpenedSegment extends Found {
  readonly records: readonly WalRecord[]
  readonly places: readonly WalLocation[]
  readonly nextSector: number
  readonly torn: SectorRange | undefined
  /** The sectors of the last record, or of the header if there are no records. */
  readonly tail: SectorRange
}

/**
 * Loads the log from a directory without modifying any file. Returns undefined if there is no log
 * yet. Throws `damaged-data` with the file and offset, or `not-supported` for a newer format.
 */
export async function loadLog(options: LoadOptions): Promise<LoadedLog | undefined> {
  const { files, leftovers } = await readFiles(options)
  const found = files
    .filter((file) => file.image.generation > 0)
    .map((file): Found => ({ ...file, head: parseHead(file.image, file.path) }))
    .sort((left, right) => right.image.generation - left.image.generation)
  const unused = files.filter((file) => file.image.generation === 0)
  for (const file of unused) checkBlank(file)
  const [newest] = found
  if (newest === undefined) return undefined
  const live = openChain(found, options)
  const free = found.filter((file) => !live.some((segment) => segment.path === file.path))
  return {
    ...replaySegments(live),
    spares: [...unused, ...free].map((file) => file.path),
    leftovers,
  }
}

async function readFiles({
  disk,
  directory,
}: LoadOptions): Promise<{ files: readonly FoundFile[]; leftovers: readonly string[] }> {
  const files: FoundFile[] = []
  const leftovers: string[] = []
  const names = await disk.list(directory)
  for (const name of names.filter((each) => each.endsWith(segmentSuffix))) {
    const path = `${directory}/${name}`
    const file = await disk.open(path, 'read')
    try {
      const bytes = await file.read(0, segmentBytes)
      if (bytes.length === segmentBytes) files.push({ path, image: readImage(bytes) })
      // A segment file is extended to its full length before its first use. A short file of zeros
      // is therefore left over from an interrupted preallocation.
      else if (bytes.every((byte) => byte === 0)) leftovers.push(path)
      else {
        const place = { path, offset: bytes.length }
        throw damaged(place, `the file is truncated here, but should have ${segmentBytes} bytes`)
      }
    } finally {
      await file.close()
    }
  }
  return { files, leftovers }
}

/**
 * Checks a file that has no valid header. Throws unless the file is entirely blank. A blank file
 * was preallocated and never used.
 */
function checkBlank({ path, image }: FoundFile): void {
  for (let sector = 0; sector < segmentSectors; sector++) {
    if (image.state(sector) === 'blank') continue
    const why = sector === 0 ? 'fails its checksum' : 'is blank, but later sectors contain data'
    throw damaged({ path, offset: 0 }, `the segment header ${why}`)
  }
}

/**
 * Opens the segments from the newest back to the oldest that is needed, and returns them oldest
 * first.
 */
function openChain(found: readonly Found[], options: LoadOptions): readonly OpenedSegment[] {
  const live: OpenedSegment[] = []
  let firstGeneration = 0
  for (const file of found) {
    const newer = live[0]
    const { generation } = file.image
    if (newer !== undefined && newer.image.generation <= firstGeneration) break
    if (newer !== undefined && generation !== newer.image.generation - 1) {
      const why = `the preceding segment, generation ${newer.image.generation - 1}, is missing`
      throw damaged({ path: newer.path, offset: 0 }, why)
    }
    const segment = openSegment(file, { ...options, newer })
    live.unshift(segment)
    for (const record of segment.records) {
      firstGeneration = Math.max(firstGeneration, record.firstGeneration ?? 0)
    }
  }
  const oldest = present(live[0], 'a log in use has a segment')
  if (oldest.image.generation > Math.max(1, firstGeneration)) {
    const why = `the segments of generations ${firstGeneration} to ${oldest.image.generation - 1} are missing`
    throw damaged({ path: oldest.path, offset: 0 }, why)
  }
  return live
}

function openSegment(
  file: Found,
  options: LoadOptions & { readonly newer: OpenedSegment | undefined },
): OpenedSegment {
  const { path, image, head } = file
  const { newer } = options
  const records: WalRecord[] = []
  const places: WalLocation[] = []
  let tail: SectorRange = { from: 0, to: 1 }
  let sector = 1
  let torn: SectorRange | undefined
  while (newer === undefined || records.length < newer.head.recordsBefore) {
    const number = records.length + 1
    const span = findRecord(image, { number, sector })
    if ('missingSector' in span) {
      torn = findTornTail(file, { ...span, ...options, number, sector })
      break
    }
    const place = { path, offset: sector * sectorBytes }
    const plain = openRecord(image.sealedAt(sector, span.sizeBytes), {
      keys: options.keys,
      sealedBy: { id: head.keyId, path },
    })
    if (plain === undefined) throw damaged(place, `record ${number} cannot be decrypted`)
    records.push(decodeRecord(plain, place))
    places.push(place)
    tail = { from: sector, to: sector + span.sectors }
    sector = tail.to
  }
  return { ...file, records, places, nextSector: sector, torn, tail }
}

/**
 * Decrypts a record, or returns undefined if no key works. All keys are tried, because a segment
 * written by an older agent can contain records with different keys. After a crash during key
 * rotation, older agents encrypted new records with the new key but appended them to the existing
 * segment.
 */
function openRecord(
  sealed: Uint8Array,
  { keys, sealedBy }: { readonly keys: DataKeys; readonly sealedBy: { id: string; path: string } },
): Uint8Array | undefined {
  const own = findDataKey(keys, sealedBy)
  for (const { key } of [own, ...keys.filter((each) => each !== own)]) {
    const plain = open(key, sealed)
    if (plain !== undefined) return plain
  }
  return undefined
}

type Span =
  | { readonly sizeBytes: number; readonly sectors: number }
  | { readonly missingSector: number }

/**
 * Returns the sector range of the record that starts at `sector`. If the record is incomplete,
 * returns its first missing sector instead.
 */
function findRecord(
  image: SegmentImage,
  { number, sector }: { readonly number: number; readonly sector: number },
): Span {
  const isThere = (at: number): boolean =>
    at < segmentSectors && image.state(at) === 'written' && image.recordAt(at) === number
  if (!isThere(sector)) return { missingSector: sector }
  const sizeBytes = image.lengthAt(sector)
  const sectors = sectorsOf(sizeBytes)
  for (let at = sector + 1; at < sector + sectors; at++) {
    if (!isThere(at)) return { missingSector: at }
  }
  return { sizeBytes, sectors }
}

/**
 * Classifies an incomplete record at `sector`. If a crash interrupted the write, returns the
 * record's sectors. If the log ends cleanly at `sector`, returns undefined. Otherwise throws
 * `damaged-data`.
 */
function findTornTail(
  { path, image }: Found,
  options: {
    readonly number: number
    readonly sector: number
    readonly missingSector: number
    readonly newer: OpenedSegment | undefined
    readonly acceptLossAtTail?: boolean
  },
): SectorRange | undefined {
  const { number, sector, missingSector } = options
  const place = { path, offset: missingSector * sectorBytes }
  if (options.newer !== undefined) {
    const count = options.newer.head.recordsBefore
    throw damaged(place, `record ${number} of ${count} is missing, but a newer segment exists`)
  }
  let end = sector
  for (let at = sector; at < segmentSectors; at++) {
    const state = image.state(at)
    if (state === 'written' && image.recordAt(at) > number) {
      throw damaged(place, `record ${number} is missing, but record ${image.recordAt(at)} exists`)
    }
    if (state === 'written' || state === 'damaged') end = at + 1
  }
  const isDamaged = missingSector < segmentSectors && image.state(missingSector) === 'damaged'
  if (isDamaged && options.acceptLossAtTail !== true) {
    throw damaged(place, `a sector of record ${number}, the last one, fails its checksum`)
  }
  return end > sector ? { from: sector, to: end } : undefined
}

function replaySegments(live: readonly OpenedSegment[]): Omit<LoadedLog, 'spares' | 'leftovers'> {
  const reader = createLogReader()
  const segments: LiveSegment[] = []
  let pieceStart = 0
  for (const { path, image, head, records, places } of live) {
    let lastIndex = 0
    records.forEach((record, index) => {
      reader.apply(record, present(places[index], 'the place of a record'))
      lastIndex = Math.max(lastIndex, reader.lastIndex())
      if (record.piece?.number === 0) pieceStart = segments.length
      if (record.piece?.isLast === true) {
        // The first fragments of the operation may be in earlier segments. Those segments must not
        // be freed before this segment.
        for (let at = pieceStart; at < segments.length; at++) {
          const before = present(segments[at], 'the segment of a piece')
          segments[at] = { ...before, lastIndex: Math.max(before.lastIndex, lastIndex) }
        }
      }
    })
    const { generation } = image
    segments.push({ path, generation, records: records.length, lastIndex, keyId: head.keyId })
  }
  const { nextSector, torn, tail, path } = present(live[live.length - 1], 'the last segment')
  const place = { path, offset: nextSector * sectorBytes }
  return { state: reader.finish(place), segments, nextSector, torn, tail }
}
