// Edits the history of a stack: which revision is current, and which verdict each revision has.
//
// `good` names the revision to which a failed rollout returns. It therefore moves only to a revision
// whose services have all proved themselves, and the revision that it names is never marked as failed.

import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { phaseOf } from '../object/rollout-phase.ts'
import { type Revision, revisionOf, type StackHistory } from '../object/stack-revision.ts'

/** A history that may not have had a rollout yet. */
export type Past = Pick<StackHistory, 'revisions'> & Partial<StackHistory>

/** Makes a revision the current one. If it has proved itself before, it is also the last good one. */
export function withCurrent(past: Past, current: number): Past & Pick<StackHistory, 'current'> {
  return {
    ...past,
    current,
    ...(past.pilot === undefined &&
      revisionOf(past, current)?.verdict === 'good' && { good: current }),
  }
}

export function amended(
  history: StackHistory,
  number: number,
  fields: Partial<Revision>,
): StackHistory {
  const revisions = history.revisions.map((each) =>
    each.number === number ? { ...each, ...fields } : each,
  )
  return { ...history, revisions }
}

/** Records a failure if there is one, and otherwise a success if nothing more is awaited. */
export function withVerdict(history: StackHistory, failure: string | undefined): StackHistory {
  return failure === undefined ? withProgress(history) : withFailure(history, failure)
}

/** Marks the rollout as failed. The first reason is kept, because later ones are often its effects. */
export function withFailure(history: StackHistory, reason: string): StackHistory {
  const { current, rollout } = history
  const { failure = sanitizeText(reason, limits.reasonCharactersMax) } = rollout
  const failed = { ...history, rollout: { ...rollout, failure } }
  // A revision that has worked before fails for an outside reason, and remains the best target.
  return current === history.good
    ? failed
    : amended(failed, current, { verdict: 'failed', failure })
}

/** Marks the current revision as good if all of its awaited services have proved themselves. */
export function withProgress(history: StackHistory): StackHistory {
  const { current } = history
  // An earlier failure does not count. A service may recover, for example when its database has started.
  const { failure: _failure, returnProblem: _problem, ...rollout } = history.rollout
  if (phaseOf(rollout).type !== 'good') return history
  // A pilot says too little about the other nodes to become the target of a rollback.
  const isPilot = history.pilot !== undefined
  const revisions = history.revisions.map((each): Revision => {
    const { failure: _reason, isRestored: _restored, withdrawnWith, ...recovered } = each
    if (withdrawnWith === current) return { ...recovered, verdict: 'good' }
    if (each.number !== current) return each
    return { ...recovered, verdict: isPilot && each.verdict !== 'good' ? 'unproven' : 'good' }
  })
  return { ...history, revisions, ...(!isPilot && { good: current }), rollout }
}
