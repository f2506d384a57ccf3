// Keeps a new backup from inheriting damage. Empty files, which restic ignores, record what is known:
//
//   damaged/ID   A job could not read a blob of this pack. Backups store the pack's blobs again.
//   checked/ID   A backup has since read all other packs, because damage rarely affects only one.
//
// Storing a blob again also repairs the earlier snapshots that use it. Pruning then removes the pack.

import { hasCode } from '../../../core/base/error.ts'
import type { Packs } from './packs.ts'
import { fileName, listFiles, repairAdvice } from './repository.ts'

/** Every backup downloads a sample, so the sample must be affordable on a metered link. */
const sampleBytes = 2 * 1024 * 1024
const samplePacksMax = 8

/** Looks for damage, and indexes the packs of interrupted backups. Call this before adding blobs. */
export async function prepareForBackup(packs: Packs): Promise<void> {
  const { index, lock } = packs
  const { store } = lock.repository
  // A bucket refuses to read the objects that a lifecycle rule has archived.
  const check = (rows: readonly number[]): Promise<unknown> =>
    packs.check(rows.filter((row) => !index.isDamaged(row))).catch((error: unknown) => {
      if (!hasCode(error, 'permission-denied')) throw error
    })
  await check(sampleRows(packs))
  if (index.damagedPacks.size > 0) {
    const checked = new Set((await listFiles(store, 'checked')).map(({ id }) => id))
    const unchecked = (): string[] => [...index.damagedPacks].filter((id) => !checked.has(id))
    if (unchecked().length > 0) {
      await check(Array.from({ length: index.rowCount }, (_, row) => row))
    }
    for (const id of unchecked()) {
      await store.write(fileName('checked', id), new Uint8Array(0))
    }
  }
  for (const pack of index.unindexed) await packs.list(pack)
  reportDamage(packs, 'New backups do not depend on damaged files, but earlier backups may')
}

/** Warns if the repository has damaged files. */
export function reportDamage({ index, lock }: Packs, consequence: string): void {
  const packNames = [...index.damagedPacks].map((id) => fileName('data', id))
  const [first, ...others] = [...packNames, ...index.damagedFiles]
  if (first === undefined) return
  const subject =
    others.length === 0 ? `file ${first} is` : `files ${first} and ${others.length} more are`
  lock.repository.warn?.(
    `The repository's ${subject} damaged or missing. ${consequence}; ${repairAdvice}.`,
  )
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
