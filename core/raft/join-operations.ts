// Merges consecutive append-only storage operations, so that the caller can save many of them with
// one write. Merging is safe because the caller reports only the last operation of a group to Raft.

import type { Entry, StorageOperation } from './types.ts'

/**
 * Returns the operations in order, with consecutive appends merged. A merged operation holds at
 * most `bytesMax` bytes of entries.
 */
export function mergeOperations(
  operations: readonly StorageOperation[],
  bytesMax: number,
): readonly StorageOperation[] {
  const joined: StorageOperation[] = []
  /**
   * The entries of the last operation in `joined`. The entries of the following operations are
   * added to this list if possible.
   */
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

/**
 * Returns the entries of an append-only operation, or an empty list if the operation also does
 * something else.
 */
function appendedBy(operation: StorageOperation): readonly Entry[] {
  const { hardState, chunk, install, compactTo, entries = [] } = operation
  return (hardState ?? chunk ?? install ?? compactTo) === undefined ? entries : []
}
