// Deletes the data that no snapshot needs. Damaged files are deleted only when every blob that the
// snapshots need is known to exist elsewhere, because a repair could otherwise still use them.

import { hasCode } from '../../../core/base/error.ts'
import { readIndexFile } from './blob-index.ts'
import { entryBytesOf } from './pack-header.ts'
import type { Packs } from './packs.ts'
import { damaged, fileName, listFiles, repairAdvice } from './repository.ts'
import type { Snapshot } from './snapshots.ts'
import { parseTree } from './tree.ts'

/** A pack is rewritten once less than this share is in use. Rewriting earlier costs more traffic. */
const usedShareMin = 0.6
/** Each step of rewriting needs free space, so the steps start with one pack and grow to this size. */
const packsPerStepMax = 32

/** Deletes before it rewrites, so that it also frees space in a store that is full. */
export async function prune(packs: Packs, snapshots: readonly Snapshot[]): Promise<void> {
  const { index, lock } = packs
  const { rows, isComplete } = await usedRows(packs, snapshots)
  const isIntact = (await checkDoubtful(packs, rows)) && isComplete
  const mayRemove = (id: string): boolean => isIntact || !index.damagedPacks.has(id)
  const used = Map.groupBy(rows, (row) => index.positionOf(row).packId)
  const isUnused = (id: string): boolean => !used.has(id) && mayRemove(id)
  const listed = new Set([...index.files.values()].flat())
  await lock.confirm()
  for (const id of index.storedBytes.keys()) {
    if (!listed.has(id) && isUnused(id)) await removePack(packs, id)
  }
  await removePacks(packs, [...listed].filter(isUnused))
  for (const pack of index.unindexed) if (used.has(pack.id)) await packs.list(pack)
  await packs.flush()
  if (isIntact) for (const name of index.damagedFiles) await remove(packs, name)
  else lock.repository.warn?.(`Some backups need data that is damaged or missing; ${repairAdvice}.`)
  const wasteful = [...used].filter(([id, rows]) => mayRemove(id) && isWasteful(packs, id, rows))
  await rewrite(packs, wasteful).catch((error: unknown) => {
    if (!hasCode(error, 'disk-full')) throw error
  })
  for (const directory of ['checked', 'damaged'] as const) {
    for (const { id, name } of await listFiles(lock.repository.store, directory)) {
      if (!index.damagedPacks.has(id)) await remove(packs, name)
    }
  }
}

/** Reports whether the blobs in damaged packs, and those that will lose a duplicate, are intact. */
async function checkDoubtful(packs: Packs, rows: readonly number[]): Promise<boolean> {
  const { index } = packs
  // The pack is then marked, so the next job chooses the other duplicate.
  if (
    !(await packs.check(rows.filter((row) => index.duplicates.has(row) && !index.isDamaged(row))))
  ) {
    throw damaged(`pack ${[...index.damagedPacks].at(-1)} does not match its checksum`)
  }
  return await packs.check(rows.filter((row) => index.isDamaged(row)))
}

function isWasteful({ index }: Packs, id: string, rows: readonly number[]): boolean {
  const usedBytes = rows
    .map((row) => index.positionOf(row))
    .reduce((sum, blob) => sum + blob.sizeBytes + entryBytesOf(blob.isCompressed), 0)
  return index.damagedPacks.has(id) || usedBytes < usedShareMin * (index.storedBytes.get(id) ?? 0)
}

/** Copies the given rows of each pack into new packs, and deletes the old packs. */
async function rewrite(packs: Packs, pending: [string, number[]][]): Promise<void> {
  const { index } = packs
  pending.sort(([, a], [, b]) => a.length - b.length)
  for (let count = 1; pending.length > 0; count = Math.min(2 * count, packsPerStepMax)) {
    const step = new Map(pending.splice(0, count))
    const rows = [...step.values()].flat()
    let next = 0
    for await (const plain of packs.read(rows)) {
      const row = rows[next++] ?? 0
      await packs.append(index.positionOf(row).type, index.idOf(row), plain)
    }
    await removePacks(packs, [...step.keys()])
  }
}

/** Throws `damaged-data` if a tree cannot be read, because the blobs that it needs are unknown. */
async function usedRows(
  packs: Packs,
  snapshots: readonly Snapshot[],
): Promise<{ readonly rows: readonly number[]; readonly isComplete: boolean }> {
  const { index } = packs
  let isComplete = true
  const isUsed = new Uint8Array(index.rowCount)
  const rows: number[] = []
  let trees: number[] = []
  const use = (type: 'data' | 'tree', id: string): void => {
    const row = type === 'tree' ? index.rowOf(type, id) : index.find(type, id)
    isComplete &&= row !== undefined
    if (row === undefined || isUsed[row] === 1) return
    isUsed[row] = 1
    rows.push(row)
    if (type === 'tree') trees.push(row)
  }
  for (const { tree } of snapshots) use('tree', tree)
  while (trees.length > 0) {
    const level = trees
    trees = []
    for await (const tree of packs.read(level)) {
      for (const { subtree, content } of parseTree(tree)) {
        if (subtree !== undefined) use('tree', subtree)
        for (const id of content) use('data', id)
      }
    }
  }
  return { rows, isComplete }
}

/** Replaces the index files that list the packs, and then deletes the packs. */
async function removePacks(packs: Packs, ids: readonly string[]): Promise<void> {
  const { index, lock } = packs
  await packs.flush()
  const removed = new Set(ids)
  // An interrupted prune leaves packs that several index files list.
  const listings = Map.groupBy([...index.files.values()].flat(), (id) => id)
  const isOutdated = (id: string): boolean => removed.has(id) || listings.get(id)?.length !== 1
  const outdated = [...index.files].filter(([, all]) => all.some(isOutdated))
  // A full store has no room for the new index until the packs are gone. An interruption then leaves
  // an index that lists missing packs, but no snapshot needs those packs.
  const makeRoom = async (error: unknown): Promise<void> => {
    if (!hasCode(error, 'disk-full')) throw error
    for (const id of ids) await removePack(packs, id)
    await packs.flush()
  }
  const copied = new Set<string>()
  for (const [name] of outdated) {
    for (const pack of await readIndexFile(lock.repository, name)) {
      const listing = `${pack.id} ${pack.blobs.length} ${pack.blobs[0]?.id}`
      if (!removed.has(pack.id) && !copied.has(listing)) await packs.list(pack).catch(makeRoom)
      copied.add(listing)
    }
  }
  await packs.flush().catch(makeRoom)
  await lock.confirm()
  for (const [name] of outdated) {
    await remove(packs, name)
    index.files.delete(name)
  }
  for (const id of ids) await removePack(packs, id)
}

async function removePack(packs: Packs, id: string): Promise<void> {
  await remove(packs, fileName('data', id))
  packs.index.damagedPacks.delete(id)
}

async function remove({ lock }: Packs, name: string): Promise<void> {
  await (lock.isWritten ? lock.renew() : lock.confirm())
  await lock.repository.store.remove(name)
}
