// Runs file work in a thread that exists only during the job, so that a large volume never delays
// the node's heartbeats. The thread's program calls `serveJob` from job-thread.ts.

import type { Duplex, Readable } from 'node:stream'
import type { Worker } from 'node:worker_threads'
import { CodedError } from '../../core/base/error.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { startWorker } from '../../net/base/assets.ts'
import { libc } from '../../net/native/ffi.ts'
import { collectEagerly, noteBuffer } from '../../net/native/gc-pressure.ts'
import { relayPathMessage } from '../base/path-process.ts'
import { optimizeHotLoops } from '../base/small-machine.ts'
import type { Progress } from './contracts.ts'
import {
  errorOf,
  failureOf,
  type MainMessage,
  type ThreadMessage,
  windowBytes,
} from './job-messages.ts'

export interface JobOptions {
  /** Terminates the thread wherever it is, as a crash would. */
  readonly signal: AbortSignal
  readonly onProgress?: ((progress: Progress) => void) | undefined
  readonly onSlow?: (() => void) | undefined
  /** Runs `work` while the containers are paused. Without it, the thread's `paused` pauses nothing. */
  readonly paused?: (<T>(work: (signal: AbortSignal) => Promise<T>) => Promise<T>) | undefined
  /** Becomes the thread's stream. It ends if the thread ends it, and the caller must destroy it. */
  readonly stream?: Duplex | undefined
  /** Consumes the thread's standard output, which ends when the thread exits. */
  readonly readOutput?: ((output: Readable) => Promise<void>) | undefined
}

/**
 * Runs a program such as "agent/volume/sync/round.worker.ts". Settles after the thread has exited,
 * the containers have continued, and the thread's output has been written to the stream.
 */
export async function runJob<Result>(
  program: string,
  input: unknown,
  { signal, onProgress, onSlow, paused, stream, readOutput }: JobOptions,
): Promise<Result> {
  signal.throwIfAborted()
  // Memory that earlier work has freed would add to the peak of this job.
  libc().malloc_trim(0n)
  const resourceLimits = { maxYoungGenerationSizeMb: 6 }
  const stdout = readOutput !== undefined
  const worker = startWorker(program, { workerData: input, resourceLimits, stdout })
  worker.once('exit', optimizeHotLoops())
  const post = (message: MainMessage): void => worker.postMessage(message)
  const outcome = Promise.withResolvers<Result>()
  let resume = Promise.withResolvers<void>()
  let pausing = Promise.resolve()

  const pause = async (resumed: Promise<void>): Promise<void> => {
    const work = (limit: AbortSignal): Promise<void> => {
      post({ type: 'paused' })
      return untilAborted(resumed, limit)
    }
    try {
      await (paused === undefined ? work(signal) : paused(work))
      post({ type: 'resumed' })
    } catch (error) {
      post({ type: 'resumed', failure: failureOf(error, 'timeout') })
    }
  }
  worker.on('message', (message: ThreadMessage) => {
    if (message.type === 'progress') onProgress?.(message.progress)
    else if (message.type === 'slow') onSlow?.()
    else if (message.type === 'path') relayPathMessage(message)
    else if (message.type === 'done') outcome.resolve(message.result as Result)
    else if (message.type === 'failed') outcome.reject(errorOf(message.failure))
    else if (message.type === 'resume') resume.resolve()
    else if (message.type === 'pause') {
      resume = Promise.withResolvers()
      pausing = pause(resume.promise)
    }
  })
  worker.on('error', (error) => outcome.reject(errorOf(failureOf(error))))
  worker.on('exit', () => {
    outcome.reject(new CodedError('internal', `the thread of ${program} exited without a result`))
  })
  const reading = readOutput?.(worker.stdout)
  reading?.catch(outcome.reject)
  const disconnect = stream && connect(worker, stream)
  const stopCollecting = collectEagerly()
  try {
    return await untilAborted(outcome.promise, signal)
  } finally {
    stopCollecting()
    disconnect?.()
    worker.removeAllListeners('message')
    outcome.promise.catch(() => undefined)
    await worker.terminate()
    resume.resolve()
    await pausing
    libc().malloc_trim(0n)
    await reading
  }
}

/** Relays a stream to and from the thread. Returns a function that stops relaying. */
function connect(worker: Worker, stream: Duplex): () => void {
  const post = (message: MainMessage): void => worker.postMessage(message)
  let pendingBytes = 0
  const onData = (chunk: Uint8Array): void => {
    const bytes = new Uint8Array(chunk)
    pendingBytes += bytes.length
    noteBuffer(bytes.length)
    worker.postMessage({ type: 'data', bytes } satisfies MainMessage, [bytes.buffer])
    if (pendingBytes >= windowBytes) stream.pause()
  }
  const onEnd = (): void => post({ type: 'end' })
  const onClose = (): void => {
    const error = stream.errored ?? new CodedError('unavailable', 'the connection was closed')
    post({ type: 'broken', failure: failureOf(error, 'unavailable') })
  }
  worker.on('message', (message: ThreadMessage) => {
    if (message.type === 'end') stream.end()
    else if (message.type === 'data') {
      const sizeBytes = message.bytes.length
      noteBuffer(sizeBytes)
      stream.write(message.bytes, () => post({ type: 'acknowledged', sizeBytes }))
    } else if (message.type === 'acknowledged') {
      pendingBytes -= message.sizeBytes
      if (pendingBytes < windowBytes) stream.resume()
    }
  })
  // The error listener stays, because a write can still fail after the job has ended.
  stream.on('error', () => undefined)
  stream.on('data', onData).on('end', onEnd).on('close', onClose).resume()
  if (stream.readableEnded) onEnd()
  if (stream.destroyed) onClose()
  return () => void stream.off('data', onData).off('end', onEnd).off('close', onClose).pause()
}
