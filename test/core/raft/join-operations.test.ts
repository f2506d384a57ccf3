// Tests which storage operations are merged.

import t from 'tap'
import { mergeOperations } from '../../../core/raft/join-operations.ts'
import type { StorageOperation } from '../../../core/raft/types.ts'

/** Returns an append operation with entries of 10 bytes each. */
function append(id: number, ...indexes: readonly number[]): StorageOperation {
  const entry = { type: 'normal', term: 1, sizeBytes: 10, data: 'x' } as const
  return { id, commit: id - 1, entries: indexes.map((index) => ({ ...entry, index })) }
}

const table: readonly {
  readonly name: string
  readonly given: readonly StorageOperation[]
  /** If it is absent, the operations are expected to stay unchanged. */
  readonly want?: readonly StorageOperation[]
}[] = [
  {
    name: 'consecutive appends are merged and get the ID and commit index of the last',
    given: [append(1, 5), append(2, 6, 7), append(3, 8)],
    want: [append(3, 5, 6, 7, 8)],
  },
  {
    name: 'an append that overwrites entries starts a new operation',
    given: [append(1, 5, 6), append(2, 6), append(3, 7)],
    want: [append(1, 5, 6), append(3, 6, 7)],
  },
  {
    name: 'merging never exceeds the size limit',
    given: [append(1, 1, 2, 3), append(2, 4, 5), append(3, 6), append(4, 7, 8, 9, 10, 11)],
    want: [append(1, 1, 2, 3), append(3, 4, 5, 6), append(4, 7, 8, 9, 10, 11)],
  },
  ...['hardState', 'chunk', 'install', 'compactTo'].map((field) => ({
    name: `an operation with ${field} is not merged, and separates its neighbors`,
    given: [append(1, 5), { ...append(2, 6), [field]: 0 }, append(3, 7)],
  })),
  {
    name: 'appends are not merged across an operation without entries',
    given: [append(1, 5), { id: 2, commit: 1, compactTo: 3 }, append(3, 6)],
  },
]

for (const { name, given, want } of table) {
  t.test(name, async (t) => {
    const before = structuredClone(given)
    t.strictSame(mergeOperations(given, 40), want ?? before)
    t.strictSame(given, before, 'the input is not modified')
  })
}
