// A primary and a copy in one process. Both sides of a round run in the test's thread, so that a
// test can run hundreds of rounds, and can cut or alter the connection at any byte.

import { mkdirSync } from 'node:fs'
import { Duplex } from 'node:stream'
import type { Job } from '../../../../agent/volume/job-thread.ts'
import { Copy } from '../../../../agent/volume/sync/copy.ts'
import { receive } from '../../../../agent/volume/sync/receiver.ts'
import {
  type ReceiveOptions,
  type RoundLocation,
  type RoundResult,
  receiveRound,
  type SendOptions,
  sendRound,
} from '../../../../agent/volume/sync/rounds.ts'
import { send } from '../../../../agent/volume/sync/sender.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { CopyState } from '../../../../core/machine/volume/order-steps.ts'

export interface Pair {
  readonly primary: RoundLocation
  readonly copy: RoundLocation
  /** The directory of the first volume on each side. */
  readonly from: string
  readonly to: string
}

export function makePair(directory: string, volumeCount = 1): Pair {
  const side = (name: string): RoundLocation => {
    const directories = Array.from({ length: volumeCount }, (_, at) => `${directory}/${name}/${at}`)
    for (const path of directories) mkdirSync(path, { recursive: true })
    return { directories, stateDirectory: `${directory}/${name}/state` }
  }
  const [from, to] = [`${directory}/primary/0`, `${directory}/copy/0`]
  return { primary: side('primary'), copy: side('copy'), from, to }
}

/** Returns the two ends of a connection that breaks after `limitBytes` in both directions together. */
export function connect(limitBytes = Infinity): readonly [Duplex, Duplex] {
  let leftBytes = limitBytes
  const end = (other: () => Duplex): Duplex =>
    new Duplex({
      read: () => undefined,
      write: (chunk: Buffer, _, callback) => {
        if (leftBytes > 0) other().push(chunk.subarray(0, leftBytes))
        leftBytes -= chunk.length
        if (leftBytes >= 0) return callback()
        other().push(null)
        callback(new CodedError('unavailable', 'the connection was cut'))
      },
      destroy: (error, callback) => {
        other().push(null)
        callback(error)
      },
    }).on('error', () => undefined)
  const ends: readonly [Duplex, Duplex] = [end(() => ends[1]), end(() => ends[0])]
  return ends
}

export function jobOf(stream: Duplex, paused: Job['paused'] = async (work) => await work()): Job {
  return { stream, paused, progress: () => undefined }
}

export interface RoundOptions {
  readonly paused?: Job['paused'] | undefined
  readonly permit?: Job['paused']
  readonly isPrecopy?: boolean
  readonly limitBytes?: number
  readonly unfilled?: readonly number[]
}

/** Runs a round, and returns when both sides have ended. Throws the sender's error. */
export async function runRound(pair: Pair, options: RoundOptions = {}): Promise<RoundResult> {
  const { paused, permit, isPrecopy = false, limitBytes, unfilled } = options
  const [left, right] = connect(limitBytes)
  const input = {
    ...pair.primary,
    type: 'send',
    isRunning: paused !== undefined,
    isPrecopy,
  } as const
  const sending = send(input, jobOf(left, paused)).finally(() => left.destroy())
  const receiving = receive(
    { ...pair.copy, overwrites: [], unfilled },
    jobOf(right, permit),
  ).finally(() => right.destroy())
  await Promise.allSettled([sending, receiving])
  return await sending
}

/** Works like `runRound`, but through the public functions, with a thread on each side. */
export async function runThreads(
  pair: Pair,
  sender: Partial<SendOptions> = {},
  receiver: Partial<ReceiveOptions> = {},
): Promise<RoundResult> {
  const { signal } = new AbortController()
  const [left, right] = connect()
  const sending = sendRound({ ...pair.primary, stream: left, signal, ...sender })
  const receiving = receiveRound({
    ...pair.copy,
    overwrites: [],
    stream: right,
    signal,
    ...receiver,
  })
  await Promise.allSettled([
    sending.finally(() => left.destroy()),
    receiving.finally(() => right.destroy()),
  ])
  return await sending
}

export async function finish(location: RoundLocation): Promise<CopyState> {
  const copy = new Copy(location)
  try {
    await copy.finish()
    return copy.inspect().state
  } finally {
    copy.close()
  }
}
