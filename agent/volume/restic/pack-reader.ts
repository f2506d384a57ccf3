// Reads blobs in batches, so that neighbouring blobs need only one request.

import { reasonOf } from '../../../core/base/error.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { decompressInto } from '../../../net/native/zstd.ts'
import { type BlobIndex, type BlobPosition, ignoreDamage } from './blob-index.ts'
import type { FileCache } from './file-cache.ts'
import { cipherBytes, decrypt, idOf, type Key } from './keys.ts'
import { fetchBlob, openBlobFile } from './large-blobs.ts'
import type { Lock } from './lock.ts'
import { batchBytes, heldBlobBytesMax, releaseBuffer, takeBuffer } from './pack-buffers.ts'
import { damaged, fileName } from './repository.ts'

const batchBlobs = 4096
/** A request ends with the blob that reaches this size. */
const rangeBytes = 2 * 1024 * 1024
/** Reading a gap of this size is cheaper than sending another request. */
const gapBytesMax = 256 * 1024
const parallelReads = 4

export interface ReadBlob {
  readonly row: number
  /** The contents, which have been checked. A part is valid until the next part or blob is read. */
  readonly parts: Iterable<Buffer>
}

/** The blobs to read, and the place in the buffer of each that has been fetched. */
interface Batch {
  readonly rows: number[]
  readonly starts: Map<number, number>
  sizeBytes: number
}

/** Adjacent blobs of one pack. */
interface Range {
  readonly packId: string
  readonly offset: number
  readonly rows: number[]
  end: number
}

/**
 * Yields the blobs in the given order. Trees may come from `cache`. Marks a damaged pack, and throws
 * `damaged-data`.
 */
export async function* readBlobs(
  lock: Lock,
  index: BlobIndex,
  rows: Iterable<number>,
  cache?: FileCache,
): AsyncGenerator<ReadBlob, void> {
  const buffer = takeBuffer()
  try {
    for (const batch of batchesOf(index, rows)) {
      await fetchBatch(lock, index, batch, buffer, cache)
      const room = buffer.subarray(batch.sizeBytes)
      for (const row of batch.rows) {
        await lock.renew()
        const [blob, id, start] = [index.positionOf(row), index.idOf(row), batch.starts.get(row)]
        const file = isLarge(blob) ? openBlobFile() : undefined
        try {
          if (!file && start === undefined)
            throw await noteDamage(lock, index, blob, 'cannot be read')
          const parts = file
            ? await fetchBlob(lock, file, { ...blob, id })
            : decode(lock.repository.key, id, blob, buffer.subarray(start), room)
          if (!parts) throw await noteDamage(lock, index, blob, 'does not match its checksum')
          yield { row, parts }
        } finally {
          file?.close()
        }
      }
    }
  } finally {
    releaseBuffer(buffer)
  }
}

export function isLarge({ plainBytes, sizeBytes }: BlobPosition): boolean {
  return Math.max(plainBytes, sizeBytes) > heldBlobBytesMax
}

function* batchesOf(index: BlobIndex, rows: Iterable<number>): Generator<Batch> {
  let batch: Batch = { rows: [], starts: new Map(), sizeBytes: 0 }
  for (const row of rows) {
    const blob = index.positionOf(row)
    if (!isLarge(blob)) batch.sizeBytes += blob.sizeBytes
    if (batch.rows.push(row) < batchBlobs && batch.sizeBytes < batchBytes) continue
    yield batch
    batch = { rows: [], starts: new Map(), sizeBytes: 0 }
  }
  yield batch
}

/** Copies the blobs into the buffer, except for those that are large or cannot be read. */
async function fetchBatch(
  lock: Lock,
  index: BlobIndex,
  batch: Batch,
  buffer: Buffer,
  cache: FileCache | undefined,
): Promise<void> {
  const { store } = lock.repository
  const ranges = rangesOf(index, batch.rows).values()
  let filled = 0
  const readRanges = async (): Promise<void> => {
    for (const { packId, offset, end, rows } of ranges) {
      const range = { offset, sizeBytes: end - offset }
      const trees =
        index.positionOf(rows[0] ?? 0).type === 'tree' && index.packs.findIntactFile(packId)
      const reading =
        cache && trees ? cache.readTrees(trees, range) : store.read(fileName('data', packId), range)
      const bytes = await reading.catch(ignoreDamage)
      if (bytes === undefined) continue
      for (const row of rows) {
        const blob = index.positionOf(row)
        const sealed = bytes.subarray(blob.offset - offset, blob.offset - offset + blob.sizeBytes)
        if (sealed.length < blob.sizeBytes) continue
        buffer.set(sealed, filled)
        batch.starts.set(row, filled)
        filled += sealed.length
      }
      noteBuffer(bytes.length)
    }
  }
  // No request may still fill the buffer after a failure has released it.
  const readers = Array.from({ length: parallelReads }, readRanges)
  await Promise.allSettled(readers)
  await Promise.all(readers)
}

function rangesOf(index: BlobIndex, rows: readonly number[]): Range[] {
  const blobs = [...new Set(rows)]
    .map((row) => ({ row, blob: index.positionOf(row) }))
    .filter(({ blob }) => !isLarge(blob))
  const ranges: Range[] = []
  const latest = new Map<string, Range>()
  for (const { row, blob } of blobs.sort((a, b) => a.blob.offset - b.blob.offset)) {
    const { packId, offset, sizeBytes } = blob
    let range = latest.get(packId)
    if (!range || offset - range.end > gapBytesMax || offset - range.offset >= rangeBytes) {
      range = { packId, offset, end: offset, rows: [] }
      latest.set(packId, range)
      ranges.push(range)
    }
    range.rows.push(row)
    range.end = Math.max(range.end, offset + sizeBytes)
  }
  return ranges
}

/** Opens the blob at the start of `bytes`, and returns undefined if it is damaged. */
function decode(
  key: Key,
  id: string,
  { sizeBytes, plainBytes, isCompressed }: BlobPosition,
  bytes: Buffer,
  room: Buffer,
): [Buffer] | undefined {
  noteBuffer(sizeBytes + cipherBytes)
  const opened = decrypt(key, bytes.subarray(0, sizeBytes))
  try {
    const plain =
      opened && isCompressed ? decompressInto(room.subarray(0, plainBytes), opened) : opened
    return plain?.length === plainBytes && idOf(plain) === id ? [plain] : undefined
  } catch (error) {
    return ignoreDamage(error)
  }
}

/** Marks the blob's pack as damaged, and returns the error. */
async function noteDamage(
  lock: Lock,
  index: BlobIndex,
  { packId }: BlobPosition,
  problem: string,
): Promise<Error> {
  const { store, warn } = lock.repository
  if (!index.packs.find(packId)?.isDamaged) {
    index.packs.mark(packId, 'isDamaged')
    await store.write(fileName('damaged', packId), new Uint8Array(0)).catch((error: unknown) => {
      warn?.(
        `New backups may reuse a damaged pack, because it cannot be marked: ${reasonOf(error)}.`,
      )
    })
  }
  return damaged(`a blob in pack ${packId} ${problem}`)
}
