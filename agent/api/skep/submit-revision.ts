// Hands a revision to the leader. The leader applies most plans in one log entry, which it either
// commits or refuses. A larger plan is first rehearsed on a copy of the state, so that its refusals
// also come before the first change.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type ContentFault, contentFaults } from '../../../core/command/access/revision.ts'
import { executeStep, nextBatch } from '../../../core/command/stack/steps.ts'
import { failedPhaseOf, phaseOf } from '../../../core/object/rollout-phase.ts'
import { revisionOf } from '../../../core/object/stack-revision.ts'
import type { StackProposal } from '../../../core/stack/proposal.ts'
import { allManagersSupport, isInUse } from '../../../core/store/level.ts'
import { historyOf } from '../../../core/store/stack-history.ts'
import { systemClock } from '../../base/clock.ts'
import { type ClusterRequestContext, stackOf, stackParam, unscoped } from '../cluster-context.ts'
import { mapPaced } from '../http/paced.ts'
import { submitWithTerms } from './acme.ts'
import { openRehearsal } from './rehearsal.ts'

interface Submission extends Pick<StackProposal, 'plan' | 'commands'> {
  readonly stack: string
}

const pollMs = 50
/** The check of this many services holds the main thread for about 30 ms. */
const checkedPerTurnMax = 250

/**
 * Resolves to the leader's warnings when all steps have been applied. Throws `not-supported` if the
 * managers cannot store revisions.
 */
export async function submitRevision(
  call: ClusterRequestContext,
  submission: Submission,
): Promise<readonly string[]> {
  const { stack, plan, commands } = submission
  const { backend } = call.api
  const { view } = unscoped(call.api).backend.stale()
  if (!isInUse(view, 'stack-revisions') && !allManagersSupport(view, 'stack-revisions'))
    throw unsupported()
  // The leader repeats this check, unless it runs Skep 0.3.0.
  const fault = await findFault(call, plan, { isPreview: false })
  if (fault !== undefined) throw fault.error
  const isLarge = nextBatch(view, plan, 0).cursor !== undefined
  const warnings = isLarge ? await rehearse(call, submission) : []
  for (const command of commands) {
    const answer = await submitWithTerms(backend, command).catch((error: unknown) => {
      // An older leader refuses an unknown command in one of two ways, and names it in both.
      const isUnknown =
        hasCode(error, 'unimplemented', 'forbidden') &&
        error.message.includes(`the command ${command.type}`)
      throw isUnknown ? unsupported() : error
    })
    warnings.push(...answer.warnings)
  }
  if (isLarge) await untilApplied(call, stack)
  return warnings
}

/** Adds the refusal that the content of a previewed deployment would get. Throws if it is invalid. */
export async function withContentRefusal(
  call: ClusterRequestContext,
  plan: StackProposal['plan'],
): Promise<StackProposal['plan']> {
  const fault = await findFault(call, plan, { isPreview: true })
  if (fault === undefined) return plan
  const { kind, object, error } = fault
  if (error.code === 'invalid-argument') throw error
  // Clients take the statuses 403, 404 and 501 to mean that the manager is too old for previews.
  const service = kind === 'service' ? object.name : ''
  return { ...plan, refusals: [...plan.refusals, { service, place: [], message: error.message }] }
}

async function findFault(
  call: ClusterRequestContext,
  { content }: StackProposal['plan'],
  { isPreview }: { readonly isPreview: boolean },
): Promise<ContentFault | undefined> {
  if (content === undefined) return undefined
  const scope = { stack: stackParam(call), isConfined: stackOf(call) !== undefined, isPreview }
  const { services, networks, files } = content
  const count = Math.max(services.length, networks.length, files.length)
  for (let from = 0; from < count; from += checkedPerTurnMax) {
    await systemClock.sleep(0, call.signal)
    const slice = <T>(all: readonly T[]): readonly T[] => all.slice(from, from + checkedPerTurnMax)
    const [fault] = contentFaults(
      { services: slice(services), networks: slice(networks), files: slice(files) },
      { ...scope, view: unscoped(call.api).backend.stale().view },
    )
    if (fault !== undefined) return fault
  }
  return undefined
}

function unsupported(): CodedError {
  return new CodedError(
    'not-supported',
    'a manager runs a version of Skep without revisions of stacks: upgrade all managers',
  )
}

/** Runs a plan on a copy of the state. Returns the leader's warnings, or throws its refusal. */
export async function rehearse(
  call: ClusterRequestContext,
  { stack, plan }: Omit<Submission, 'commands'>,
): Promise<string[]> {
  const { backend } = call.api
  const { store, context, run } = openRehearsal(call)
  const warnings: string[] = []
  // The indexes only need to exceed those of the copied objects.
  let index = 2 ** 52
  await mapPaced(call, plan.steps, (step) => {
    if (step.type === 'service' && step.action === 'keep') return
    const draft = store.draft({ index: ++index, nowMs: backend.leaderTime().nowMs })
    warnings.push(...run(() => executeStep(draft, step, { ...context, stack, intent: 'deploy' })))
    store.apply(index, draft.changes())
  })
  return warnings
}

/** Throws if another change has made a later batch fail. The leader has then undone the rollout. */
async function untilApplied({ api, signal }: ClusterRequestContext, stack: string): Promise<void> {
  const first = historyOf(api.backend.stale().view, stack)
  let history = first
  while (history !== undefined && phaseOf(history.rollout).type === 'applying') {
    await systemClock.sleep(pollMs, signal)
    history = historyOf(await api.backend.read(), stack)
  }
  const failed = failedPhaseOf(history)
  const isReplaced = history?.rollout.sinceIndex !== first?.rollout.sinceIndex
  if (!isReplaced && failed?.type !== 'incomplete') return
  const failure = failed?.failure ?? revisionOf(history, first?.current)?.failure
  throw new CodedError(
    'conflict',
    `revision ${first?.current} was not applied completely: ${failure ?? 'another deployment has replaced it'}`,
  )
}
