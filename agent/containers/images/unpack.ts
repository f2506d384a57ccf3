// Unpacking, seen from the main thread: jobs for a thread that is there while there is work, so that
// a million small files never hold up a heartbeat. One job at a time: the disk is the bottleneck, and
// decompression runs in threads of its own anyway.

import type { Worker } from 'node:worker_threads'
import { CodedError, type ErrorCode } from '../../../core/base/error.ts'
import { startWorker } from '../../../net/base/assets.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { Clock } from '../../base/clock.ts'
import type { SparseMap } from './tar/tar-sparse.ts'

/** A piece of a file: archives are read where they lie, also inside of other archives. */
export interface FileRange {
  readonly path: string
  readonly offset: number
  readonly size: number
  /** Of a file with holes in the archive: `size` is that of the file, its pieces lie from `offset` on. */
  readonly holes?: SparseMap
}

export type UnpackJob =
  | {
      readonly type: 'unpack'
      readonly archive: FileRange
      /** The layer's folder, which must not be there yet. */
      readonly into: string
      /** What the unpacked archive must be; absent if nobody knows. */
      readonly diffId?: string
      readonly limits: { readonly bytesMax: number; readonly entriesMax: number }
    }
  /** Folders of an image's layers, the lowest first, which get owners and modes from below. */
  | { readonly type: 'settle'; readonly layers: readonly string[] }
  | { readonly type: 'remove'; readonly path: string }

export interface UnpackResult {
  readonly diffId: string
  /** Of all files' contents. */
  readonly sizeBytes: number
  /** Of the archive, not compressed. */
  readonly archiveBytes: number
}

export type UnpackAnswer =
  | { readonly type: 'done'; readonly result: UnpackResult }
  | { readonly type: 'failed'; readonly code: ErrorCode; readonly message: string }

export interface Unpacker {
  /**
   * Does a job; all of it is on the disk when it resolves. Throws invalid-argument, damaged-data,
   * too-large, disk-full, not-supported; what it had made is left for its caller to remove.
   */
  readonly run: (job: UnpackJob, signal: AbortSignal) => Promise<UnpackResult>
  readonly close: () => Promise<void>
}

const program = 'agent/containers/images/unpack.worker.ts'
/** A thread costs some 10 MB: it goes when nothing comes. */
const idleMs = 3_000
/** The worker's heap; contents never lie in it for long. */
const heapMegabytes = { maxYoungGenerationSizeMb: 8, maxOldGenerationSizeMb: 128 }

export function createUnpacker(clock: Pick<Clock, 'after'>): Unpacker {
  const slots = createSemaphore(1)
  let worker: Worker | undefined
  let stopWaiting: () => void = () => undefined

  const end = async (): Promise<void> => {
    const ended = worker
    worker = undefined
    ended?.ref()
    await ended?.terminate()
  }
  const start = (): Worker => {
    const started = startWorker(program, { resourceLimits: heapMegabytes })
    // Also between two jobs (no memory): the next one then starts another.
    started.on('error', () => undefined)
    started.once('exit', () => {
      if (worker === started) worker = undefined
    })
    return started
  }
  const work = async (job: UnpackJob, signal: AbortSignal): Promise<UnpackResult> => {
    stopWaiting()
    worker ??= start()
    // It keeps the process alive while it works, and not while it waits for work.
    worker.ref()
    const answer = await answerOf(worker, job, signal).catch(async (error: unknown) => {
      // It may be in the midst of the job still, and nobody wants that any more.
      await end()
      throw error
    })
    worker.unref()
    stopWaiting = clock.after(idleMs, () => void end())
    if (answer.type === 'done') return answer.result
    throw new CodedError(answer.code, answer.message)
  }

  return {
    run: (job, signal) => slots.run(() => work(job, signal), signal),
    close: async () => {
      stopWaiting()
      await end()
    },
  }
}

function answerOf(worker: Worker, job: UnpackJob, signal: AbortSignal): Promise<UnpackAnswer> {
  return new Promise((resolve, reject) => {
    const settle = (done: () => void): void => {
      signal.removeEventListener('abort', abort)
      worker.off('message', take).off('error', fail).off('exit', vanish)
      done()
    }
    const take = (answer: UnpackAnswer): void => settle(() => resolve(answer))
    const fail = (error: unknown): void => settle(() => reject(error))
    const vanish = (): void => fail(new CodedError('unavailable', 'unpacking was ended'))
    const abort = (): void => fail(signal.reason)
    worker.on('message', take).on('error', fail).on('exit', vanish)
    signal.addEventListener('abort', abort, { once: true })
    worker.postMessage(job)
  })
}
