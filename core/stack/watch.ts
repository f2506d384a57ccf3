// Finds out which of the services that a rollout awaits have proved themselves, and whether one has
// failed.

import { present } from '../base/assert.ts'
import { allDependencies } from '../control/dependencies.ts'
import { downloadTasksOf } from '../control/fleet/downloads.ts'
import { isRolledBack } from '../control/source-deployment.ts'
import { isTaskChange } from '../control/task-change.ts'
import type { SlotState } from '../control/version/slot-state.ts'
import { isDownloading, slotStatesOf, startMsMax } from '../control/version/slot-state.ts'
import { recheckMs } from '../control/version/trial.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import { type Rollout, revisionOf, type StackHistory } from '../object/stack-revision.ts'
import { isUp } from '../object/task.ts'
import { isStopped } from '../spec/stopped.ts'
import type { Draft } from '../store/draft.ts'
import { contentOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { runningService } from './state.ts'
import { judgeService, lateText, type ServiceVerdict, updateFailure } from './verdict.ts'

export interface Watched {
  /** The rollout without the services that need no more watching. */
  readonly rollout: Rollout
  readonly failure: string | undefined
}

export function watchRollout(draft: Draft, history: StackHistory, leadingSinceMs: number): Watched {
  const { isAwaitingNodes: wasAwaiting, ...rollout } = history.rollout
  const { services } = contentOf(
    draft,
    present(revisionOf(history, history.current), 'the revision'),
  )
  const wanted = new Map(services.map(({ spec }) => [spec.name, spec]))
  const { timeoutMs = Infinity } = rollout
  // The time without a leader does not count.
  const limitMs = draft.nowMs < leadingSinceMs + recheckMs ? Infinity : timeoutMs
  /** Returns undefined for a service that was removed, stopped or given other tasks by hand. */
  const judge = (id: string, specVersion: number): ServiceVerdict | undefined => {
    const service = draft.get('service', id)
    const spec = service && wanted.get(service.spec.name)
    if (service === undefined || spec === undefined || isStopped(service.spec)) return undefined
    // A later spec comes from the service's own rollback or from a user. If the user has left the tasks
    // as they are, for example by scaling, they can still prove the revision.
    if (
      service.specVersion !== specVersion &&
      isTaskChange(spec, runningService(draft, service).spec)
    )
      return isRolledBack(service) ? updateFailure(service) : undefined
    const verdict = judgeService(
      draft,
      service,
      draft.nowMs,
      draft.nowMs < rollout.sinceMs + limitMs ? Infinity : limitMs,
    )
    if (verdict.type === 'good' && rollout.failure !== undefined && isUnsteady(draft, service))
      return { type: 'unproven' }
    if (
      verdict.type === 'good' ||
      !isOnEachNode(service.spec.labels) ||
      draft.nowMs < rollout.sinceMs + startMsMax
    )
      return verdict
    // Even without a time limit, a fleet does not wait for ever for a few nodes that do not start.
    const late = judgeService(draft, service, draft.nowMs, Math.min(limitMs, startMsMax))
    return late.type === 'good' ? late : verdict
  }
  const judged = Object.entries(rollout.awaited).map((entry) => ({
    entry,
    verdict: judge(...entry),
  }))
  const open = judged.filter(({ verdict }) => verdict !== undefined && verdict.type !== 'good')
  const awaited = Object.fromEntries(open.map(({ entry }) => entry))
  const isAltered = judged.some(({ verdict }) => verdict === undefined)
  const failed = open.map(({ verdict }) => verdict).find((verdict) => verdict?.type === 'failed')
  const isAwaitingNodes = open.some(({ verdict }) => verdict?.type === 'absent')
  const unproven = open
    .flatMap(({ entry: [id] }) => draft.get('service', id) ?? [])
    .map((service) => ({
      service,
      states:
        draft.nowMs <= rollout.sinceMs + limitMs / 2
          ? []
          : slotStatesOf(draft, service, draft.nowMs),
    }))
  // The limit starts again when a node returns, and in its second half while an image is still arriving.
  const isArriving =
    draft.nowMs > rollout.sinceMs + limitMs / 2 &&
    unproven.some(({ service, states }) =>
      [...states, ...downloadTasksOf(draft, service.id).map((task) => ({ task }))].some(
        isDownloading,
      ),
    )
  const isRenewed = (wasAwaiting && !isAwaitingNodes) || isArriving
  const sinceMs = isRenewed ? draft.nowMs : rollout.sinceMs
  // The limit is for starting, and so includes neither the trial nor the turns of further slots.
  const isMoving = ({ hasProved, type }: SlotState): boolean => hasProved || type === 'watching'
  const late =
    isAwaitingNodes || draft.nowMs < sinceMs + limitMs
      ? undefined
      : unproven.find(
          ({ service, states }) => !states.some(isMoving) && !awaitsAny(draft, service, unproven),
        )?.service
  return {
    rollout: {
      ...rollout,
      sinceMs,
      awaited,
      ...(isAltered && { isAltered }),
      ...(isAwaitingNodes && { isAwaitingNodes }),
    },
    failure: failed?.reason ?? (late && lateText(draft, late, timeoutMs)),
  }
}

/**
 * Reports whether a slot that speaks for the version has crashed, and has not been seen to run for long since.
 * Such a slot shows no recovery, even if the slots that had failed are now absent.
 */
function isUnsteady(draft: Draft, service: Service): boolean {
  return slotStatesOf(draft, service, draft.nowMs).some(
    ({ type, task }) => type === 'proved' && isUp(task) && Boolean(task.restarts?.failures),
  )
}

/** A service that waits for another one of the rollout is not late itself. */
function awaitsAny(
  view: View,
  { spec }: Service,
  others: readonly { readonly service: Service }[],
): boolean {
  const names = allDependencies(view, spec.labels).map(({ service }) => service)
  return others.some(({ service }) => names.includes(service.spec.name))
}
