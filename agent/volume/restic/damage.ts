// Keeps a new backup from inheriting damage. Empty files, which restic ignores, record what is known:
//
//   damaged/ID   A job could not read a blob of this pack. Backups store the pack's blobs again.
//   checked/ID   A backup has since read all other packs, because damage rarely affects only one.
//
// Storing a blob again also repairs the earlier snapshots that use it. Pruning then removes the pack.
// If the fault was the server's or the link's, the pack is readable again later, and loses its marks.
// A store that forbids deletions keeps the files, so a mark that is not empty counts as removed.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { BlobIndex } from './blob-index.ts'
import type { Lock } from './lock.ts'
import { readHeader } from './pack-header.ts'
import type { Pack } from './pack-table.ts'
import { Packs } from './packs.ts'
import { fileName, listMarks, repairAdvice } from './repository.ts'

/** Every backup downloads a sample, so the sample must be affordable on a metered link. */
const sampleBytes = 2 * 1024 * 1024
const samplePacksMax = 8
const batchRowsMax = 8192

/** Looks for damage, and indexes the packs of interrupted backups. Call this before adding blobs. */
export async function prepareForBackup(packs: Packs): Promise<void> {
  const { index, lock } = packs
  const { store } = lock.repository
  // A bucket refuses to read the objects that a lifecycle rule has archived.
  const check = (rows: IteratorObject<number>): Promise<unknown> =>
    checkBlobs(
      packs,
      rows.filter((row) => !index.isDamaged(row)),
    ).catch((error: unknown) => {
      if (!hasCode(error, 'permission-denied')) throw error
    })
  await clearMarks(packs, Infinity)
  await check(sampleRows(packs).values())
  const unchecked = (): IteratorObject<Pack> =>
    index.packs.select('damaged').filter(({ isChecked }) => !isChecked)
  if (!unchecked().next().done) {
    for (const { id } of await listMarks(store, 'checked')) index.packs.mark(id, 'isChecked')
    if (!unchecked().next().done) await check(index.rows())
    for (const { id } of unchecked()) await store.write(fileName('checked', id), new Uint8Array(0))
  }
  for (const pack of index.packs.unindexed()) await packs.list(pack)
  reportDamage(packs)
}

/** Call this after a backup has been read. A restore must not wait for a check of all packs. */
export async function finishReading(packs: Packs): Promise<void> {
  await clearMarks(packs, samplePacksMax)
  reportDamage(packs)
}

/**
 * Removes the marks of the packs that are intact. The first failure ends the search, because real damage
 * would otherwise make every job download all damaged packs.
 */
async function clearMarks(packs: Packs, countMax: number): Promise<void> {
  const { index, lock } = packs
  const { store } = lock.repository
  // Only the mark of its pack makes the next job distrust an index file with a false entry.
  if (index.damagedFiles.length > 0) return
  const marked = index.packs.select('damaged').filter(({ storedBytes }) => storedBytes > 0)
  try {
    for (const { id, storedBytes } of marked.take(countMax)) {
      if (!(await isPackIntact(lock, id, storedBytes))) return
      index.packs.unmark(id)
      for (const name of [fileName('checked', id), fileName('damaged', id)]) {
        await store.remove(name).catch((error: unknown) => {
          if (!hasCode(error, 'permission-denied')) throw error
          return store.write(name, new Uint8Array(1))
        })
      }
    }
  } catch (error) {
    // A mark that stays is harmless, so an archived pack or a read-only key fails no job.
    if (!(error instanceof CodedError)) throw error
  }
}

/**
 * Checks every blob that the pack's header lists, because backups will rely on all of them. The checksum of
 * the file would not reveal a blob that faulty memory had changed before the pack was stored.
 */
async function isPackIntact(lock: Lock, id: string, storedBytes: number): Promise<boolean> {
  const blobs = await readHeader(lock.repository, id, storedBytes)
  // The repository's index prefers the copies of these blobs in other packs.
  const index = new BlobIndex()
  try {
    const number = index.packs.add(id, storedBytes)
    index.packs.mark(id, 'isDamaged')
    return await new Packs(lock, index).check(blobs.map((blob) => index.put(blob, number)))
  } finally {
    index.close()
  }
}

/** Warns if the repository has damaged files. All jobs use one text, so that it is shown only once. */
function reportDamage({ index, lock }: Packs): void {
  const [pack] = index.packs.select('damaged')
  const first = pack === undefined ? index.damagedFiles[0] : fileName('data', pack.id)
  if (first === undefined) return
  const count = index.packs.select('damaged').reduce((sum) => sum + 1, index.damagedFiles.length)
  const subject = count === 1 ? `file ${first} is` : `files ${first} and ${count - 1} more are`
  lock.repository.warn?.(
    `The repository's ${subject} damaged or missing. This backup is not affected, but other backups may be; ${repairAdvice}.`,
  )
}

/** Reads the blobs, and marks every damaged pack among them. Returns the ID of one such pack. */
export async function checkBlobs(
  packs: Packs,
  rows: Iterable<number>,
): Promise<string | undefined> {
  let damagedId: string | undefined
  for (const batch of batchesOf(rows)) {
    for (const [id, group] of Map.groupBy(batch, (row) => packs.index.positionOf(row).packId)) {
      if (!(await packs.check(group))) damagedId = id
    }
  }
  return damagedId
}

function* batchesOf(rows: Iterable<number>): Generator<number[], void> {
  const batch: number[] = []
  for (const row of rows) if (batch.push(row) === batchRowsMax) yield batch.splice(0)
  if (batch.length > 0) yield batch
}

/** Returns consecutive rows from a random start, which need few requests. */
function sampleRows({ index, lock }: Packs): number[] {
  const start = Buffer.from(lock.repository.clock.randomBytes(4)).readUInt32LE()
  const rows: number[] = []
  const packIds = new Set<string>()
  for (let totalBytes = 0; totalBytes < sampleBytes && rows.length < index.rowCount; ) {
    const row = (start + rows.length) % index.rowCount
    const { packId, sizeBytes } = index.positionOf(row)
    if (packIds.add(packId).size > samplePacksMax) break
    rows.push(row)
    totalBytes += sizeBytes
  }
  return rows
}
