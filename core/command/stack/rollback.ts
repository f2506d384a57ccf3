// Turns a user's `stack rollback` into the command that the leader runs.

import { present } from '../../base/assert.ts'
import { CodedError } from '../../base/error.ts'
import { isTaskChange } from '../../control/task-change.ts'
import { isOpenRollout } from '../../object/rollout-phase.ts'
import {
  goodBefore,
  type RevisionCommand,
  revisionOf,
  type StackHistory,
} from '../../object/stack-revision.ts'
import { isSameService } from '../../spec/same-service.ts'
import { plannedChangeWarnings } from '../../stack/change-warnings.ts'
import { plannedExposureWarnings } from '../../stack/exposures.ts'
import { planStack } from '../../stack/plan.ts'
import { requireHistory, type StackProposal } from '../../stack/proposal.ts'
import type { StackState } from '../../stack/state.ts'
import { baseOf, contentOf } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { restorableOf } from './restorable.ts'

/** Throws `not-found` or `failed-precondition` if there is no such revision. */
export function proposeRollback(
  view: View,
  state: StackState,
  asked: number | undefined,
): StackProposal {
  const { stack, isConfined } = state
  const history = requireHistory(view, stack)
  const revision = revisionOf(history, asked ?? defaultTarget(view, state, history))
  if (revision === undefined) {
    const kept = `the kept revisions are ${history.revisions.map(({ number }) => number).join(', ')}, which "agent stack history ${stack}" describes`
    if (asked !== undefined)
      throw new CodedError('not-found', `stack ${stack} has no revision ${asked}: ${kept}`)
    const text = `stack ${stack} runs revision ${history.current}, and has no earlier revision that worked: ${kept}`
    throw new CodedError('conflict', text)
  }
  if (history.pilot !== undefined && revision.number !== history.pilot.base) {
    const text = `stack ${stack} has a pilot, which can return only to revision ${history.pilot.base} of the other nodes: omit the revision`
    throw new CodedError('conflict', text)
  }
  const options = { intent: 'rollback', isRepeating: false } as const
  const apply: RevisionCommand = {
    type: 'stack.apply',
    stack,
    base: baseOf(view, stack),
    parts: [],
    revisions: [],
    target: revision.number,
    isGuarded: false,
    ...options,
  }
  const { content, warnings } = restorableOf(revision, { view, stack, isConfined })
  const plan = planStack(state, content, options)
  const { number, verdict } = revision
  const good = history.revisions.findLast(
    (each) => each.verdict === 'good' && each.number !== history.current,
  )
  const other = good === undefined ? '' : ` The last good one is revision ${good.number}.`
  const unproven = revision.isRestored
    ? 'comes from the restored cluster state, and may be older than the data on the nodes'
    : 'has never been confirmed as healthy'
  const doubt =
    verdict === 'good'
      ? []
      : [`Revision ${number} ${verdict === 'failed' ? 'has failed before' : unproven}.${other}`]
  return {
    plan: {
      ...plan,
      warnings: [
        ...doubt,
        ...warnings,
        ...plannedExposureWarnings(view, plan),
        ...plan.warnings,
        ...plannedChangeWarnings(view, plan, state),
      ],
    },
    number,
    commands: [apply],
  }
}

/** If a user or another client has replaced tasks since, the last version is the current revision. */
function defaultTarget(
  view: View,
  { services }: StackState,
  history: StackHistory,
): number | undefined {
  if (history.pilot !== undefined) return history.pilot.base
  const current = present(revisionOf(history, history.current), 'the current revision')
  const last = revisionOf(history, current.previous)
  const unproven = last?.verdict === 'failed' || last?.isRestored ? undefined : last?.number
  if (current.verdict === 'failed') return goodBefore(history, current.number) ?? unproven
  // The first revision has no predecessor, although a later one may have been good.
  const previous = last && (goodBefore(history, current.number) ?? unproven)
  const stored = contentOf(view, current).services
  const altered = stored.flatMap(({ spec }) => {
    const running = services.get(spec.name)?.spec
    return running !== undefined && isSameService(spec, running) ? [] : [{ spec, running }]
  })
  const isRedeployed = altered.some(
    ({ spec, running }) => running === undefined || isTaskChange(spec, running),
  )
  if (current.isRestored) return undefined
  if (isRedeployed && !isOpenRollout(history.rollout)) return current.number
  return (
    previous ?? (altered.length > 0 || services.size > stored.length ? current.number : undefined)
  )
}
