// Removes snapshots, and deletes the data that no snapshot needs.

import { hasCode } from '../../../core/base/error.ts'
import type { Permit } from '../../../core/object/volume/destruction.ts'
import type { FileCache } from './file-cache.ts'
import { withLock } from './lock.ts'
import { Packs } from './packs.ts'
import { prune } from './prune.ts'
import { fileName, findRepository, type RepositoryAccess } from './repository.ts'
import { type Listing, readListing, type Snapshot, seriesOf } from './snapshots.ts'

export interface Removal {
  readonly backup: Pick<Snapshot, 'id'>
  readonly permit: Permit
}

/**
 * Pruning reads the trees of all snapshots, so it waits for one change for each 50 snapshots. A change
 * is a removed snapshot, or a backup that removed none.
 */
const snapshotsPerChange = 50
const postponedChangesMax = 16
const changesNote = 'changes'

/** Stops at the first deletion that the store forbids. Throws `conflict` or `damaged-data`. */
export async function forget(options: {
  readonly access: RepositoryAccess
  readonly select: (snapshots: readonly Snapshot[], hasDamage: boolean) => readonly Removal[]
  /** Allows a repository with many snapshots to keep unused data for a few more backups. */
  readonly mayPostpone?: boolean
}): Promise<{ removedCount: number; isDeletionForbidden: boolean }> {
  const repository = await findRepository(options.access)
  let removedCount = 0
  if (repository === undefined) return { removedCount, isDeletionForbidden: false }
  const selectIds = ({ snapshots, damagedIds }: Listing): Set<string> =>
    new Set(options.select(snapshots, damagedIds.length > 0).map(({ backup }) => backup.id))
  try {
    await withLock(repository, 'exclusive', async (lock) => {
      const listing = await readListing(repository, (cached) =>
        successorsOf(cached, selectIds(cached)),
      )
      const { snapshots, damagedIds } = listing
      const removedIds = selectIds(listing)
      for (const id of removedIds) {
        await repository.store.remove(fileName('snapshots', id))
        removedCount++
      }
      // The data of a damaged snapshot would look unused, although restic can still recover it.
      if (damagedIds.some((id) => !removedIds.has(id))) return
      const kept = snapshots.filter(({ id }) => !removedIds.has(id))
      const { cache } = repository
      if (options.mayPostpone && cache && postpone(cache, removedCount, kept.length)) return
      // Pruning stays due until it succeeds, so that its warning or error does not come and go.
      cache?.writeNote(changesNote, '')
      if (await prune(await Packs.open(lock), kept)) cache?.writeNote(changesNote, '0')
    })
    return { removedCount, isDeletionForbidden: false }
  } catch (error) {
    if (!hasCode(error, 'permission-denied')) throw error
    return { removedCount, isDeletionForbidden: true }
  }
}

/**
 * Returns the snapshots that take the place of the removed ones: the next that stays, and the latest.
 * If one of them is damaged at the target, a removed snapshot may be the last good backup of its data.
 */
function successorsOf({ snapshots }: Listing, removedIds: ReadonlySet<string>): Snapshot[] {
  const isRemoved = (snapshot: Snapshot | undefined): boolean => removedIds.has(snapshot?.id ?? '')
  return seriesOf(snapshots)
    .filter((series) => series.some(isRemoved))
    .flatMap((series) =>
      series.filter(
        (each, at) => !isRemoved(each) && (isRemoved(series[at - 1]) || at === series.length - 1),
      ),
    )
}

/** Counts the changes, and reports whether pruning can wait. It cannot if the count was lost. */
function postpone(cache: FileCache, removedCount: number, keptCount: number): boolean {
  const note = cache.readNote(changesNote)
  if (!/^\d+$/.test(note)) return false
  const count = Number(note) + Math.max(1, removedCount)
  cache.writeNote(changesNote, String(count))
  return count < Math.min(postponedChangesMax, Math.floor(keptCount / snapshotsPerChange))
}
