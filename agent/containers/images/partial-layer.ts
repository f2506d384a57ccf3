// Keeps the part of a layer that has arrived from other nodes. The file contains the start of the
// uncompressed archive, which is the same on all nodes, so any node can supply the remainder.

import { createReadStream } from 'node:fs'
import { appendFile, open, readdir, stat, writeFile } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { createSha256 } from '../../../net/secure/crypto.ts'
import { removeAll } from '../../base/large-directories.ts'

const chunkBytes = 256 * 1024
/** A partial layer is removed when nothing has been written to it for this long. */
export const partialKeptMs = 24 * 3_600_000

/** The files of the transfers in progress. A finished layer may wait there for hours for the others. */
const pathsInUse = new Set<string>()

/** Protects a file from `removeOldPartials`, whatever its date, until the result is called. */
export function holdPartial(path: string): () => void {
  pathsInUse.add(path)
  return () => void pathsInUse.delete(path)
}

export class PartialLayer {
  readonly path: string
  readonly diffId: string
  readonly sizeBytes: number
  #storedBytes = 0
  #hash = createSha256()
  #isClosed = false
  #change = Promise.withResolvers<void>()

  constructor(directory: string, layer: { readonly diffId: string; readonly sizeBytes: number }) {
    const usual = `${directory}/${layer.diffId.slice(7)}.node`
    // Downloads from a manager and from a worker run concurrently, and must not wait for each other.
    this.path = pathsInUse.has(usual) ? `${usual}2` : usual
    pathsInUse.add(this.path)
    this.diffId = layer.diffId
    this.sizeBytes = layer.sizeBytes
  }

  get storedBytes(): number {
    return this.#storedBytes
  }

  get missingBytes(): number {
    return this.sizeBytes - this.#storedBytes
  }

  /** Creates the file, or reads the data that an earlier transfer has left in it. */
  async open(): Promise<void> {
    await appendFile(this.path, '', { mode: 0o600 })
    for await (const bytes of createReadStream(this.path, { highWaterMark: chunkBytes })) {
      this.#count(bytes)
    }
  }

  /** Appends the data. Throws `damaged-data` if the data exceeds the layer's size. */
  async append(source: AsyncIterable<Uint8Array>, onBytes: () => void): Promise<void> {
    const file = await open(this.path, 'a', 0o600)
    try {
      // A write that failed may have left a part of its data.
      await file.truncate(this.#storedBytes)
      for await (const bytes of source) {
        if (bytes.length > this.missingBytes) {
          const text = `layer ${this.diffId} is larger than its stated size of ${this.sizeBytes} bytes`
          throw new CodedError('damaged-data', text)
        }
        await file.appendFile(bytes)
        this.#count(bytes)
        onBytes()
      }
    } finally {
      await file.close()
    }
  }

  /** Reports whether the data matches the layer's digest, and discards it otherwise. Call it once. */
  async verify(): Promise<boolean> {
    const digest = `sha256:${Buffer.from(this.#hash.digest()).toString('hex')}`
    if (digest === this.diffId && this.missingBytes === 0) return true
    this.#hash = createSha256()
    this.#storedBytes = 0
    await writeFile(this.path, '')
    return false
  }

  /**
   * Yields the layer from `offset` on, and waits for data that has not arrived yet. The data has not
   * been verified. Throws `unavailable` if this node's own transfer ends early.
   */
  async *follow(offset: number, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const file = await open(this.path)
    try {
      for (let at = offset; at < this.sizeBytes; ) {
        while (at >= this.#storedBytes && !this.#isClosed) {
          await untilAborted(this.#change.promise, signal)
        }
        const bytes = Buffer.alloc(Math.max(0, Math.min(chunkBytes, this.#storedBytes - at)))
        const { bytesRead } = await file.read(bytes, 0, bytes.length, at)
        if (bytesRead === 0) {
          throw new CodedError('unavailable', `the transfer of layer ${this.diffId} has ended`)
        }
        at += bytesRead
        yield bytes.subarray(0, bytesRead)
      }
    } finally {
      await file.close()
    }
  }

  /** Notifies the followers that no more data will arrive. The file is kept. */
  close(): void {
    pathsInUse.delete(this.path)
    this.#isClosed = true
    this.#change.resolve()
  }

  #count(bytes: Uint8Array): void {
    this.#hash.update(bytes)
    this.#storedBytes += bytes.length
    this.#change.resolve()
    this.#change = Promise.withResolvers()
  }
}

/**
 * Removes the unused files in a directory of partial layers that were last written before `beforeMs`, and
 * reports whether there were any.
 */
export async function removeOldPartials(directory: string, beforeMs: number): Promise<boolean> {
  let hasRemoved = false
  for (const name of await readdir(directory).catch(() => [])) {
    const found = await stat(`${directory}/${name}`).catch(() => undefined)
    if (found === undefined || found.mtimeMs >= beforeMs) continue
    if (pathsInUse.has(`${directory}/${name}`)) continue
    // A transfer from a node that starts during the removal then chooses another name.
    const release = holdPartial(`${directory}/${name}`)
    await removeAll(`${directory}/${name}`).finally(release)
    hasRemoved = true
  }
  return hasRemoved
}
