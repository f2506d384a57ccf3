// Determines the state level (core/store/level.ts) of Raft entries and snapshots. The level is a
// field of the cluster object. The first entry that needs a new level also updates that field.

import type { Cluster } from '../../core/object/cluster.ts'
import type { Entry } from '../../core/raft/types.ts'
import type { Change } from '../../core/store/change.ts'

/**
 * The level that this agent supports, and the function that records the level in use in the state
 * directory.
 */
export interface LevelKeeper {
  /** The highest supported level. Data above this level is neither stored nor read. */
  readonly known: number
  /** Records the level and resolves when it is durable. Throws `disk-full`. */
  readonly mark: (level: number) => Promise<void>
}

/** Returns the highest level that any of these entries activates, or 1 if none does. */
export function levelOfEntries(entries: readonly Entry[] = []): number {
  let level = 1
  for (const entry of entries) {
    if (entry.type !== 'normal') continue
    const { changes } = (entry.data ?? {}) as { readonly changes?: readonly Change[] }
    for (const change of changes ?? []) {
      if (change.type === 'put') level = Math.max(level, levelOfObject(change.object))
    }
  }
  return level
}

/** Returns the level in use, given all objects of the store. */
export function levelOfObjects(objects: readonly unknown[]): number {
  return objects.reduce<number>((level, object) => Math.max(level, levelOfObject(object)), 1)
}

function levelOfObject(object: unknown): number {
  const { kind, stateLevel = 1 } = object as Partial<Cluster>
  return kind === 'cluster' ? stateLevel : 1
}
