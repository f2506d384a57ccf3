// The thread's side of a job. See job.ts for the main thread's side.

import { Duplex } from 'node:stream'
import { finished } from 'node:stream/promises'
import { type MessagePort, parentPort, workerData } from 'node:worker_threads'
import { assert } from '../../core/base/assert.ts'
import { steadyMs } from '../../net/linux/clock.ts'
import { collectEagerly, limitGrowth, noteBuffer } from '../../net/native/gc-pressure.ts'
import type { Progress } from './contracts.ts'
import {
  errorOf,
  type Failure,
  failureOf,
  type MainMessage,
  type ThreadMessage,
  windowBytes,
} from './job-messages.ts'

export interface Job {
  /** Reports progress. Frequent calls are cheap, and the last one is always delivered. */
  readonly progress: (progress: Progress) => void
  /**
   * Runs `work` while the containers are paused, one call at a time. Rejects with `timeout` if the
   * containers continued before `work` ended. Whatever `work` has read must then be discarded.
   */
  readonly paused: <T>(work: () => Promise<T> | T) => Promise<T>
  /** Reports that the job is waiting for a slow server or disk. */
  readonly noteSlow: () => void
  readonly stream: Duplex
}

const progressIntervalMs = 200

/** Runs the job with the input of `runJob`, and returns its result or error to the main thread. */
export function serveJob<Input, Result>(run: (input: Input, job: Job) => Promise<Result>): void {
  const port = parentPort
  assert(port !== null, 'a job runs in a worker thread')
  const post = (message: ThreadMessage): void => port.postMessage(message)
  collectEagerly()
  const stream = openStream(port)
  let latest: Progress | undefined
  let reportedAtMs = -Infinity
  const progress = (next: Progress): void => {
    latest = next
    if (steadyMs() - reportedAtMs < progressIntervalMs) return
    reportedAtMs = steadyMs()
    limitGrowth()
    post({ type: 'progress', progress: next })
  }
  const finish = async (message: ThreadMessage): Promise<void> => {
    if (stream.writable) await new Promise((resolve) => stream.write(new Uint8Array(), resolve))
    else await finished(stream, { readable: false }).catch(() => undefined)
    if (latest !== undefined) post({ type: 'progress', progress: latest })
    post(message)
  }
  const noteSlow = (): void => post({ type: 'slow' })
  void run(workerData, {
    progress,
    paused: (work) => runPaused(port, work),
    noteSlow,
    stream,
  }).then(
    (result) => finish({ type: 'done', result }),
    (error: unknown) => finish({ type: 'failed', failure: failureOf(error) }),
  )
}

async function runPaused<T>(port: MessagePort, work: () => Promise<T> | T): Promise<T> {
  const paused = Promise.withResolvers<Failure | undefined>()
  const resumed = Promise.withResolvers<Failure | undefined>()
  const listen = (message: MainMessage): void => {
    if (message.type === 'paused') paused.resolve(undefined)
    if (message.type !== 'resumed') return
    port.off('message', listen)
    paused.resolve(message.failure)
    resumed.resolve(message.failure)
  }
  port.on('message', listen).postMessage({ type: 'pause' } satisfies ThreadMessage)
  const refusal = await paused.promise
  if (refusal !== undefined) throw errorOf(refusal)
  const [outcome] = await Promise.allSettled([Promise.resolve().then(work)])
  port.postMessage({ type: 'resume' } satisfies ThreadMessage)
  const failure = await resumed.promise
  if (outcome.status === 'rejected') throw outcome.reason
  if (failure !== undefined) throw errorOf(failure)
  return outcome.value
}

function openStream(port: MessagePort): Duplex {
  const post = (message: ThreadMessage): void => port.postMessage(message)
  let receivedBytes = 0
  let pendingBytes = 0
  let hasEnded = false
  let failure: Error | undefined
  let onWritable: ((error?: Error | null) => void) | undefined
  const acknowledge = (): void => {
    if (receivedBytes > 0) post({ type: 'acknowledged', sizeBytes: receivedBytes })
    receivedBytes = 0
  }
  const release = (error?: Error | null): void => {
    const callback = onWritable
    onWritable = undefined
    callback?.(error)
  }
  const stream = new Duplex({
    read: acknowledge,
    write: (chunk: Uint8Array, _, callback) => {
      if (failure !== undefined) return callback(failure)
      const bytes = new Uint8Array(chunk)
      pendingBytes += bytes.length
      noteBuffer(bytes.length)
      if (bytes.length > 0) port.postMessage({ type: 'data', bytes }, [bytes.buffer])
      if (pendingBytes < windowBytes) callback()
      else onWritable = callback
    },
    final: (callback) => {
      post({ type: 'end' })
      callback()
    },
    destroy: (error, callback) => {
      release(error ?? new Error('the stream was closed'))
      callback(error)
    },
  })
  // Readers and writers receive the error, so it need not end the thread.
  stream.on('error', () => undefined)
  port.on('message', (message: MainMessage) => {
    if (message.type === 'data') {
      receivedBytes += message.bytes.length
      noteBuffer(2 * message.bytes.length)
      stream.push(message.bytes)
    } else if (message.type === 'acknowledged') {
      pendingBytes -= message.sizeBytes
      if (pendingBytes < windowBytes) release()
    } else if (message.type === 'end') {
      hasEnded = true
      stream.push(null)
    } else if (message.type === 'broken') {
      failure = errorOf(message.failure)
      // After a clean end, the remaining input can still be read, and only writes fail.
      if (!hasEnded) stream.destroy(failure)
    }
  })
  return stream
}
