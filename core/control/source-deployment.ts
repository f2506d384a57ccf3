// Decides which commit a followed stack deploys, and records the verdicts on its commits. The leader's
// agent polls the source and resolves each commit into a revision (agent/stack-source).
//
//   idle --new commit--> deploy --revision stored--> watch --verdict of the rollout--> idle
//
// Every transition begins a new attempt, so a process of an earlier step can change nothing more.

import { present } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { asId, type ServiceId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { minuteMs } from '../base/time.ts'
import type { Service } from '../object/service.ts'
import type { Stack } from '../object/stack.ts'
import {
  isBackward,
  type Rollout,
  returnTargetOf,
  type StackHistory,
} from '../object/stack-revision.ts'
import {
  type Deployment,
  headFailure,
  type SourceFailure,
  type StackSource,
} from '../object/stack-source.ts'
import type { Draft } from '../store/draft.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { isAwaitingNodes } from './absence.ts'

/** A branch rarely goes back further than this many failed commits. */
const failuresMax = 8
/** After this time, a newer commit no longer waits for a deployment to finish. */
export const deploymentPatienceMs = 10 * minuteMs

export function isRolledBack({ updateStatus }: Service): boolean {
  return updateStatus?.state.startsWith('rollback_') === true
}

/** Stores the next state of a stack's source, if the stack has one and the state has changed. */
export function changeSource(
  draft: Draft,
  name: string,
  next: (source: StackSource) => StackSource,
): void {
  const stack = draft.get('stack', name)
  if (stack?.source === undefined) return
  const source = next(stack.source)
  if (!equal(source, stack.source)) draft.put<Stack>({ ...stack, source })
}

/** Begins to deploy the newest commit if it is due, and if no deployment is making progress. */
export function proceed(draft: Draft, source: StackSource, isStalled = false): StackSource {
  const { head, good, deployment, leftovers } = source
  if (headFailure(source) !== undefined || deployment?.revision === head.revision) return source
  const isDue =
    deployment === undefined
      ? head.revision !== good || Object.keys(leftovers).length > 0
      : deployment.problem !== undefined ||
        isStalled ||
        draft.nowMs - deployment.sinceMs >= deploymentPatienceMs
  return isDue ? begin(draft, source, { revision: head.revision }) : source
}

/** Begins to deploy a commit, and abandons the current deployment. */
export function begin(
  draft: Draft,
  source: StackSource,
  what: Pick<Deployment, 'revision' | 'isForced'>,
): StackSource {
  const { returnProblem: _problem, ...rest } = end(source)
  const { nowMs: sinceMs, index: sinceIndex } = draft
  return { ...rest, deployment: { ...what, step: 'deploy', sinceMs, sinceIndex, changed: [] } }
}

/** Ends the current deployment, and remembers the services that it leaves changed. */
export function end({ deployment, ...source }: StackSource): StackSource {
  const changed = deployment?.changed.map((id) => [id, deployment.revision] as const) ?? []
  const leftovers = { ...source.leftovers, ...Object.fromEntries(changed) }
  return { ...source, attempt: source.attempt + 1, leftovers }
}

/** Records that the commit has become a revision, whose rollout now decides the verdict. */
export function watch(source: StackSource): StackSource {
  const { problem: _problem, ...deployment } = present(source.deployment, 'the deployment')
  const failures = source.failures.filter(({ revision }) => revision !== deployment.revision)
  return { ...source, failures, deployment: { ...deployment, step: 'watch' } }
}

/** Reports whether the rollout belongs to the source's current deployment. */
export function isOf({ deployment }: StackSource, rollout: Rollout | undefined): boolean {
  return deployment?.step === 'watch' && deployment.sinceIndex === rollout?.sourceIndex
}

/** Reports whether the current deployment can get no verdict until a node returns. */
export function isUntriable(source: StackSource, rollout: Rollout | undefined): boolean {
  return isOf(source, rollout) && rollout?.isAwaitingNodes === true
}

/** Reports whether only absent nodes keep the deployment open, so that replacing it interrupts no job. */
export function awaitsOnlyNodes(view: View, name: string, source: StackSource): boolean {
  const rollout = historyOf(view, name)?.rollout
  if (!isUntriable(source, rollout)) return false
  return Object.keys(rollout?.awaited ?? {})
    .flatMap((id) => view.get('service', id) ?? [])
    .every((service) => isAwaitingNodes(view, service))
}

export function withChanged(
  source: StackSource,
  rollout: Rollout,
  ids: readonly string[],
): StackSource {
  if (source.deployment === undefined || !isOf(source, rollout)) return source
  return { ...source, deployment: { ...source.deployment, changed: ids.map(asId<ServiceId>) } }
}

export function afterSuccess(draft: Draft, source: StackSource, rollout: Rollout): StackSource {
  if (isOf(source, rollout)) return succeed(draft, source)
  return isBackward(rollout.intent) ? { ...source, leftovers: {} } : source
}

export function succeed(draft: Draft, source: StackSource): StackSource {
  return proceed(draft, {
    ...end(source),
    ...defined({ good: source.deployment?.revision }),
    leftovers: {},
  })
}

/** Ends the deployment of a commit whose rollout a user has replaced, so that it is not repeated. */
export function giveWay(draft: Draft, source: StackSource): StackSource {
  if (source.deployment?.step !== 'watch') return source
  const reason = 'a deployment or rollback by hand replaced it before it had proved itself'
  return failAgain(draft, source, { reason, missingGrants: [], atMs: draft.nowMs })
}

/** Ends the current deployment with a known failure, and begins the next one, if any. */
export function failAgain(
  draft: Draft,
  source: StackSource,
  failure: Omit<SourceFailure, 'revision'>,
): StackSource {
  const revision = source.deployment?.revision ?? source.head.revision
  const others = source.failures.filter((each) => each.revision !== revision)
  const failures = [...others, { ...failure, revision }].slice(-failuresMax)
  return proceed(draft, { ...end(source), failures })
}

export function fail(
  draft: Draft,
  { name, source }: { readonly name: string; readonly source: StackSource },
  cause: {
    readonly reason: string
    readonly missingGrants?: readonly string[]
    readonly lacksImage?: boolean
  },
): StackSource {
  const { missingGrants = [], lacksImage } = cause
  const reason = sanitizeText(cause.reason, limits.reasonCharactersMax)
  const next = failAgain(draft, source, {
    reason,
    missingGrants,
    atMs: draft.nowMs,
    ...(lacksImage && { lacksImage }),
  })
  // If an earlier release has left the stack half updated, only the server has the good version.
  const { good, deployment, leftovers, failures } = next
  const isMixed = deployment === undefined && Object.keys(leftovers).length > 0
  const history = historyOf(draft, name)
  if (!isMixed || good === undefined || returnTargetOf(history) !== undefined) return next
  const hasFailed = failures.some(({ revision }) => revision === good)
  if (hasFailed) return { ...next, returnProblem: reason }
  return provenCommitOf(next, history) ? begin(draft, next, { revision: good }) : next
}

/** Returns `good`, unless the history knows better. A change by hand ends a deployment without a proof. */
export function provenCommitOf(
  { good }: StackSource,
  history: StackHistory | undefined,
): string | undefined {
  const own = (history?.revisions ?? []).filter(
    ({ origin }) => origin.type === 'commit' && origin.commit === good,
  )
  return own.length === 0 || own.some(({ verdict }) => verdict === 'good') ? good : undefined
}
