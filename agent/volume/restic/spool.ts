// Holds the blobs that are read during a pause, so that the containers never wait for the network.

import { mkdirSync, statfsSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import type { Scratch } from '../files/scratch.ts'
import { ScratchList } from '../files/scratch-list.ts'
import { TemporaryFile } from '../files/temporary-file.ts'
import type { Packs } from './packs.ts'

/** The volumes and the cluster state may be on the same disk, and need the rest. */
const freeShareMax = 0.1

export class Spool {
  readonly #file: TemporaryFile
  readonly #blobs: ScratchList<readonly [source: number, start: number, end: number]>
  /** The rows of the blobs that have been uploaded. */
  readonly #rows: ScratchList<number>

  constructor(directory: string, scratch: Scratch) {
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    const { bavail, bsize } = statfsSync(directory)
    const bytesMax = Math.floor(bavail * bsize * freeShareMax)
    this.#blobs = new ScratchList(scratch)
    this.#rows = new ScratchList(scratch)
    this.#file = new TemporaryFile(directory, (totalBytes) => {
      if (totalBytes <= bytesMax) return
      throw new CodedError(
        'resource-exhausted',
        `the latest changes need more than ${bytesMax} bytes, which is a tenth of the free space in ${directory}; free some disk space`,
      )
    })
  }

  /** Returns a negative placeholder for the blob's row. Throws `resource-exhausted`. */
  add(source: number, bytes: Uint8Array): number {
    this.#file.append(bytes)
    this.#blobs.push([source, this.#file.length - bytes.length, this.#file.length])
    return -this.#blobs.length
  }

  /** Stores the blobs of a source in its repository. Call this in the order of `add`. */
  async upload(source: number, packs: Packs, onAdded: () => void): Promise<void> {
    for (const [owner, start, end] of this.#blobs.values(this.#rows.length)) {
      if (owner !== source) return
      this.#rows.push(await packs.addParts('data', this.#file.parts(start, end)))
      onAdded()
    }
  }

  /** Replaces the placeholder of an uploaded blob, and returns any other row unchanged. */
  resolve(row: number): number {
    return row < 0 ? this.#rows.at(-row - 1) : row
  }

  close(): void {
    this.#file.close()
  }
}
