// Removes snapshots, and deletes the data that no snapshot needs.

import { hasCode } from '../../../core/base/error.ts'
import type { Permit } from '../../../core/object/volume/destruction.ts'
import { withLock } from './lock.ts'
import { Packs } from './packs.ts'
import { prune } from './prune.ts'
import { fileName, findRepository, type RepositoryAccess } from './repository.ts'
import { readListing, type Snapshot } from './snapshots.ts'

export interface Removal {
  readonly backup: Pick<Snapshot, 'id'>
  readonly permit: Permit
}

/** Stops at the first deletion that the store forbids. Throws `conflict` or `damaged-data`. */
export async function forget(options: {
  readonly access: RepositoryAccess
  readonly select: (snapshots: readonly Snapshot[], hasDamage: boolean) => readonly Removal[]
}): Promise<{ removedCount: number; isDeletionForbidden: boolean }> {
  const repository = await findRepository(options.access)
  let removedCount = 0
  if (repository === undefined) return { removedCount, isDeletionForbidden: false }
  try {
    await withLock(repository, 'exclusive', async (lock) => {
      const { snapshots, damagedIds } = await readListing(repository)
      const removals = options.select(snapshots, damagedIds.length > 0)
      const removedIds = new Set(removals.map(({ backup }) => backup.id))
      for (const id of removedIds) {
        await repository.store.remove(fileName('snapshots', id))
        removedCount++
      }
      // The data of a damaged snapshot would look unused, although restic can still recover it.
      if (damagedIds.some((id) => !removedIds.has(id))) return
      const kept = snapshots.filter(({ id }) => !removedIds.has(id))
      await prune(await Packs.open(lock), kept)
    })
    return { removedCount, isDeletionForbidden: false }
  } catch (error) {
    if (!hasCode(error, 'permission-denied')) throw error
    return { removedCount, isDeletionForbidden: true }
  }
}
