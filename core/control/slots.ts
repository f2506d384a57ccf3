// Slots: a service's tasks grouped by the place they fill. A slot is one of n replicas, or a node
// for a global service. At most times it has one task that should live and a few that have ended;
// during a restart or an update it has two.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { makeId, type TaskId } from '../base/id.ts'
import { hostLabels } from '../object/host-access.ts'
import type { PortConfig, Service, ServiceSpec, TaskSpec } from '../object/service.ts'
import {
  type DesiredState,
  isEnded,
  isWanted,
  type RestartHistory,
  slotKey,
  type Task,
  type TaskHold,
} from '../object/task.ts'
import { fitsBehind } from '../schedule/scheduler.ts'
import { type ControlPass, oncePerPass } from './controller.ts'
import { findWait } from './dependencies.ts'

export interface TaskSlot {
  readonly key: string
  /** 1 and up; 0 for a slot that is a node. */
  readonly number: number
  /** Oldest version first, and of one version the oldest: also one that was started again is before its successor. */
  readonly tasks: readonly Task[]
  /** Those that should live and have not ended, in the same order. */
  readonly active: readonly Task[]
}

/** The slots of these tasks, by number; tasks that are to vanish are not counted. */
export function slotsOf(tasks: readonly Task[]): readonly TaskSlot[] {
  const byKey = new Map<string, Task[]>()
  for (const task of tasks) {
    if (task.desiredState === 'remove') continue
    const key = slotKey(task)
    const list = byKey.get(key)
    if (list === undefined) byKey.set(key, [task])
    else list.push(task)
  }
  return [...byKey]
    .map(([key, list]) => {
      const sorted = list.sort(byAge)
      return { key, number: sorted[0]?.slot ?? 0, tasks: sorted, active: sorted.filter(isActive) }
    })
    .sort((a, b) => a.number - b.number || (a.key < b.key ? -1 : 1))
}

/** Keys of the slots in which one of these tasks has yet to end, also one that is to vanish. */
export function takenSlots(tasks: readonly Task[]): ReadonlySet<string> {
  const isThere = ({ status: { state } }: Task): boolean => state !== 'pending' && !isEnded(state)
  return new Set(tasks.filter(isThere).map(slotKey))
}

function byAge(a: Task, b: Task): number {
  return a.specVersion - b.specVersion || a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1)
}

/** True for a task that should live and has not ended. */
export function isActive(task: Task): boolean {
  return isWanted(task) && !isEnded(task.status.state)
}

/** On its way to run on a node, or running. */
export function isPlaced({ status: { state } }: Task): boolean {
  return state !== 'new' && state !== 'pending' && !isEnded(state)
}

/** True for a task that has done what its job is for. */
export function hasCompleted(task: Task): boolean {
  return task.jobIteration !== undefined && task.status.state === 'complete'
}

/** True if the task is not what the service's spec would make today. */
export function isDirty(service: Service, task: Task): boolean {
  if (task.specVersion === service.specVersion) return false
  return (
    !equal(hostLabels(task.serviceLabels), hostLabels(service.spec.labels)) ||
    !equal(task.spec, service.spec.task) ||
    !equal(hostPorts(task.ports), hostPorts(service.endpoint.ports))
  )
}

/** True if going from one spec to the other means new tasks. */
export function isTaskChange(from: ServiceSpec, to: ServiceSpec): boolean {
  return (
    !equal(hostLabels(from.labels), hostLabels(to.labels)) ||
    !equal(from.task, to.task) ||
    !equal(hostPorts(from.endpoint?.ports ?? []), hostPorts(to.endpoint?.ports ?? []))
  )
}

/** Ports that are bound with the container; ingress ports are the node's and may change under it. */
export function hostPorts(ports: readonly PortConfig[]): readonly PortConfig[] {
  return ports.filter((port) => port.publishMode === 'host')
}

/** What a task of the service is for: to run, or, if the service is a job, to complete. */
export function goalOf(service: Service): 'running' | 'complete' {
  return service.job === undefined ? 'running' : 'complete'
}

/** Writes a new task for a slot. It has no node yet, and waits for what its service depends on. */
export function putTask(
  pass: ControlPass,
  service: Service,
  options: {
    readonly slot: Pick<Task, 'slot' | 'nodeId'>
    /** `running` is `complete` for a job. */
    readonly desiredState: 'ready' | 'running'
    /** The spec to run instead of the service's own, with its version. */
    readonly from?: Pick<Task, 'spec' | 'specVersion'>
    readonly restarts?: RestartHistory
    readonly startAtMs?: number
    readonly isHeldBack?: boolean
    readonly error?: string
  },
): Task {
  const { slot, desiredState, from, restarts, startAtMs, isHeldBack, error } = options
  const spec: TaskSpec = from?.spec ?? service.spec.task
  const imageId = service.imageIds?.[spec.container.image]
  const next = desiredState === 'running' ? goalOf(service) : desiredState
  const hold = holdOf(pass, service, { specVersion: from?.specVersion, next })
  return pass.draft.put<Task>({
    kind: 'task',
    id: makeId<TaskId>(pass.random),
    serviceId: service.id,
    serviceName: service.spec.name,
    serviceLabels: service.spec.labels,
    slot: slot.slot,
    ...(slot.slot === 0 && slot.nodeId !== undefined ? { nodeId: slot.nodeId } : {}),
    spec,
    specVersion: from?.specVersion ?? service.specVersion,
    ports: service.endpoint.ports,
    networks: [],
    status: {
      state: 'pending',
      atMs: pass.draft.nowMs,
      message: 'pending task scheduling',
      ...defined({ error }),
    },
    desiredState: hold === undefined ? next : 'ready',
    ...defined({ hold }),
    ...(service.job === undefined ? {} : { jobIteration: service.job.iteration }),
    ...defined({ restarts, startAtMs }),
    ...(isHeldBack === true ? { isHeldBack } : {}),
    ...defined({ registryAuth: service.registryAuth, imageId }),
  })
}

/** Nothing begins to run during a pass. */
const hasRunOnce = oncePerPass<boolean>()

/** Undefined for a task that need not wait for other services. */
function holdOf(
  pass: ControlPass,
  service: Service,
  { specVersion, next }: { readonly specVersion: number | undefined; readonly next: DesiredState },
): TaskHold | undefined {
  if (findWait(pass, service, false) === undefined) return undefined
  const isBack = /^rollback/.test(service.updateStatus?.state ?? '')
  const isSame = (task: Task): boolean =>
    specVersion === undefined ? !isDirty(service, task) : task.specVersion === specVersion
  // Once started it has taken the place of the version before, healthy or not.
  const hasRun = ({ status, hold }: Task): boolean =>
    status.container !== undefined || hold?.isAgain === true
  const iteration = service.job?.iteration
  const isAgain =
    isBack ||
    hasRunOnce(pass, `${specVersion} ${service.specVersion} ${iteration}`, () =>
      pass.draft
        .tasksOfService(service.id)
        .some((task) => hasRun(task) && isSame(task) && task.jobIteration === iteration),
    )
  return isAgain && findWait(pass, service, true) === undefined ? undefined : { next, isAgain }
}

/**
 * Tells a task to end. One that has completed its job is as it should be; one that no node has been given has
 * ended with that, for nobody else will say so.
 */
export function putShutdown(pass: ControlPass, task: Task): void {
  if (!isWanted(task) || hasCompleted(task)) return
  const { state } = task.status
  const isWithNode = state !== 'new' && state !== 'pending'
  // A node's word that a task has ended brings the next look; here there is none.
  if (!isWithNode) pass.wake(pass.draft.nowMs)
  pass.draft.put<Task>({
    ...task,
    desiredState: 'shutdown',
    ...(isWithNode
      ? {}
      : {
          status: {
            ...task.status,
            state: 'shutdown',
            atMs: pass.draft.nowMs,
            message: 'shutdown',
          },
        }),
  })
}

/** True if one of these holds what would do for the task that is to follow it. */
export function isRoomBehind(pass: ControlPass, before: readonly Task[], task: Task): boolean {
  return before.some(({ nodeId }) => nodeId !== undefined && fitsBehind(pass.draft, nodeId, task))
}

/**
 * True for a task that the scheduler could give no node. One that was made in this pass is still to be placed: it
 * is looked at again at once.
 */
export function isWithoutPlace(pass: ControlPass, task: Task): boolean {
  if (task.status.state !== 'pending') return false
  if (task.version !== pass.draft.index) return true
  pass.wake(pass.draft.nowMs)
  return false
}
