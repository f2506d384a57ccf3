// Frees disk space before it runs out, by removing data that the node can do without. The sources
// of such data are tried in order, one item at a time, until enough space is free:
//
//   logs of finished tasks --> writable layers of finished tasks --> unused images
//
// Space is freed before a write of known size, after a write that has failed, and on a timer. The
// timer makes room for the writers that cannot ask, such as container logs and the Raft log.

import { statfs } from 'node:fs/promises'
import { hostname } from 'node:os'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import { isNoSpace } from '../storage/disk.ts'
import type { LogEntry, LogOptions } from './executor.ts'

export interface DiskSpace {
  readonly totalBytes: number
  readonly freeBytes: number
}

/** Removes the least valuable item of one kind. Returns false if there is nothing to remove. */
export type SpaceSource = () => Promise<boolean>

export interface DiskReclaimerOptions {
  /** Returns the size and free space of the disk. */
  readonly space: () => Promise<DiskSpace>
  /** Returns the sources in the order in which they are used up. */
  readonly sources: () => readonly SpaceSource[]
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}

/**
 * The fraction of the disk that is kept free if possible. The amount is capped, because a large
 * disk is in no danger while gigabytes are free.
 */
const spareShare = 0.15
const spareBytesMax = 2 * 1024 ** 3
/**
 * At least this much is kept free, because `agent doctor` reports a fault below 100 MB. The minimum
 * does not apply if it would be more than half of the disk.
 */
const spareBytesMin = 112 * 1024 ** 2
/** The next check is due when a writer of this speed could have used up the surplus space. */
const writeBytesPerMs = 100_000
const checkMsMin = 1_000
const checkMsMax = 60_000
/**
 * Logs and writable layers below this size are never removed. They would free little space, and a
 * short log is often the only explanation of a crash.
 */
export const reclaimedBytesMin = 64 * 1024

const neverAborted = new AbortController().signal

export class DiskReclaimer {
  readonly #options: DiskReclaimerOptions
  readonly #turn = createSemaphore(1)
  #removedCount = 0
  #cancelCheck: (() => void) | undefined
  #isClosed = false

  constructor(options: DiskReclaimerOptions) {
    this.#options = options
  }

  /** Checks the free space now and then regularly, until `close` is called. */
  watch(): void {
    void this.makeRoom(0).then((surplusBytes) => {
      if (this.#isClosed) return
      const waitMs = Math.min(checkMsMax, Math.max(checkMsMin, surplusBytes / writeBytesPerMs))
      this.#cancelCheck = this.#options.clock.after(waitMs, () => this.watch())
    })
  }

  close(): void {
    this.#isClosed = true
    this.#cancelCheck?.()
  }

  /**
   * Frees space for a write of `comingBytes`, as far as possible. Returns the space beyond the
   * desired amount, which is negative if too little could be freed. Failures are only logged.
   */
  makeRoom(comingBytes: number): Promise<number> {
    // Nothing is given up for a write that would not even fit on the empty disk.
    return this.#reclaim(({ totalBytes }) => (comingBytes > totalBytes ? 0 : comingBytes))
  }

  /**
   * Makes room for an estimated number of bytes, and runs `write`. If the disk is full anyway, the
   * write is repeated as long as more space can be freed. A failed write must leave nothing behind.
   */
  async withRoom<T>(estimatedBytes: number, write: () => Promise<T>): Promise<T> {
    await this.makeRoom(estimatedBytes)
    for (;;) {
      const countBefore = this.#removedCount
      try {
        return await write()
      } catch (error) {
        if (!isDiskFull(error)) throw error
        // The write needs more than the free space, so that space is doubled.
        await this.#reclaim(({ freeBytes, totalBytes }) =>
          estimatedBytes > totalBytes ? 0 : 2 * freeBytes,
        )
        if (this.#removedCount === countBefore) throw error
      }
    }
  }

  async #reclaim(neededBytesOf: (space: DiskSpace) => number): Promise<number> {
    const { space, sources, log } = this.#options
    const work = async (): Promise<number> => {
      let now = await space()
      const wantedBytes = neededBytesOf(now) + spareBytesOf(now)
      for (const removeOne of sources()) {
        while (now.freeBytes < wantedBytes && !this.#isClosed && (await this.#try(removeOne))) {
          this.#removedCount += 1
          now = await space()
        }
      }
      return now.freeBytes - wantedBytes
    }
    return await this.#turn.run(work, neverAborted).catch((error: unknown) => {
      log('debug', 'disk.space-unknown', { reason: reasonOf(error) })
      return Infinity
    })
  }

  /** Runs a source. A source that fails must not keep the later sources from freeing space. */
  async #try(removeOne: SpaceSource): Promise<boolean> {
    try {
      return await removeOne()
    } catch (error) {
      this.#options.log('warn', 'disk.cleanup-failed', { reason: reasonOf(error) })
      return false
    }
  }
}

function spareBytesOf({ totalBytes }: DiskSpace): number {
  const leastBytes = totalBytes >= 2 * spareBytesMin ? spareBytesMin : 0
  return Math.min(spareBytesMax, Math.max(leastBytes, totalBytes * spareShare))
}

/** Returns the size and free space of the disk that holds a directory. */
export async function spaceAt(directory: string): Promise<DiskSpace> {
  const { blocks, bavail, bsize } = await statfs(directory)
  return { totalBytes: blocks * bsize, freeBytes: bavail * bsize }
}

export function isDiskFull(error: unknown): boolean {
  return hasCode(error, 'disk-full') || isNoSpace(error)
}

/** Returns a `disk-full` error that names this node, followed by the message of `error`. */
export function nodeDiskFull(error: unknown): CodedError {
  if (hasCode(error, 'disk-full') && error.detail['node'] !== undefined) return error
  const node = hostname()
  const isReadOnly = [error, Object(error).cause].some((each) => codeOf(each) === 'EROFS')
  const text = `the disk of node ${node} is ${isReadOnly ? 'read-only' : 'full'}: ${reasonOf(error)}`
  return new CodedError('disk-full', text, { cause: error, detail: { node } })
}

/**
 * Returns the line that takes the place of a removed log, or nothing if the options exclude that
 * line. `endedAtMs` is the time at which the task's container exited.
 */
export function removedLogNotice(endedAtMs: number, options: LogOptions): readonly LogEntry[] {
  const { stderr, tail, sinceMs = -Infinity, untilMs = Infinity } = options
  if (tail === 0 || endedAtMs < sinceMs || endedAtMs > untilMs) return []
  const text = `Skep removed the log of this finished task to free disk space on node ${hostname()}.\n`
  const time = new Date(endedAtMs).toISOString().replace('Z', '000000Z')
  return [{ stream: stderr ? 'stderr' : 'stdout', time, data: Buffer.from(text) }]
}
