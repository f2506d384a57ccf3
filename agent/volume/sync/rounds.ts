// A round brings the copy of a volume group up to date. These functions run each side of a round in
// a thread. README.md describes the protocol.

import type { Duplex } from 'node:stream'
import type { CopyState } from '../../../core/machine/volume/order-steps.ts'
import type { Overwrite, SetAsideCause } from '../../../core/object/volume/destruction.ts'
import { type JobOptions, runJob } from '../job.ts'

const program = 'agent/volume/sync/round.worker.ts'

export interface RoundLocation {
  /** The directories of the group's volumes, in the same order on both nodes. */
  readonly directories: readonly string[]
  /**
   * A directory that only the rounds use, and that is created when needed. A primary has one for
   * each copy. Delete the directory of a copy when the copy is promoted or dropped.
   */
  readonly stateDirectory: string
}

export interface SendOptions extends RoundLocation, Pick<JobOptions, 'signal' | 'onProgress'> {
  /** The caller destroys the stream after the round. */
  readonly stream: Duplex
  /** Omit this only if no container can write to the volumes. The round then has a single pass. */
  readonly paused?: JobOptions['paused']
  /** Fills an incomplete copy without a pause, and leaves it incomplete. This prepares a move. */
  readonly isPrecopy?: boolean
}

export interface RoundResult {
  /** False only after a precopy. */
  readonly isComplete: boolean
  /** The age of the state that the copy holds. */
  readonly ageMs: number
  readonly sentBytes: number
  /** The size of the last pass, which predicts the size of a round that follows immediately. */
  readonly lastPassBytes: number
}

export interface ReceiveOptions extends RoundLocation, Pick<JobOptions, 'signal' | 'onProgress'> {
  /** The caller ends the stream after the round, so that the sender gets the last message. */
  readonly stream: Duplex
  /** Called when a round has arrived completely. If it throws, the round does not take effect. */
  readonly beforeApply?: () => Promise<void> | void
  /** What is known about each volume before the round. The round adds the weights. */
  readonly overwrites: readonly Overwrite[]
  /** The positions of the volumes that have no complete state yet, and so need no journal. */
  readonly unfilled?: readonly number[]
}

export interface Received {
  readonly isComplete: boolean
  /** Present if the round was refused. The volumes that have a cause must first be set aside. */
  readonly causes?: readonly (SetAsideCause | undefined)[]
}

export type RoundJob = RoundLocation &
  (
    | { readonly type: 'send'; readonly isRunning: boolean; readonly isPrecopy: boolean }
    | ({ readonly type: 'receive' } & Pick<ReceiveOptions, 'overwrites' | 'unfilled'>)
    | { readonly type: 'finish' }
  )

/**
 * Sends a round, and resolves when the copy is on the other node's disk. Throws `timeout` if the
 * changes do not fit into the pause, `resource-exhausted` if this node has no space for them,
 * `disk-full` if the other node has none, `unavailable` if the connection is lost, and
 * `failed-precondition` if the other node sets its copy aside, after which it accepts a new round.
 */
export function sendRound(options: SendOptions): Promise<RoundResult> {
  const { directories, stateDirectory, paused, isPrecopy = false } = options
  const isRunning = paused !== undefined
  const job: RoundJob = { type: 'send', directories, stateDirectory, isRunning, isPrecopy }
  return runJob(program, job, options)
}

/** Receives a round. The directories must exist, and their content is replaced. */
export function receiveRound(options: ReceiveOptions): Promise<Received> {
  const { directories, stateDirectory, stream, signal, onProgress, beforeApply, overwrites } =
    options
  const { unfilled = [] } = options
  const job: RoundJob = { type: 'receive', directories, stateDirectory, overwrites, unfilled }
  // The thread asks for permission by requesting a pause, because no container uses a copy.
  const paused: JobOptions['paused'] = async (work) => {
    await beforeApply?.()
    return await work(signal)
  }
  return runJob(program, job, { stream, signal, onProgress, paused })
}

/**
 * Applies a round that had arrived completely when `receiveRound` was interrupted, and checks the
 * copy. Call this before any task uses the copy.
 */
export function finishRound(
  options: RoundLocation & Pick<JobOptions, 'signal'>,
): Promise<CopyState> {
  const { directories, stateDirectory, signal } = options
  const job: RoundJob = { type: 'finish', directories, stateDirectory }
  return runJob(program, job, { signal })
}

/** Returns the state that a copy's state directory records. Unlike `finishRound`, it checks no files. */
export function savedState(directory: string, signal: AbortSignal): Promise<CopyState> {
  return runJob(program, { type: 'state', directory } satisfies QueryJob, { signal })
}

/** Returns the sum of `weightOf` for the files below a directory, or below some of its paths. */
export function weighDirectory(
  directory: string,
  signal: AbortSignal,
  paths?: readonly string[],
): Promise<number> {
  return runJob(program, { type: 'weigh', directory, paths } satisfies QueryJob, { signal })
}

export interface QueryJob {
  readonly type: 'weigh' | 'state'
  readonly directory: string
  readonly paths?: readonly string[] | undefined
}
