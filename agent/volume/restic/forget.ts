// Applies the retention policy to snapshots, and deletes the data that no snapshot needs.

import { hasCode } from '../../../core/base/error.ts'
import { dayMs, formatTime, hourMs } from '../../../core/base/time.ts'
import type { Retention } from '../../../core/object/volume/storage-labels.ts'
import { withLock } from './lock.ts'
import { Packs } from './packs.ts'
import { prune } from './prune.ts'
import { fileName, findRepository, type RepositoryAccess } from './repository.ts'
import { readSnapshots, type Snapshot } from './snapshots.ts'

/** The periods are in UTC. A week starts on Monday, and 1 January 1970 was a Thursday. */
const periods: readonly (readonly [keyof Retention, (snapshot: Snapshot) => unknown])[] = [
  ['last', ({ id }) => id],
  ['hourly', ({ timeMs }) => Math.floor(timeMs / hourMs)],
  ['daily', ({ timeMs }) => Math.floor(timeMs / dayMs)],
  ['weekly', ({ timeMs }) => Math.floor((timeMs / dayMs + 3) / 7)],
  ['monthly', ({ timeMs }) => formatTime(timeMs).slice(0, 7)],
  ['yearly', ({ timeMs }) => formatTime(timeMs).slice(0, 4)],
]

/** Stops at the first deletion that the store forbids. Throws `conflict` or `damaged-data`. */
export async function forget(options: {
  readonly access: RepositoryAccess
  readonly keep: Retention
}): Promise<{ removedCount: number; isDeletionForbidden: boolean }> {
  const repository = await findRepository(options.access)
  let removedCount = 0
  if (repository === undefined) return { removedCount, isDeletionForbidden: false }
  try {
    await withLock(repository, 'exclusive', async (lock) => {
      const snapshots = await readSnapshots(repository, { isStrict: true })
      const expired = new Set(expiredOf(snapshots, options.keep, repository.clock.nowMs()))
      for (const { id } of expired) {
        await repository.store.remove(fileName('snapshots', id))
        removedCount++
      }
      const kept = snapshots.filter((snapshot) => !expired.has(snapshot))
      await prune(await Packs.open(lock), kept)
    })
    return { removedCount, isDeletionForbidden: false }
  } catch (error) {
    if (!hasCode(error, 'permission-denied')) throw error
    return { removedCount, isDeletionForbidden: true }
  }
}

/**
 * Returns the snapshots to remove from a list that starts with the oldest. As in restic, each count
 * keeps the newest snapshot of that many periods that have one, separately for each path. Snapshots
 * that are dated in the future, or that Skep did not make, are kept and are not counted.
 */
export function expiredOf(
  snapshots: readonly Snapshot[],
  keep: Retention,
  nowMs: number,
): Snapshot[] {
  if (periods.every(([kind]) => keep[kind] === 0)) return []
  const counted = snapshots.filter(({ isOwn, timeMs }) => isOwn && timeMs <= nowMs)
  const kept = new Set<Snapshot>()
  for (const group of Map.groupBy(counted, ({ paths }) => paths.join('\0')).values()) {
    for (const [kind, periodOf] of periods) {
      const newest = new Map(group.map((snapshot) => [periodOf(snapshot), snapshot]))
      for (const snapshot of [...newest.values()].reverse().slice(0, keep[kind])) kept.add(snapshot)
    }
  }
  return counted.filter((snapshot) => !kept.has(snapshot))
}
