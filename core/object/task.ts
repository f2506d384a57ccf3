// A task is one attempt to run one container of a service on one node. A task is never restarted.
// Instead, a new task takes over its slot.
//
//   new -> pending -> assigned -> accepted -> preparing -> ready -> starting -> running
//   (manager)        |  (worker) ........................................|       |
//                    v                                                   v       v
//             rejected (could not be prepared)                        failed  complete
//             shutdown (stopped when asked)    orphaned (its node was lost)
//
// `status.state` is the observed state, which only the worker advances once the task is assigned.
// `desiredState` is the target state, which only managers change. Both move only forward.

import { equal } from '../base/equal.ts'
import type { NetworkId, NodeId, ServiceId, TaskId } from '../base/id.ts'
import type { FailedCheck } from './failed-check.ts'
import type { ImageDownload } from './image-download.ts'
import type { Labels, Meta } from './meta.ts'
import type { NetworkAttachment } from './network.ts'
import type { GenericResource } from './node.ts'
import type { PortCheck } from './port-check.ts'
import type { PortConfig, SecretReference, Service, TaskSpec } from './service.ts'
import type { TaskStorage } from './volume/task-storage.ts'
import type { TaskVolume } from './volume/volume.ts'

/** The task states in order. A task never returns to an earlier state. */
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

/** Returns the position of a state in `taskStates`. */
export function stateRank(state: TaskState): number {
  return rankOf.get(state) ?? 0
}

/** Reports whether the state is terminal. */
export function isEnded(state: TaskState): boolean {
  return stateRank(state) > stateRank('running')
}

/** The terminal states, for comparison with the text that an API has returned. */
export const endedStates: ReadonlySet<string> = new Set(taskStates.filter(isEnded))

export interface ContainerStatus {
  readonly id: string
  readonly pid: number
  readonly exitCode: number
}

/**
 * The failures of a task for which its service is not to blame.
 *
 *   machine     a reboot, a power failure, a restart of Docker or an unplugged device ended the task,
 *               or the manager that has the task's image was unreachable
 *   disk-full   the node had no space to prepare or start the task
 *
 * A released manager drops any other cause, and then blames the service.
 */
export const failureCauses = ['machine', 'disk-full'] as const

export type FailureCause = (typeof failureCauses)[number]

/**
 * Reports whether the task failed through no fault of its service. Such a failure uses up no
 * restart attempt, does not increase the backoff, and does not count against an update.
 */
export function isExcused({ state, cause }: TaskStatus): boolean {
  return cause !== undefined && (state === 'failed' || state === 'rejected')
}

/**
 * Reports whether a problem outside the service kept the task's program from starting. The next
 * task may meet the same problem.
 */
export function isPrevented(status: TaskStatus): boolean {
  const { state, cause, runningSinceMs } = status
  const isEarly = state === 'rejected' || cause === 'disk-full'
  return isExcused(status) && isEarly && runningSinceMs === undefined
}

/** Reports whether a one-time event, such as a reboot, ended the task. Its node is not at fault. */
export function isInterrupted(status: TaskStatus): boolean {
  return isExcused(status) && !isPrevented(status)
}

/** Reports whether the task may have ended long before its status says, as it does in a power cut. */
export function hasUnknownEnd(status: TaskStatus): boolean {
  return status.state === 'orphaned' || isExcused(status)
}

export interface TaskStatus {
  readonly state: TaskState
  readonly atMs: number
  /** A short description of the last event, such as "started". */
  readonly message: string
  /** The error that `service ps` shows in its ERROR column. */
  readonly error?: string
  /**
   * Set if the task failed or was rejected through no fault of its service. Older workers never
   * report a cause, and older managers ignore it.
   */
  readonly cause?: FailureCause
  /**
   * The latest failed health check of a task that is starting, unhealthy or was stopped as unhealthy.
   * Older workers never report it, and older managers ignore it.
   */
  readonly failedCheck?: FailedCheck
  /**
   * The image download for which a preparing task is waiting. Older workers never report it, and
   * older managers ignore it.
   */
  readonly download?: ImageDownload
  readonly container?: ContainerStatus
  /**
   * The time at which the worker saw the task start running. It is kept after the task has
   * finished.
   */
  readonly runningSinceMs?: number
  /** The host-mode ports that the task's node has bound. */
  readonly ports?: readonly PortConfig[]
  /**
   * The container's node-local addresses, which the routing mesh connects to. Absent until the
   * container runs.
   */
  readonly addresses?: readonly string[]
  /** The container's endpoints on overlay networks, as reported by the engine. */
  readonly endpoints?: readonly TaskEndpoint[]
  /**
   * The ports on which the container listens. They are detected only if an HTTP route specifies no
   * port.
   */
  readonly listening?: Listening
  /**
   * Present while a published port or a domain leads to a port that does not work. Older workers
   * never report it, and older managers ignore it.
   */
  readonly portCheck?: PortCheck
  /**
   * Where the container stores data outside named volumes. Absent until the container has started,
   * and if it has no such data. Older workers never report it, and older managers ignore it.
   */
  readonly storage?: TaskStorage
  /**
   * Whether the replica has passed its health check on the data of this task, in this task or an
   * earlier one (prior-health.ts). Absent until a container with a health check has started. Older
   * workers never report it, and older managers ignore it.
   */
  readonly hasBeenHealthy?: boolean
}

/** The TCP ports on which a container accepts connections, in ascending order. */
export interface Listening {
  /** The ports that the node can reach. */
  readonly ports: readonly number[]
  /** The ports that are bound only to loopback. They are reported only if `ports` is empty. */
  readonly loopbackPorts: readonly number[]
}

/**
 * If a container opens a second listening port, that port is recorded only within this time after
 * the container's start. The limit exists because a route that specifies no port cannot choose
 * between two listening ports.
 */
export const listeningSettleMs = 60_000

/**
 * Returns the port for routes that specify no port. Returns undefined unless the container listens
 * on exactly one port.
 */
export function soleListeningPort({ status }: Pick<Task, 'status'>): number | undefined {
  const { ports = [] } = status.listening ?? {}
  return ports.length === 1 ? ports[0] : undefined
}

/** A container's actual MAC and addresses on an overlay network. */
export interface TaskEndpoint {
  readonly networkId: NetworkId
  /** The MAC, such as "02:42:0a:00:01:05". */
  readonly mac: string
  /** The addresses without prefix lengths, with IPv4 first. */
  readonly addresses: readonly string[]
}

/** A worker's status report for one of its tasks. */
export interface TaskReport {
  readonly id: TaskId
  readonly status: TaskStatus
}

/**
 * The history of the slot's restarts before this task was created. The restart policy is applied to
 * this history.
 */
export interface RestartHistory {
  /** The number of restarts since the spec last changed. */
  readonly count: number
  /**
   * The number of consecutive tasks that failed soon after starting. This number determines the
   * backoff delay.
   */
  readonly failures: number
  /**
   * The time of the first failure that is counted in `failures`. Absent if the failures were
   * counted by a leader from an older release.
   */
  readonly failingSinceMs?: number
  /**
   * The times of the most recent restarts, up to `maxAttempts` of them. They are stored only if the
   * restart policy counts restarts within a time window.
   */
  readonly timesMs?: readonly number[]
  /** The time at which the slot took this version. Absent if a released leader has counted the restarts. */
  readonly versionSinceMs?: number
  /** True if an earlier task of this version has passed its trial in the slot. */
  readonly hasProved?: true
  /** The lost node on which the slot ran before, and to which it may return (core/control/rebalance.ts). */
  readonly displacedFrom?: NodeId
  /** The nodes on which the slot has failed since it was stable (core/schedule/failed-nodes.ts). */
  readonly failedOn?: readonly { readonly nodeId: NodeId; readonly attempts: number }[]
}

/** Reports whether the task is its slot's first attempt at its version. Such a task may still record a displacement. */
export function isFirstAttempt({ restarts }: Pick<Task, 'restarts'>): boolean {
  return restarts === undefined || equal(restarts, displacedHistory(restarts.displacedFrom))
}

/** Returns the history with which a new version begins in a slot that a lost node has displaced. */
export function displacedHistory(displacedFrom: NodeId | undefined): RestartHistory | undefined {
  return displacedFrom && { count: 0, failures: 0, displacedFrom }
}

/** Marks a task that is waiting for its service's dependencies (core/control/dependencies.ts). */
export interface TaskHold {
  /** The desired state that the task gets when the wait is over. */
  readonly next: DesiredState
  /**
   * True if this version of the service has run before. The task then waits only for dependencies
   * that are currently starting.
   */
  readonly isAgain: boolean
}

/**
 * Marks a task of a removed service that keeps running and serving until the services that depend
 * on it have stopped (core/control/stop-order.ts). Older workers stop such a task immediately.
 */
export interface TaskLinger {
  readonly sinceMs: number
  readonly dependents: readonly ServiceId[]
  /** The virtual IPs of the removed service, which stay allocated and in use. */
  readonly virtualIps: Service['endpoint']['virtualIps']
}

/** No task lingers for longer than this, whatever its dependents do. */
export const lingerMsMax = 600_000

/** The target state of a task. Job tasks use `complete` where other tasks use `running`. */
export type DesiredState = 'ready' | 'running' | 'complete' | 'shutdown' | 'remove'

/** Reports whether the task has not been told to stop. */
export function isWanted({ desiredState }: Pick<Task, 'desiredState'>): boolean {
  return desiredState === 'ready' || mayRun({ desiredState })
}

/**
 * Reports whether the task belongs to a new version of its service and is still waiting for
 * dependencies. Such a task does not yet replace other tasks. The desired state is checked as well
 * as `hold`, because a leader from an older release ignores `hold` and starts the task anyway.
 */
export function isWaitingVersion(task: Pick<Task, 'hold' | 'desiredState'>): boolean {
  return task.hold?.isAgain === false && !mayRun(task)
}

/** Reports whether the task's desired state allows its container to run. */
export function mayRun({ desiredState }: Pick<Task, 'desiredState'>): boolean {
  return desiredState === 'running' || desiredState === 'complete'
}

/** Reports whether the task is starting or running, regardless of its desired state. */
export function isStarted({ status: { state } }: Pick<Task, 'status'>): boolean {
  return state === 'starting' || state === 'running'
}

/** Reports whether the task is running, is healthy and has not been told to stop. */
export function isUp(task: Pick<Task, 'status' | 'desiredState'>): boolean {
  return task.status.state === 'running' && mayRun(task)
}

export interface Task extends Meta<TaskId> {
  readonly kind: 'task'
  readonly serviceId: ServiceId
  readonly serviceName: string
  readonly serviceLabels: Labels
  /**
   * The replica number, starting at 1. It is 0 for global services, whose slots are identified by
   * node.
   */
  readonly slot: number
  readonly nodeId?: NodeId
  readonly spec: TaskSpec
  /** The service's `specVersion` from which this task was created. */
  readonly specVersion: number
  readonly ports: readonly PortConfig[]
  readonly networks: readonly NetworkAttachment[]
  /** The node's generic resources that the scheduler assigned to this task. */
  readonly genericResources?: readonly GenericResource[]
  /** The `NAME=value` entries that the scheduler copied from the node's labels (node-env.ts). */
  readonly nodeEnv?: readonly string[]
  /** The secrets that the scheduler chose by the node's labels (node-secrets.ts). A node finds them in `spec`. */
  readonly nodeSecrets?: readonly SecretReference[]
  /**
   * The task's named volumes that are stored on its node. Absent until all managers support volume
   * tracking.
   */
  readonly volumes?: readonly TaskVolume[]
  /**
   * The task's pinned bind directories, named by their paths on its node. They are not part of
   * `volumes`, because an older worker would wait for named volumes with those names.
   */
  readonly directories?: readonly TaskVolume[]
  /**
   * Tells the node to mount replica volumes at the image's VOLUME paths. A released leader does not
   * set it, because it would let two tasks write to such a volume.
   */
  readonly keepsImageVolumes?: true
  /** Asks the node to mount its own paths in place of Docker's (docker-socket.ts). */
  readonly hasClusterSocket?: true
  /** The node on which the replica was last healthy with the same data mounts (prior-health.ts). */
  readonly healthyOn?: NodeId
  readonly status: TaskStatus
  /**
   * Whether a leader has seen the task pass its trial (core/control/version/trial.ts). Absent if a released
   * leader has created the task. Nodes never receive it.
   */
  readonly hasPassedTrial?: boolean
  /** Present if the task only fetches this service's next image (core/control/fleet/downloads.ts). */
  readonly downloadFor?: ServiceId
  readonly desiredState: DesiredState
  /** The earliest time at which a waiting task (desired state `ready`) may be started. */
  readonly startAtMs?: number
  /**
   * True if the slot's previous task failed during preparation. In that case, even the preparation
   * of this task is delayed until `startAtMs`.
   */
  readonly isHeldBack?: boolean
  /** True if the task was stopped because a dependency needed its room (core/control/yield-room.ts). */
  readonly hasYielded?: true
  /** Present while the task (desired state `ready`) is waiting for other services. */
  readonly hold?: TaskHold
  /** Present while the task (desired state `remove`) is waiting for other services to stop. */
  readonly linger?: TaskLinger
  /** The slot's restart history. Absent on the slot's first task. */
  readonly restarts?: RestartHistory
  /** A remark that `service ps` shows while the task has no error, such as the age of its data. */
  readonly note?: string
  /** The job iteration that the task belongs to. Absent if the service is not a job. */
  readonly jobIteration?: number
  readonly registryAuth?: string
  /**
   * Set if `registryAuth` holds the cluster's credentials, which the dispatcher adds
   * (core/dispatch/logins.ts).
   */
  readonly hasClusterLogin?: true
  /** The image's ID on the node where the service was created or updated (see Service.imageIds). */
  readonly imageId?: string
}

/** Returns the name of the task's container, which is service.slot.id as in Swarm. */
export function taskName(task: SlotOwner & Pick<Task, 'serviceName' | 'id'>): string {
  return `${slotName(task)}.${task.id}`
}

/**
 * Returns the slot's name as `service ps` shows it: service.1, or service.NODE for a global
 * service.
 */
export function slotName(task: SlotOwner & Pick<Task, 'serviceName'>): string {
  return `${task.serviceName}.${shownSlot(task) || (task.nodeId ?? '')}`
}

type SlotOwner = Pick<Task, 'slot' | 'nodeId'> & Partial<Pick<Task, 'jobIteration'>>

/**
 * Returns the slot number that the API shows. For jobs, Swarm numbers slots from 0, and Docker's
 * CLI expects those numbers when it waits for a job. When the slot number is 0, a task's name
 * contains the node ID instead of the number. The name of a job's first task therefore contains a
 * node ID.
 */
export function shownSlot({ slot, jobIteration }: SlotOwner): number {
  return jobIteration === undefined ? slot : Math.max(0, slot - 1)
}

/** Orders the tasks of a slot by spec version and then by age, so that a successor comes later. */
export function compareInSlot(a: Task, b: Task): number {
  return a.specVersion - b.specVersion || a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1)
}

/** Returns a key that identifies the task's slot within its service. */
export function slotKey(task: Pick<Task, 'slot' | 'nodeId'>): string {
  return task.slot === 0 ? `node:${task.nodeId ?? ''}` : `slot:${task.slot}`
}

/** Reports whether the task is sent to a node. A task of a global service has its node before that. */
export function isAssigned({ nodeId, status: { state } }: Task): boolean {
  return nodeId !== undefined && state !== 'new' && state !== 'pending'
}

/** Reports whether the task is wanted and has not ended, as far as its node has said. */
export function mayBeRunning(task: Task): boolean {
  return isWanted(task) && (!isEnded(task.status.state) || task.status.state === 'orphaned')
}
