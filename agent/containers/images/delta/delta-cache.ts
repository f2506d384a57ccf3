// Computes each delta once, and serves it to any number of nodes while it is still being written. The files
// are among the partial layers, which are removed after a day, or earlier if the disk runs low.

import { type FileHandle, open, rename, rm } from 'node:fs/promises'
import { untilAborted } from '../../../../net/base/abort.ts'
import { createSemaphore } from '../../../../net/base/semaphore.ts'
import { exists, ignoreAbsent } from '../../../base/async-files.ts'
import { holdPartial } from '../partial-layer.ts'
import { withSpaceCheck } from '../spool.ts'
import { bodyBytesOf, decodeHead, headBytes } from './delta-format.ts'

/** A delta that is being written. */
interface Growing {
  /** The size of the complete segments. */
  sizeBytes: number
  change: PromiseWithResolvers<void>
  isEnded: boolean
}

const chunkBytes = 128 * 1024

export class DeltaCache {
  readonly #directory: string
  readonly #growing = new Map<string, Growing>()
  /** A writer needs about 25 MB. */
  readonly #writers = createSemaphore(1)

  constructor(directory: string) {
    this.#directory = directory
  }

  /**
   * Yields the delta from the segment on that contains `offset`, and ends early if it could not be written.
   * Calls `compute` only if the delta is missing. The computation continues if the caller leaves.
   */
  async *read(
    name: string,
    request: {
      readonly offset: number
      /** The bytes to omit after the head of the first segment. */
      readonly skip: number
      readonly compute: () => AsyncIterable<Uint8Array>
      readonly onFailure: (error: unknown) => void
      readonly signal: AbortSignal
    },
  ): AsyncGenerator<Uint8Array> {
    const { offset, compute, onFailure, signal } = request
    const path = `${this.#directory}/${name}.delta`
    const growing = this.#growing.get(path) ?? this.#begin(path, compute, onFailure)
    const reach = async (at: number): Promise<void> => {
      while (growing.sizeBytes <= at && !growing.isEnded)
        await untilAborted(growing.change.promise, signal)
    }
    await reach(0)
    const file =
      (await open(`${path}.new`).catch(ignoreAbsent)) ?? (await open(path).catch(ignoreAbsent))
    if (file === undefined) return
    try {
      for (let [at, skip] = [0, request.skip]; ; ) {
        await reach(at)
        const head = await readAt(file, at, headBytes)
        if (head.length < headBytes) return
        const { start, outputBytes, partBytes } = decodeHead(head)
        const end = at + headBytes + bodyBytesOf({ partBytes })
        if (skip > 0 && start + outputBytes > offset) {
          yield head
          at += headBytes + skip
          skip = 0
        }
        for (; at < end && start + outputBytes > offset; at += chunkBytes)
          yield await readAt(file, at, Math.min(chunkBytes, end - at))
        at = end
      }
    } finally {
      await file.close()
    }
  }

  #begin(
    path: string,
    compute: () => AsyncIterable<Uint8Array>,
    onFailure: (error: unknown) => void,
  ): Growing {
    const growing: Growing = { sizeBytes: 0, change: Promise.withResolvers(), isEnded: false }
    this.#growing.set(path, growing)
    const release = holdPartial(`${path}.new`)
    const write = async (): Promise<void> => {
      const file = await open(`${path}.new`, 'w', 0o600)
      try {
        for await (const segment of withSpaceCheck(compute(), this.#directory)) {
          await file.writeFile(segment)
          growing.sizeBytes += segment.length
          growing.change.resolve()
          growing.change = Promise.withResolvers()
        }
        await file.sync()
      } finally {
        await file.close()
      }
      await rename(`${path}.new`, path)
    }
    exists(path)
      .then((isCached) =>
        isCached ? undefined : this.#writers.run(write, new AbortController().signal),
      )
      .catch(async (error: unknown) => {
        onFailure(error)
        await rm(`${path}.new`, { force: true }).catch(() => undefined)
      })
      .finally(() => {
        release()
        this.#growing.delete(path)
        growing.isEnded = true
        growing.change.resolve()
      })
    return growing
  }
}

async function readAt(file: FileHandle, position: number, length: number): Promise<Buffer> {
  const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(length), 0, length, position)
  return buffer.subarray(0, bytesRead)
}
