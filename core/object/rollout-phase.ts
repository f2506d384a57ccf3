// Derives the phase of a rollout from its stored fields, which released managers also read and write.
// core/command/stack/rollout.ts makes the transitions.
//
//                               .--nothing is awaited, but a service was changed by hand--> altered
//                               |
//   applying --last batch--> watching --every service has proved itself--> good
//      |                        |                                           ^
//      | a later batch          | a service fails,                          |
//      | is refused             | or the time is up                         |
//      v                        v                                           |
//   incomplete               failing --every service has recovered----------'
//                               |
//                               '--nothing is awaited, but a service was changed by hand--> failed
//
// A rollout that fits into one batch is never stored as `applying`, and one that awaits no service skips
// `watching`. A new rollout can replace the old one in any phase. The automatic return is such a new
// rollout, so `failing` and `incomplete` are stored only if the stack has not returned.

import { defined } from '../base/defined.ts'
import type { Rollout, StackHistory } from './stack-revision.ts'

export type RolloutPhase =
  /** The services of the revision before `cursor` have been applied, and the others have not. */
  | { readonly type: 'applying'; readonly cursor: number }
  /** All steps have been applied, and some services have yet to prove themselves. */
  | { readonly type: 'watching' }
  /** Every awaited service has proved itself. */
  | { readonly type: 'good' }
  /** Nothing has failed, but a change by hand has left the revision without a proof. */
  | { readonly type: 'altered' }
  | FailedPhase

export interface FailedPhase {
  /**
   * - `failing`: a service has failed, and the leader keeps watching because it may recover.
   * - `failed`: nothing is left to watch, so the failure is final.
   * - `incomplete`: a batch was refused, so only some services have their new specs.
   */
  readonly type: 'failing' | 'failed' | 'incomplete'
  /** The first failure of the rollout. */
  readonly failure: string
  /** The reason why the automatic return was refused, if one was attempted. */
  readonly returnProblem?: string
}

export function phaseOf(rollout: Rollout): RolloutPhase {
  const { cursor, awaited, failure, returnProblem, isAltered, isIncomplete } = rollout
  if (cursor !== undefined) return { type: 'applying', cursor }
  const isWatched = Object.keys(awaited).length > 0
  if (failure === undefined)
    return { type: isWatched ? 'watching' : isAltered ? 'altered' : 'good' }
  const type = isIncomplete ? 'incomplete' : isWatched ? 'failing' : 'failed'
  return { type, failure, ...defined({ returnProblem }) }
}

/** Reports whether the leader still applies steps or watches services. */
export function isOpenRollout(rollout: Rollout): boolean {
  const { type } = phaseOf(rollout)
  return type === 'applying' || type === 'watching' || type === 'failing'
}

/** Returns the phase of a stack's latest rollout if that rollout has failed. */
export function failedPhaseOf(history: StackHistory | undefined): FailedPhase | undefined {
  if (history === undefined) return undefined
  const phase = phaseOf(history.rollout)
  return 'failure' in phase ? phase : undefined
}

/** Reports whether the stack is in an automatic return that has not failed. */
export function isReturning(history: StackHistory | undefined): boolean {
  if (history?.rollout.intent !== 'return') return false
  const { type } = phaseOf(history.rollout)
  return type === 'applying' || type === 'watching'
}
