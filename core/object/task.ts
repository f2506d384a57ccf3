// Task: one try to run one container of a service on one node. A task is never restarted; a new
// one takes its slot.
//
//   new -> pending -> assigned -> accepted -> preparing -> ready -> starting -> running
//   (manager)        |  (worker) ........................................|       |
//                    v                                                   v       v
//             rejected (could not be prepared)                        failed  complete
//             shutdown (stopped when asked)    orphaned (its node was lost)
//
// `status.state` is what is, and only the worker moves it from assigned on; `desiredState` is what
// should be, only managers move it, and only forward.

import type { NetworkId, NodeId, ServiceId, TaskId } from '../base/id.ts'
import type { Labels, Meta } from './meta.ts'
import type { NetworkAttachment } from './network.ts'
import type { GenericResource } from './node.ts'
import type { PortConfig, TaskSpec } from './service.ts'
import type { TaskVolume } from './volume.ts'

/** In order: a later state never goes back to an earlier one. */
export const taskStates = [
  'new',
  'pending',
  'assigned',
  'accepted',
  'preparing',
  'ready',
  'starting',
  'running',
  'complete',
  'shutdown',
  'failed',
  'rejected',
  'remove',
  'orphaned',
] as const

export type TaskState = (typeof taskStates)[number]

const rankOf = new Map<TaskState, number>(taskStates.map((state, rank) => [state, rank]))

/** Place of a state in the order above, from 0. */
export function stateRank(state: TaskState): number {
  return rankOf.get(state) ?? 0
}

/** True for a state from which no container will ever run again. */
export function isEnded(state: TaskState): boolean {
  return stateRank(state) > stateRank('running')
}

export interface ContainerStatus {
  readonly id: string
  readonly pid: number
  readonly exitCode: number
}

export interface TaskStatus {
  readonly state: TaskState
  readonly atMs: number
  /** What happened, e.g. "started". */
  readonly message: string
  /** Why it went wrong, as `service ps` shows it in ERROR. */
  readonly error?: string
  readonly container?: ContainerStatus
  /** Since when it has been running, as its worker saw it; kept when it has ended. */
  readonly runningSinceMs?: number
  /** Host-mode ports as this task's node has bound them. */
  readonly ports?: readonly PortConfig[]
  /** Addresses of the container on this node, where ingress reaches it. Absent before it runs. */
  readonly addresses?: readonly string[]
  /** Its places on overlay networks, as read back from the engine. */
  readonly endpoints?: readonly TaskEndpoint[]
  /** What its container listens on; looked at only for a host name without a port. */
  readonly listening?: Listening
}

/** The TCP ports on which a container takes connections, rising. */
export interface Listening {
  /** Those that its node can reach. */
  readonly ports: readonly number[]
  /** Those that only the container itself can; told only where there are no others. */
  readonly loopbackPorts: readonly number[]
}

/** For so long after its start a container may open another port, and then nobody knows which one is meant. */
export const listeningSettleMs = 60_000

/** The port that requests for a name without one go to; undefined unless there is exactly one. */
export function soleListeningPort({ status }: Pick<Task, 'status'>): number | undefined {
  const { ports = [] } = status.listening ?? {}
  return ports.length === 1 ? ports[0] : undefined
}

/** A container's place on an overlay network as it turned out. */
export interface TaskEndpoint {
  readonly networkId: NetworkId
  /** "02:42:0a:00:01:05". */
  readonly mac: string
  /** Plain addresses, IPv4 first. */
  readonly addresses: readonly string[]
}

/** A worker's word on one of its tasks. */
export interface TaskReport {
  readonly id: TaskId
  readonly status: TaskStatus
}

/** How often the slot of a task was restarted before it: what a restart policy counts. */
export interface RestartHistory {
  /** Restarts since the spec last changed. */
  readonly count: number
  /** Failures one after another, each soon after its start: what makes the delay grow. */
  readonly failures: number
  /** When the first of them was; absent where an older leader has counted. */
  readonly failingSinceMs?: number
  /** When the last restarts were, at most `maxAttempts` of them; only kept with a window. */
  readonly timesMs?: readonly number[]
}

/** A task waits for what its service depends on (core/control/dependencies.ts). */
export interface TaskHold {
  /** What is to become of it then. */
  readonly next: DesiredState
  /** Its version has run: it only keeps the order among those that start. */
  readonly isAgain: boolean
}

/** What is to become of a task; `complete` is the `running` of jobs, whose tasks are to end. */
export type DesiredState = 'ready' | 'running' | 'complete' | 'shutdown' | 'remove'

/** True for a task that nobody has told to end. */
export function isWanted({ desiredState }: Pick<Task, 'desiredState'>): boolean {
  return desiredState === 'ready' || mayRun({ desiredState })
}

/**
 * True for a version that may not run yet: until then nobody gives way to it, or is spared for it. A leader that knows
 * nothing of that lets it run, and leaves the hold.
 */
export function isYetToCome(task: Pick<Task, 'hold' | 'desiredState'>): boolean {
  return task.hold?.isAgain === false && !mayRun(task)
}

/** True for a task whose container is to run, or has completed its job. */
export function mayRun({ desiredState }: Pick<Task, 'desiredState'>): boolean {
  return desiredState === 'running' || desiredState === 'complete'
}

/** True for a task that runs, is healthy and is to stay. */
export function isUp(task: Pick<Task, 'status' | 'desiredState'>): boolean {
  return task.status.state === 'running' && mayRun(task)
}

export interface Task extends Meta<TaskId> {
  readonly kind: 'task'
  readonly serviceId: ServiceId
  readonly serviceName: string
  readonly serviceLabels: Labels
  /** 1 and up for replicated services; 0 for global ones, whose slot is the node. */
  readonly slot: number
  readonly nodeId?: NodeId
  readonly spec: TaskSpec
  /** `specVersion` of the service that this task was made from. */
  readonly specVersion: number
  readonly ports: readonly PortConfig[]
  readonly networks: readonly NetworkAttachment[]
  /** What the scheduler took of the node's generic resources for this task. */
  readonly genericResources?: readonly GenericResource[]
  /** Named volumes that stay on its node; absent before all managers know of them. */
  readonly volumes?: readonly TaskVolume[]
  readonly status: TaskStatus
  readonly desiredState: DesiredState
  /** Set on a task that waits (desired ready) to be let go: when it may run. */
  readonly startAtMs?: number
  /** The one before it could not even be prepared, so this one is not before that time either. */
  readonly isHeldBack?: boolean
  /** Set on a task that waits (desired ready) for other services. */
  readonly hold?: TaskHold
  /** What restarting this slot has come to; absent on a slot's first task. */
  readonly restarts?: RestartHistory
  /** Which run of its job it belongs to; absent for services that are none. */
  readonly jobIteration?: number
  readonly registryAuth?: string
  /** That is the cluster's, given to it on its way to the node (core/dispatch/logins.ts). */
  readonly hasClusterLogin?: true
  /** What the image's name stood for where the service was made or changed (Service.imageIds). */
  readonly imageId?: string
}

/** The container's name on its node, as Swarm makes it: service.slot.id. */
export function taskName(task: SlotOwner & Pick<Task, 'serviceName' | 'id'>): string {
  return `${slotName(task)}.${task.id}`
}

/** How `service ps` calls a slot: service.1, or service.NODE for a global service. */
export function slotName(task: SlotOwner & Pick<Task, 'serviceName'>): string {
  return `${task.serviceName}.${shownSlot(task) || (task.nodeId ?? '')}`
}

type SlotOwner = Pick<Task, 'slot' | 'nodeId'> & Partial<Pick<Task, 'jobIteration'>>

/**
 * The slot as the API has it. Swarm counts those of jobs from 0, and docker's CLI waits for just these;
 * so the first task of a job is called by its node.
 */
export function shownSlot({ slot, jobIteration }: SlotOwner): number {
  return jobIteration === undefined ? slot : Math.max(0, slot - 1)
}

/** Key of a slot within its service. */
export function slotKey(task: Pick<Task, 'slot' | 'nodeId'>): string {
  return task.slot === 0 ? `node:${task.nodeId ?? ''}` : `slot:${task.slot}`
}
