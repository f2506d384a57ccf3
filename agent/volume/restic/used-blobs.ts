// Finds the blobs that snapshots need, and groups them by their packs.

import { Scratch } from '../files/scratch.ts'
import type { BlobIndex } from './blob-index.ts'
import { type BlobType, entryBytesOf } from './pack-header.ts'
import type { Packs } from './packs.ts'
import type { Snapshot } from './snapshots.ts'
import { parseTreeParts } from './tree-stream.ts'

const scratchBytes = 1024 * 1024
const treesPerReadMax = 4096

/**
 * Flags the blobs of the snapshots as `used`, and reports whether the index has all of them. Throws
 * `damaged-data` if a tree cannot be read, because the blobs that it needs are unknown.
 */
export async function flagUsedBlobs(
  packs: Packs,
  snapshots: readonly Snapshot[],
): Promise<boolean> {
  const { index, lock } = packs
  const queue = lock.own(new Scratch('CREATE TABLE trees (row INTEGER PRIMARY KEY)', scratchBytes))
  const push = queue.prepare('INSERT INTO trees VALUES (?)')
  const take = queue.prepare<[number]>(
    `DELETE FROM trees WHERE row IN (SELECT row FROM trees LIMIT ${treesPerReadMax}) RETURNING row`,
  )
  let isComplete = true
  const use = (type: BlobType, id: string): void => {
    const row = type === 'tree' ? index.rowOf(type, id) : index.find(type, id)
    isComplete &&= row !== undefined
    if (row === undefined || index.hasFlag(row, 'used')) return
    index.setFlag(row, 'used')
    if (type === 'tree') push.run(row)
  }
  for (const { tree } of snapshots) use('tree', tree)
  for (;;) {
    const rows = Array.from(take.iterate(), ([row]) => row)
    if (rows.length === 0) return isComplete
    for await (const { parts } of packs.read(rows)) {
      for (const { subtree, content } of parseTreeParts(parts)) {
        await lock.renew()
        if (subtree !== undefined) use('tree', subtree)
        for (const id of content) use('data', id)
      }
    }
  }
}

/** The used blobs of each pack, which are stored as runs of consecutive rows. */
export class PackUsage {
  readonly #scratch = new Scratch(
    'CREATE TABLE runs (pack, start, count, bytes, PRIMARY KEY (pack, start)) WITHOUT ROWID',
    scratchBytes,
  )
  readonly #runsOf = this.#scratch.prepare<[number, number]>(
    'SELECT start, count FROM runs WHERE pack = ?',
  )

  constructor(index: BlobIndex) {
    const insert = this.#scratch.prepare('INSERT INTO runs VALUES (?, ?, ?, ?)')
    for (let row = 0; row < index.rowCount; ) {
      const [start, { packId }] = [row, index.positionOf(row)]
      let bytes = 0
      for (; row < index.rowCount && index.hasFlag(row, 'used'); row++) {
        const blob = index.positionOf(row)
        if (blob.packId !== packId) break
        bytes += blob.sizeBytes + entryBytesOf(blob.isCompressed)
      }
      if (row === start) row++
      else insert.run(packId, start, row - start, bytes)
    }
  }

  has(packId: string): boolean {
    return this.#runsOf.get(packId) !== undefined
  }

  *rowsOf(packId: string): Generator<number, void> {
    for (const [start, count] of [...this.#runsOf.iterate(packId)]) {
      for (let row = start; row < start + count; row++) yield row
    }
  }

  /** Yields the packs that are in use, starting with the least used. */
  *packs(): Generator<{ readonly id: string; readonly usedBytes: number }, void> {
    const query = this.#scratch.prepare<[string, number]>(
      'SELECT pack, sum(bytes) FROM runs GROUP BY pack ORDER BY 2',
    )
    for (const [id, usedBytes] of query.iterate()) yield { id, usedBytes }
  }

  close(): void {
    this.#scratch.close()
  }
}
