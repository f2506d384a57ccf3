// Storage operations that only append, one right behind the other, as one: a host that has many to save at once
// pays for one. Raft is told of the last alone anyway.

import type { Entry, StorageOperation } from './types.ts'

/** The same operations in the same order; no joined one has more than `bytesMax` of entries. */
export function joinOperations(
  operations: readonly StorageOperation[],
  bytesMax: number,
): readonly StorageOperation[] {
  const joined: StorageOperation[] = []
  /** The entries of the last of them, while more may be added. */
  let open: Entry[] = []
  let openBytes = 0
  for (const operation of operations) {
    const { id, commit } = operation
    const entries = appendedBy(operation)
    const sizeBytes = entries.reduce((sum, entry) => sum + entry.sizeBytes, 0)
    const last = open.at(-1)
    const follows = last !== undefined && entries[0]?.index === last.index + 1
    if (follows && openBytes + sizeBytes <= bytesMax) {
      open.push(...entries)
      openBytes += sizeBytes
      joined[joined.length - 1] = { id, commit, entries: open }
    } else {
      open = [...entries]
      openBytes = sizeBytes
      joined.push(operation)
    }
  }
  return joined
}

/** None if it does anything else. */
function appendedBy(operation: StorageOperation): readonly Entry[] {
  const { hardState, chunk, install, compactTo, entries = [] } = operation
  return (hardState ?? chunk ?? install ?? compactTo) === undefined ? entries : []
}
