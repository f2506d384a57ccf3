// Holds the blobs that are read during a pause, so that the containers never wait for the network.

import { closeSync, mkdirSync, openSync, statfsSync, unlinkSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { makeRandomBytes } from '../../../net/secure/crypto.ts'
import { readPadded } from '../files/tree-reader.ts'
import { writeFully } from '../files/tree-writer.ts'
import type { Item } from './contents.ts'
import { idOf } from './keys.ts'
import type { Packs } from './packs.ts'

/** The volumes and the cluster state may be on the same disk, and need the rest. */
const freeShareMax = 0.1

export class Spool {
  readonly #directory: string
  readonly #fd: number
  readonly #bytesMax: number
  /** The offset of each blob, followed by the end of the last blob. */
  readonly #offsets = [0]

  constructor(directory: string) {
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    const { bavail, bsize } = statfsSync(directory)
    this.#directory = directory
    this.#bytesMax = Math.floor(bavail * bsize * freeShareMax)
    const path = `${directory}/spool-${idOf(makeRandomBytes(16))}`
    this.#fd = openSync(path, 'wx+', 0o600)
    // The kernel frees a file without a name even if the agent is killed.
    unlinkSync(path)
  }

  /** Returns a negative placeholder for the blob's row. Throws `resource-exhausted`. */
  add(bytes: Uint8Array): number {
    const offset = this.#offsets.at(-1) ?? 0
    if (offset + bytes.length > this.#bytesMax) {
      throw new CodedError(
        'resource-exhausted',
        `the latest changes need more than ${this.#bytesMax} bytes, which is a tenth of the free space in ${this.#directory}; free some disk space`,
      )
    }
    writeFully(this.#fd, bytes, offset)
    return 1 - this.#offsets.push(offset + bytes.length)
  }

  /** Stores the blobs of the items in the repository, and replaces their placeholders. */
  async upload(packs: Packs, items: Iterable<Item>, onAdded: () => void): Promise<Item[]> {
    const stored = new Map<number, number>()
    const uploaded: Item[] = []
    for (const item of items) {
      for (const placeholder of item.rows) {
        if (placeholder >= 0 || stored.has(placeholder)) continue
        const [start = 0, end = 0] = this.#offsets.slice(-placeholder - 1, 1 - placeholder)
        const bytes = Buffer.allocUnsafe(end - start)
        readPadded(this.#fd, bytes, start)
        stored.set(placeholder, await packs.add('data', bytes))
        onAdded()
      }
      uploaded.push({ entry: item.entry, rows: item.rows.map((row) => stored.get(row) ?? row) })
    }
    return uploaded
  }

  close(): void {
    closeSync(this.#fd)
  }
}
