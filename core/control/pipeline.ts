// Runs the controllers in order on one draft (a set of uncommitted changes). Each controller sees
// the changes of the earlier controllers, so a single run turns a command into scheduled tasks.
//
// If a controller throws, the changes of all controllers to that service are undone, because some
// controllers make the changes of others safe. For example, one of them ends a second writer.

import { type Bugs, bugRetryMs, fatalBugs } from '../base/bugs.ts'
import type { ServiceId } from '../base/id.ts'
import type { Random } from '../base/random.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { scheduleTasks } from '../schedule/scheduler.ts'
import { type Draft, tryWrite } from '../store/draft.ts'
import { detachUntrusted } from './attachments.ts'
import type { Controller, ControlPass } from './controller.ts'
import { evictTasks, orphanLost } from './enforce.ts'
import { admitBoxes } from './fleet/admission.ts'
import { downloadsIdOf, dropDownloads } from './fleet/downloads.ts'
import { followTasks } from './fleet/follow-tasks.ts'
import { fleetServicesOf, isOfFleet } from './fleet/records.ts'
import { coverNodes } from './global.ts'
import { handOver } from './handover.ts'
import { recordImageUpdate } from './images/image-revisions.ts'
import { followIngress } from './ingress.ts'
import { runJob, runSchedule } from './jobs.ts'
import { followNodeSecrets } from './node-secrets.ts'
import { haltOnFailedDependency } from './order.ts'
import { followHome } from './project-home.ts'
import { reapTasks } from './reap.ts'
import { rebalanceTasks } from './rebalance.ts'
import {
  claimReplicaVolumes,
  followImageVolumes,
  placeInheritingVolumes,
} from './replica-volumes.ts'
import { scaleReplicas } from './replicated.ts'
import { endCrashSeries, restartTasks } from './restart.ts'
import { leaveSlowNodes } from './slow-downloads.ts'
import { endLingering } from './stop-order.ts'
import { updateTasks } from './update.ts'
import { inCohorts } from './version/cohorts.ts'
import { fallBackNodes } from './version/fallback.ts'
import { holdsNodes } from './version/node-version.ts'
import { admitPilotNodes } from './version/pilot.ts'
import { recordTrials } from './version/trial.ts'
import { withdrawRevisions } from './version/withdrawal.ts'
import { followNetworks } from './vips.ts'
import { recordBindOrigins } from './volume/bind-origins.ts'
import { followFailoverLabel } from './volume/failover.ts'
import { followPins } from './volume/pinned-directories.ts'
import { spreadReplicas } from './volume/spread-replicas.ts'
import { endOtherWriters, followVolumes } from './volume/volumes.ts'
import { yieldRoom } from './yield-room.ts'

const controllers: readonly Controller[] = [
  followHome,
  followImageVolumes,
  followPins,
  followVolumes,
  followFailoverLabel,
  recordTrials,
  endCrashSeries,
  evictTasks,
  admitPilotNodes,
  fallBackNodes,
  inCohorts(restartTasks, scaleReplicas, coverNodes),
  runSchedule,
  inCohorts(
    runJob,
    haltOnFailedDependency,
    updateTasks,
    rebalanceTasks,
    followNodeSecrets,
    yieldRoom,
    handOver,
  ),
  leaveSlowNodes,
  withdrawRevisions,
  endOtherWriters,
  claimReplicaVolumes,
  placeInheritingVolumes,
  spreadReplicas,
  recordBindOrigins,
  followIngress,
  followNetworks,
  recordImageUpdate,
]

/**
 * Runs all controllers on the given services, and then the scheduler. Calls `wake` for services
 * that must be processed again later.
 */
export function runControllers(
  draft: Draft,
  options: {
    readonly services: Iterable<ServiceId>
    readonly random: Random
    readonly wake: (service: ServiceId, atMs: number) => void
    /** The default returns true for every task. */
    readonly isHeard?: ControlPass['isHeard']
    readonly leadingSinceMs?: number
    /** Returns the time at which boxes may be admitted. The default is now. */
    readonly claimAdmissions?: () => number
    readonly bugs?: Bugs
  },
): void {
  const { random, wake, isHeard = () => true, leadingSinceMs = -Infinity } = options
  const boundary = { draft, bugs: options.bugs ?? fatalBugs }
  const run = (id: ServiceId, subject: string, work: (pass: ControlPass) => void): void => {
    let wakeAtMs = Infinity
    const pass: ControlPass = {
      draft,
      random,
      wake: (atMs) => {
        wakeAtMs = Math.min(wakeAtMs, atMs)
      },
      isHeard,
      leadingSinceMs,
    }
    if (!tryWrite(boundary, subject, () => work(pass))) wake(id, draft.nowMs + bugRetryMs)
    else if (wakeAtMs !== Infinity) wake(id, wakeAtMs)
  }
  const ids = [...options.services]
  const fleets = fleetsAmong(draft, ids)
  for (const [stack, id] of fleets)
    run(id, `the held boxes of stack ${stack}`, () => followTasks(draft, stack))
  for (const id of ids)
    run(id, `the reconciliation of ${describe(draft, id)}`, (pass) => control(pass, id))
  for (const [stack, id] of fleets)
    run(id, `the admissions to stack ${stack}`, (pass) => {
      const isHolding = fleetServicesOf(draft, stack).some(holdsNodes)
      const dueMs = (isHolding && options.claimAdmissions?.()) || draft.nowMs
      if (dueMs > draft.nowMs) return pass.wake(dueMs)
      for (const changed of admitBoxes(pass, stack)) wake(changed, draft.nowMs)
    })
  tryWrite(boundary, 'the networks of untrusted nodes', () => detachUntrusted(draft))
  schedule(boundary, wake)
}

/** Maps each fleet that these services or their downloads belong to to one of the IDs. */
function fleetsAmong(draft: Draft, ids: readonly ServiceId[]): ReadonlyMap<string, ServiceId> {
  return new Map(
    ids.flatMap((id) => {
      const { spec } = draft.get('service', id) ?? draft.get('service', downloadsIdOf(id)) ?? {}
      return spec && isOfFleet(spec) ? [[spec.labels[namespaceLabel] ?? '', id] as const] : []
    }),
  )
}

function control(pass: ControlPass, id: ServiceId): void {
  for (const controller of controllers) {
    const service = pass.draft.get('service', id)
    if (service !== undefined) controller(pass, service)
  }
  const { draft } = pass
  if (draft.get('service', id) === undefined) orphanLost(pass, id)
  // The downloads of a service have an ID of their own, and last as long as that service.
  if (draft.get('service', downloadsIdOf(id)) === undefined) endLingering(pass, id)
  if (draft.get('service', id) === undefined) dropDownloads(draft, id)
  reapTasks(pass, id)
}

/** Schedules all pending tasks in one pass. If that pass throws, each service gets its own pass. */
function schedule(
  boundary: { readonly draft: Draft; readonly bugs: Bugs },
  wake: (service: ServiceId, atMs: number) => void,
): void {
  const { draft, bugs } = boundary
  try {
    draft.atomically(() => scheduleTasks(draft, wake))
  } catch (error) {
    const ids = [...new Set(draft.pendingTasks().map(({ serviceId }) => serviceId))]
    const failed = ids.filter((id) => {
      const subject = `the scheduling of ${describe(draft, id)}`
      return !tryWrite(boundary, subject, () => scheduleTasks(draft, wake, id))
    })
    for (const id of failed) wake(id, draft.nowMs + bugRetryMs)
    if (failed.length === 0) bugs.report('the scheduler', error)
  }
}

function describe(draft: Draft, id: ServiceId): string {
  return `service ${draft.get('service', id)?.spec.name ?? id}`
}
