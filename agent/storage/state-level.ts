// Determines the state level of Raft entries and snapshots. The state level is the version of the
// cluster's data format (core/store/level.ts), and is stored in a field of the cluster object. The
// first entry that needs a new level also updates that field.

import type { Cluster } from '../../core/object/cluster.ts'
import type { Entry } from '../../core/raft/types.ts'
import type { Change } from '../../core/store/change.ts'

/**
 * Holds the highest state level (data format version) that this agent supports. It also has a
 * function that records the cluster's current level in the state directory.
 */
export interface LevelKeeper {
  /**
   * The highest state level (data format version) that this agent supports. Data of a higher level
   * is neither stored nor read.
   */
  readonly known: number
  /**
   * Records the state level (data format version), and resolves when the record is durable. Throws
   * `disk-full`.
   */
  readonly mark: (level: number) => Promise<void>
}

/**
 * Returns the highest state level (data format version) that any of these Raft entries sets for the
 * cluster. Returns 1 if no entry sets a level.
 */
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

/**
 * Returns the cluster's current state level (data format version), given all objects of the store.
 */
export function levelOfObjects(objects: readonly unknown[]): number {
  return objects.reduce<number>((level, object) => Math.max(level, levelOfObject(object)), 1)
}

function levelOfObject(object: unknown): number {
  const { kind, stateLevel = 1 } = object as Partial<Cluster>
  return kind === 'cluster' ? stateLevel : 1
}
