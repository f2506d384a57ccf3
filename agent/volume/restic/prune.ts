// Deletes the data that no snapshot needs. Damaged files are deleted only when every blob that the
// snapshots need is known to exist elsewhere, because a repair could otherwise still use them.

import { hasCode } from '../../../core/base/error.ts'
import { Scratch } from '../files/scratch.ts'
import { checkBlobs } from './damage.ts'
import { type IndexedPack, parseIndexFile } from './index-file.ts'
import type { IndexedBlob } from './pack-header.ts'
import type { Pack } from './pack-table.ts'
import type { Packs } from './packs.ts'
import {
  damaged,
  fileName,
  listCachedFiles,
  listFiles,
  readPlainFile,
  repairAdvice,
} from './repository.ts'
import type { Snapshot } from './snapshots.ts'
import { flagUsedBlobs, PackUsage } from './used-blobs.ts'

/** A pack is rewritten once less than this share is in use. Rewriting earlier costs more traffic. */
const usedShareMin = 0.6
/** Each step of rewriting needs free space, so the steps start with one pack and grow to this size. */
const packsPerStepMax = 32

/**
 * Deletes before it rewrites, so that it also frees space in a store that is full. Reports whether the
 * data of all snapshots is present.
 */
export async function prune(packs: Packs, snapshots: readonly Snapshot[]): Promise<boolean> {
  const { index, lock } = packs
  const isComplete = await flagUsedBlobs(packs, snapshots)
  const isIntact = (await checkDoubtful(packs)) && isComplete
  const usage = lock.own(new PackUsage(index))
  const mayRemove = (pack: Pack): boolean => isIntact || !pack.isDamaged
  const isUnused = (pack: Pack): boolean => !usage.has(pack.id) && mayRemove(pack)
  await lock.confirm()
  for (const { id } of index.packs.select('unlisted').filter(isUnused)) {
    await remove(packs, fileName('data', id))
    index.packs.delete(id)
  }
  for (const { id } of index.packs.select('listed').filter(isUnused))
    index.packs.mark(id, 'isObsolete')
  await removeObsolete(packs)
  for (const pack of index.packs.unindexed()) if (usage.has(pack.id)) await packs.list(pack)
  await packs.flush()
  if (isIntact) for (const name of index.damagedFiles) await remove(packs, name)
  else lock.repository.warn?.(`Some backups need data that is damaged or missing; ${repairAdvice}.`)
  const wasteful = usage.packs().filter(({ id, usedBytes }) => {
    const pack = index.packs.find(id)
    return (
      pack && mayRemove(pack) && (pack.isDamaged || usedBytes < usedShareMin * pack.storedBytes)
    )
  })
  await rewrite(packs, usage, wasteful).catch((error: unknown) => {
    if (!hasCode(error, 'disk-full')) throw error
  })
  for (const directory of ['checked', 'damaged'] as const) {
    for (const { id, name } of await listFiles(lock.repository.store, directory)) {
      if (!index.packs.find(id)?.isDamaged) await remove(packs, name)
    }
  }
  return isIntact
}

/** Reports whether the blobs in damaged packs, and those that will lose a duplicate, are intact. */
async function checkDoubtful(packs: Packs): Promise<boolean> {
  const { index } = packs
  const used = (): IteratorObject<number> =>
    index.rows().filter((row) => index.hasFlag(row, 'used'))
  const duplicates = used().filter(
    (row) => index.hasFlag(row, 'duplicate') && !index.isDamaged(row),
  )
  const packId = await checkBlobs(packs, duplicates)
  // The pack is then marked, so the next job chooses the other duplicate.
  if (packId !== undefined) throw damaged(`pack ${packId} does not match its checksum`)
  return (
    (await checkBlobs(
      packs,
      used().filter((row) => index.isDamaged(row)),
    )) === undefined
  )
}

/** Copies the used blobs of each pack into new packs, and deletes the old packs. */
async function rewrite(
  packs: Packs,
  usage: PackUsage,
  pending: Iterable<Pick<Pack, 'id'>>,
): Promise<void> {
  const { index } = packs
  const step: string[] = []
  const finishStep = async (): Promise<void> => {
    await packs.copy(step.values().flatMap((id) => usage.rowsOf(id)))
    for (const id of step.splice(0)) index.packs.mark(id, 'isObsolete')
    await removeObsolete(packs)
  }
  let count = 1
  for (const { id } of pending) {
    if (step.push(id) < count) continue
    await finishStep()
    count = Math.min(2 * count, packsPerStepMax)
  }
  if (step.length > 0) await finishStep()
}

/** Replaces the index files that list obsolete packs, and then deletes those packs. */
async function removeObsolete(packs: Packs): Promise<void> {
  const { index, lock } = packs
  await packs.flush()
  const outdated = index.packs.outdatedFiles()
  // A full store has no room for the new index until the packs are gone. An interruption then leaves
  // an index that lists missing packs, but no snapshot needs those packs.
  const makeRoom = async (error: unknown): Promise<void> => {
    if (!hasCode(error, 'disk-full')) throw error
    for (const { id } of index.packs.select('obsolete')) await remove(packs, fileName('data', id))
    await packs.flush()
  }
  for await (const pack of remainingPacks(packs, outdated)) await packs.list(pack).catch(makeRoom)
  await packs.flush().catch(makeRoom)
  await lock.confirm()
  for (const name of outdated) {
    await remove(packs, name)
    index.packs.deleteListings(name)
  }
  for (const { id } of index.packs.select('obsolete')) {
    await remove(packs, fileName('data', id))
    index.packs.delete(id)
  }
}

/** Yields the packs of the index files that are not obsolete. */
async function* remainingPacks(
  { index, lock }: Packs,
  names: readonly string[],
): AsyncGenerator<IndexedPack, void> {
  if (names.length === 0) return
  const { repository } = lock
  const files = await listCachedFiles(repository, 'index')
  // An interrupted prune leaves packs that several index files list.
  const seen = new Scratch('CREATE TABLE seen (listing PRIMARY KEY) WITHOUT ROWID')
  const addNew = seen.prepare<[1]>('INSERT OR IGNORE INTO seen VALUES (?) RETURNING 1')
  const parts: (readonly IndexedBlob[])[] = []
  try {
    for (const name of names) {
      const file = files.get(name.slice(-64))
      const plain = await readPlainFile(
        repository,
        name,
        file && repository.cache?.read('index', file),
      )
      for await (const part of parseIndexFile(name, plain)) {
        if (index.packs.find(part.id)?.isObsolete) continue
        parts.push(part.blobs)
        if (!part.isLast) continue
        const blobs = parts.splice(0).flat()
        if (addNew.get(`${part.id} ${blobs.length} ${blobs[0]?.id}`)) yield { id: part.id, blobs }
      }
    }
  } finally {
    seen.close()
  }
}

async function remove({ lock }: Packs, name: string): Promise<void> {
  await (lock.isWritten ? lock.renew() : lock.confirm())
  await lock.repository.store.remove(name)
}
