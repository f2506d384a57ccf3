// Finds out which of the services that a rollout awaits have proved themselves, and whether one has
// failed.

import { present } from '../base/assert.ts'
import { formatDuration, minuteMs, nsPerMs } from '../base/time.ts'
import { isRolledBack } from '../control/source-deployment.ts'
import { isTaskChange } from '../control/task-change.ts'
import { recheckMsMax } from '../control/update.ts'
import { forwardConfigOf, monitorMsOf } from '../control/update-settings.ts'
import type { Service } from '../object/service.ts'
import { type Rollout, revisionOf, type StackHistory } from '../object/stack-revision.ts'
import { isStopped } from '../spec/stopped.ts'
import type { Draft } from '../store/draft.ts'
import { contentOf } from '../store/stack-history.ts'
import { runningService } from './state.ts'
import { judgeService, type ServiceVerdict, updateFailure } from './verdict.ts'

export interface Watched {
  /** The rollout without the services that need no more watching. */
  readonly rollout: Rollout
  readonly failure: string | undefined
}

/** Even without a time limit, the verdict on a fleet waits only this long for a few slow nodes. */
const stragglersMsMax = 10 * minuteMs

export function watchRollout(draft: Draft, history: StackHistory, leadingSinceMs: number): Watched {
  const { isAwaitingNodes: wasAwaiting, ...rollout } = history.rollout
  const { services } = contentOf(
    draft,
    present(revisionOf(history, history.current), 'the revision'),
  )
  const wanted = new Map(services.map(({ spec }) => [spec.name, spec]))
  const { timeoutMs = Infinity } = rollout
  // The limit is for starting. It includes neither the monitoring nor the time without a leader.
  const isOverdue = (service: Service, sinceMs: number, limitMs: number): boolean =>
    draft.nowMs - Math.max(sinceMs + limitMs, leadingSinceMs + recheckMsMax) >=
    monitorMsOf(forwardConfigOf(service))
  /** Returns undefined for a service that was removed, stopped or given other tasks by hand. */
  const judge = (id: string, specVersion: number): ServiceVerdict | undefined => {
    const service = draft.get('service', id)
    const spec = service && wanted.get(service.spec.name)
    if (service === undefined || spec === undefined || isStopped(service.spec)) return undefined
    // A later spec comes from the service's own rollback or from a user. If the user has left the tasks
    // as they are, for example by scaling, they can still prove the revision.
    if (service.specVersion !== specVersion) {
      if (isRolledBack(service)) return updateFailure(service)
      if (isTaskChange(spec, runningService(draft, service).spec)) return undefined
    }
    // No user watches a commit, so its services get the longer monitoring period even without an update.
    const { updateStatus: _status, unattended: _unattended, ...plain } = service
    const isUnattended = rollout.intent === 'commit'
    const monitorMs = monitorMsOf(
      forwardConfigOf(isUnattended ? { ...plain, unattended: 'stack' } : plain),
    )
    const verdict = judgeService(
      draft,
      service,
      draft.nowMs - monitorMs,
      isOverdue(service, rollout.sinceMs, Math.min(timeoutMs, stragglersMsMax)),
    )
    // The time during which the cluster was down must not pass for a successful monitoring period.
    const isEarly = draft.nowMs < leadingSinceMs + Math.min(monitorMs, recheckMsMax)
    return verdict.type === 'good' && isEarly ? { type: 'unproven' } : verdict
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
  const sinceMs = wasAwaiting && !isAwaitingNodes ? draft.nowMs : rollout.sinceMs
  const late = open
    .filter(({ verdict }) => verdict?.type !== 'absent')
    .flatMap(({ entry: [id] }) => draft.get('service', id) ?? [])
    .find((service) => isOverdue(service, sinceMs, timeoutMs))
  return {
    rollout: {
      ...rollout,
      sinceMs,
      awaited,
      ...(isAltered && { isAltered }),
      ...(isAwaitingNodes && { isAwaitingNodes }),
    },
    failure:
      failed?.reason ??
      (late && `${late.spec.name}: it was not ready within ${formatDuration(timeoutMs * nsPerMs)}`),
  }
}
