// Deletes the data that no snapshot needs.

import { readIndexFile } from './blob-index.ts'
import type { Packs } from './packs.ts'
import { fileName } from './repository.ts'
import type { Snapshot } from './snapshots.ts'
import { parseTree } from './tree.ts'

/** A pack is rewritten once less than this share is in use. Rewriting earlier costs more traffic. */
const usedShareMin = 0.6
/** Rewriting needs free space in the store for this many packs. */
const packsPerStep = 32

/** Deletes before it rewrites, so that it also frees space in a store that is full. */
export async function prune(packs: Packs, snapshots: readonly Snapshot[]): Promise<void> {
  const { index } = packs
  const used = Map.groupBy(await usedRows(packs, snapshots), (row) => index.positionOf(row).packId)
  const listed = new Set([...index.files.values()].flat())
  await packs.lock.confirm()
  for (const id of index.storedBytes.keys()) {
    if (!listed.has(id)) await remove(packs, fileName('data', id))
  }
  await removePacks(
    packs,
    [...listed].filter((id) => !used.has(id)),
  )
  const sparse = [...used].filter(([id, rows]) => {
    // Each blob also has an entry of about 41 bytes in the pack's header.
    const usedBytes = rows.reduce((sum, row) => sum + index.positionOf(row).sizeBytes + 41, 0)
    return usedBytes < usedShareMin * (index.storedBytes.get(id) ?? 0)
  })
  while (sparse.length > 0) {
    const step = new Map(sparse.splice(0, packsPerStep))
    const rows = [...step.values()].flat()
    let next = 0
    for await (const plain of packs.read(rows)) {
      const row = rows[next++] ?? 0
      await packs.append(index.positionOf(row).type, index.idOf(row), plain)
    }
    await removePacks(packs, [...step.keys()])
  }
}

/** Throws `damaged-data` if a blob is missing, because an unlisted pack might still hold it. */
async function usedRows(packs: Packs, snapshots: readonly Snapshot[]): Promise<number[]> {
  const { index } = packs
  const isUsed = new Uint8Array(index.rowCount)
  const rows: number[] = []
  let trees: number[] = []
  const use = (type: 'data' | 'tree', id: string): void => {
    const row = index.rowOf(type, id)
    if (isUsed[row] === 1) return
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
  return rows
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
  const copied = new Set<string>()
  for (const [name] of outdated) {
    for (const pack of await readIndexFile(lock.repository, name)) {
      const listing = `${pack.id} ${pack.blobs.length} ${pack.blobs[0]?.id}`
      if (!removed.has(pack.id) && !copied.has(listing)) await packs.list(pack)
      copied.add(listing)
    }
  }
  await packs.flush()
  await lock.confirm()
  for (const [name] of outdated) {
    await remove(packs, name)
    index.files.delete(name)
  }
  for (const id of ids) await remove(packs, fileName('data', id))
}

async function remove({ lock }: Packs, name: string): Promise<void> {
  await lock.renew()
  await lock.repository.store.remove(name)
}
