// Creates the tasks of a slot, and decides whether a new task must wait for its dependencies.

import { defined } from '../base/defined.ts'
import type { NodeId, TaskId } from '../base/id.ts'
import { makeId } from '../base/id.ts'
import { lookUp } from '../base/look-up.ts'
import { socketOfTask } from '../object/docker-socket.ts'
import { findHealthyNode } from '../object/prior-health.ts'
import type { Service, TaskSpec, TaskVersion } from '../object/service.ts'
import type { DesiredState, RestartHistory, Task, TaskHold } from '../object/task.ts'
import { slotKey } from '../object/task.ts'
import { keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import { isSameTask } from '../spec/same-task.ts'
import type { ControlPass } from './controller.ts'
import { oncePerPass } from './controller.ts'
import { findWait, hasLocalDependency } from './dependencies.ts'
import { loginOfVersion } from './rollback-login.ts'
import { goalOf, isActive } from './slots.ts'
import { isDirty, olderLabels } from './task-change.ts'

/**
 * Creates an unscheduled task for a slot. If the service's dependencies are not satisfied, the task
 * is marked as waiting for them (see `TaskHold`).
 */
export function putTask(
  pass: ControlPass,
  service: Service,
  options: {
    readonly slot: Pick<Task, 'slot' | 'nodeId'>
    /** The desired state. For a job, `running` is converted to `complete`. */
    readonly desiredState: 'ready' | 'running'
    /** The spec and version to use instead of the service's current spec. */
    readonly from?: TaskVersion & Pick<Task, 'serviceLabels'>
    readonly restarts?: RestartHistory
    readonly startAtMs?: number
    readonly isHeldBack?: boolean
    readonly error?: string
  },
): Task {
  const { slot, desiredState, from, restarts, startAtMs, isHeldBack, error } = options
  const spec: TaskSpec = from?.spec ?? service.spec.task
  // The name of an older version's image may have passed to a newer build.
  const olderId = from && !isSameTask(spec, service.spec.task) ? from.imageId : undefined
  const imageId = olderId ?? lookUp(service.imageIds, spec.container.image)
  const next = desiredState === 'running' ? goalOf(service) : desiredState
  const hold = holdOf(pass, service, { specVersion: from?.specVersion, next, nodeId: slot.nodeId })
  const earlier = slotTasksOnce(pass, service.id, () =>
    Map.groupBy(pass.draft.tasksOfService(service.id), slotKey),
  )
  const healthyOn = findHealthyNode(spec, earlier.get(slotKey(slot)) ?? [])
  return pass.draft.put<Task>({
    kind: 'task',
    id: makeId<TaskId>(pass.random),
    serviceId: service.id,
    serviceName: service.spec.name,
    serviceLabels: from ? olderLabels(service, from.serviceLabels) : service.spec.labels,
    slot: slot.slot,
    ...(slot.slot === 0 && slot.nodeId !== undefined ? { nodeId: slot.nodeId } : {}),
    spec,
    specVersion: from?.specVersion ?? service.specVersion,
    ports: service.endpoint.ports,
    networks: [],
    ...(keepsImageVolumes(service.spec) && { keepsImageVolumes: true }),
    ...socketOfTask(service, spec),
    status: {
      state: 'pending',
      atMs: pass.draft.nowMs,
      message: 'pending task scheduling',
      ...defined({ error }),
    },
    desiredState: hold === undefined ? next : 'ready',
    ...defined({ hold }),
    ...(service.job === undefined && { hasPassedTrial: false }),
    ...(service.job === undefined ? {} : { jobIteration: service.job.iteration }),
    ...defined({ restarts, startAtMs, healthyOn }),
    ...(isHeldBack === true ? { isHeldBack } : {}),
    ...defined({
      registryAuth: from ? loginOfVersion(service, from) : service.registryAuth,
      imageId,
    }),
  })
}

/** Caches the tasks of each slot. The tasks that a pass adds know nothing new about the slot's health. */
const slotTasksOnce = oncePerPass<ReadonlyMap<string, readonly Task[]>>()

/**
 * Caches whether a service version has ever run. The answer cannot change during a controller pass,
 * because no task starts during a pass.
 */
const hasRunOnce = oncePerPass<boolean>()

/**
 * Returns the `hold` field for a new task, which marks the task as waiting for other services.
 * Returns undefined if the task does not need to wait.
 */
function holdOf(
  pass: ControlPass,
  service: Service,
  task: {
    readonly specVersion: number | undefined
    readonly next: DesiredState
    readonly nodeId: NodeId | undefined
  },
): TaskHold | undefined {
  const { specVersion, next, nodeId } = task
  const waits = (isAgain: boolean): boolean =>
    findWait(pass, service, isAgain, nodeId) !== undefined
  if (!waits(false) && !waits(true)) return undefined
  const onlyOn = hasLocalDependency(pass.draft, service, nodeId) ? nodeId : undefined
  const key = `${specVersion} ${service.specVersion} ${service.job?.iteration} ${service.updateStatus?.state} ${onlyOn}`
  const isAgain = hasRunOnce(pass, key, () => hasVersionRun(pass, service, specVersion, onlyOn))
  return waits(isAgain) ? { next, isAgain } : undefined
}

/** Reports whether a version, by default the current one, has run in the cluster or on one node. */
function hasVersionRun(
  { draft }: ControlPass,
  service: Service,
  specVersion: number | undefined,
  nodeId: NodeId | undefined,
): boolean {
  const isSame = (task: Task): boolean =>
    specVersion === undefined ? !isDirty(service, task) : task.specVersion === specVersion
  const newestOther = (tasks: readonly Task[]): number =>
    Math.max(0, ...tasks.map((task) => (isSame(task) ? 0 : task.specVersion)))
  // A service version is considered to have run as soon as one of its containers has started, even
  // if the container never became healthy. At that point, the version has already replaced the
  // previous version. A node forgets its containers at a reboot, so on one node it is enough that a
  // task was allowed to start.
  const ran = (nodeId === undefined ? draft.tasksOfService(service.id) : draft.tasksOfNode(nodeId))
    .filter((task) => task.serviceId === service.id && task.jobIteration === service.job?.iteration)
    .filter(
      ({ status, hold }) =>
        hold?.isAgain ?? (nodeId !== undefined || status.container !== undefined),
    )
  const otherVersion = newestOther(ran)
  const { state = '' } = service.updateStatus ?? {}
  if (state.startsWith('rollback')) {
    if (nodeId === undefined || ran.some(isSame)) return true
    // A node that has run neither the target nor the failed version still lacks the migration. So does a node
    // whose version is older than the target, even if the failed release has returned to that version.
    const all = draft.tasksOfService(service.id)
    const isBehind = all.some(
      (task) => task.specVersion > otherVersion && task.specVersion < service.specVersion,
    )
    return (
      state !== 'rollback_completed' &&
      otherVersion > 0 &&
      !isBehind &&
      otherVersion === newestOther(all)
    )
  }
  // A version that is deployed again after another one needs its migration again.
  return ran.some(
    (task) =>
      isSame(task) &&
      (specVersion !== undefined || isActive(task) || task.specVersion > otherVersion),
  )
}
