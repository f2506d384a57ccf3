// Defines the executor, the interface through which a worker runs containers. It is implemented for
// Docker and for the embedded runtime, and the worker treats both alike.
//
// Each container belongs to one task. An executor finds the container by a label with the task ID,
// so calls still work after the agent restarts. Calls for the same task never overlap, except for
// `wait`, `logs` and `exec`. Every call can be cancelled through its AbortSignal, and each method
// documents what a failure leaves behind.

import type { NetworkId, TaskId } from '../../core/base/id.ts'
import type { JsonRecord } from '../../core/base/loose-json.ts'
import type { OverlayNetwork } from '../../core/dispatch/overlay.ts'
import type { FailedCheck } from '../../core/object/failed-check.ts'
import type { LocalTask } from '../../core/object/host-access.ts'
import type { DownloadCount } from '../../core/object/image-download.ts'
import type { NodeDescription } from '../../core/object/node.ts'
import type { PortConfig } from '../../core/object/service.ts'
import type { ContainerStatus, FailureCause, Task, TaskEndpoint } from '../../core/object/task.ts'
import type { TaskStorage } from '../../core/object/volume/task-storage.ts'
import type { StopOrder } from './shutdown-order.ts'
import type { VolumeKeeper } from './volume-keeper.ts'
import type { NamedVolumes } from './volume-list.ts'

export type { NamedVolumes } from './volume-list.ts'

export interface Executor {
  readonly kind: 'docker' | 'embedded'
  /**
   * Describes the node. The worker calls this at startup and whenever the engine becomes reachable
   * again.
   */
  readonly describe: (
    signal: AbortSignal,
  ) => Promise<Omit<NodeDescription, 'runtime' | 'agentVersion'>>
  /**
   * Creates the task's container without starting it, unless the container already exists. As in
   * Swarm, the image is pulled from the registry, and a local image is the fallback. Volumes are
   * created too, if the task is allowed to create them.
   *
   * Throws `not-found` ("No such image: X"), `invalid-argument` or `engine` if the task must be
   * rejected. No container remains in that case. Throws `unavailable` if the engine is unreachable
   * or a volume is missing. Throws `disk-full` if freeing space has not helped.
   *
   * `onWait` receives the reason for a wait that may be long, and '' when that wait ends.
   */
  readonly prepare: (
    task: LocalTask,
    signal: AbortSignal,
    onWait?: (reason: string) => void,
  ) => Promise<{ readonly containerId: string }>
  /** Returns the progress of the image download for which `prepare` is waiting, if there is one. */
  readonly downloadOf?: (id: TaskId) => DownloadCount | undefined
  /**
   * Starts the container and resolves when it is running, without waiting for a health check.
   * Calling it again returns the same result. On failure, throws an error that has the code
   * `engine` and the engine's message ("starting container failed: ..."). The error has the detail
   * `isGone` if the container or its network has been removed since `prepare`.
   */
  readonly start: (task: Task, signal: AbortSignal, options?: StartOptions) => Promise<Started>
  /**
   * Resolves when the container has exited, or immediately if it already has. Throws `not-found`.
   */
  readonly wait: (id: TaskId, signal: AbortSignal) => Promise<Exit>
  /**
   * Sends the stop signal, and SIGKILL after the grace period. Resolves when the container has
   * exited, or immediately if it had already exited.
   */
  readonly stop: (task: Task, graceNs: number, signal: AbortSignal) => Promise<void>
  /**
   * Stops all of this agent's containers for a machine shutdown, in the given order and each with
   * its own stop signal and grace period. No container is started afterwards. Resolves when all have
   * exited or the signal aborts.
   */
  readonly stopAll: (signal: AbortSignal, order?: StopOrder) => Promise<void>
  /** Removes the secrets and configs of a finished task, if it has any. The container is kept. */
  readonly release: (id: TaskId) => Promise<void>
  /**
   * Removes the container and its anonymous volumes, killing the container if it is running. A
   * missing container is not an error. If the task is given, the data that belongs to its replica is
   * kept (replica-volumes.ts). With `unknown`, any anonymous volume may hold such data, and is kept.
   */
  readonly remove: (id: TaskId, signal: AbortSignal, task?: Task | 'unknown') => Promise<void>
  /** Returns the current health of the task's container. Throws `not-found`. */
  readonly health: (id: TaskId, signal: AbortSignal) => Promise<CheckState>
  /** Begins the early checks of a starting container (early-checks.ts). `watch` reports a success. */
  readonly checkEarly: (id: TaskId, container: ContainerStatus) => void
  /** Lists the running and stopped containers that have this node's label. */
  readonly list: (signal: AbortSignal) => Promise<readonly ExistingContainer[]>
  /**
   * Yields batches of timestamped stdout and stderr entries in order, until the log ends or the
   * signal aborts.
   */
  readonly logs: (
    id: TaskId,
    options: LogOptions,
    signal: AbortSignal,
  ) => AsyncIterable<readonly LogEntry[]>
  /**
   * Yields exits, health changes and changes in the engine's reachability until the signal aborts.
   */
  readonly watch: (signal: AbortSignal) => AsyncIterable<ExecutorEvent>
  /**
   * Creates the container runtime's network for an overlay, unless that network exists. The network
   * uses an existing bridge. Call this before creating containers on the overlay. On failure,
   * throws an error with the code `engine` or `conflict`, and leaves nothing behind.
   */
  readonly ensureNetwork: (plan: NetworkPlan, signal: AbortSignal) => Promise<void>
  /**
   * Removes the runtime's network for an overlay, if it exists. Throws `conflict` while containers
   * are connected to it.
   */
  readonly removeNetwork: (id: NetworkId, signal: AbortSignal) => Promise<void>
  /**
   * Lists the overlays that exist in the runtime, including overlays created by an earlier agent
   * process.
   */
  readonly networks: (signal: AbortSignal) => Promise<readonly NetworkId[]>
  /** Returns a configuration-only network of this node in the form of the API, if it exists. */
  readonly networkConfig: (name: string, signal: AbortSignal) => Promise<JsonRecord | undefined>
  /** Connects standalone containers to overlay networks. */
  readonly standalone: StandaloneRuntime
  /** The named volumes on this node's disks. */
  readonly volumes: NamedVolumes
  /** Returns what agent/volume needs to copy, back up and restore volumes. */
  readonly volumeHost: () => VolumeHost
  /**
   * If `isHiding` is true, removes the commands and environment variables of tasks from the disk.
   * Otherwise, writes them back. The Docker executor lacks this method, because Docker stores that
   * data itself.
   */
  readonly hide?: (isHiding: boolean) => Promise<void>
  /**
   * Restores kernel settings that other programs have removed, and returns a description of each
   * repair.
   */
  readonly repair?: () => readonly string[]
  /**
   * Starts to remove the containers of the given tasks whenever the disk runs low. The embedded
   * executor lacks this method, because its runtime frees space without removing containers.
   */
  readonly reclaimFrom?: (finished: () => readonly Task[]) => void
  /** Removes the executor's own files after the node has left its cluster. */
  readonly erase?: () => Promise<void>
  readonly close: () => Promise<void>
}

export interface StartOptions {
  /** True to start a container that has exited, because a client restarts it. */
  readonly isAgain: boolean
}

export interface VolumeHost {
  readonly keeper: VolumeKeeper
  /** Lists all running and stopped containers, including standalone containers. */
  readonly containers: (signal: AbortSignal) => Promise<readonly MountingContainer[]>
  /** Returns the ID of the container's main process, or 0 if the container is not running. */
  readonly pidOf: (containerId: string, signal: AbortSignal) => Promise<number>
  /** Stops any container with its own stop signal and grace period. */
  readonly stop: (containerId: string, signal: AbortSignal) => Promise<void>
  /** Obtains the task's image as `prepare` does. Throws `not-found`. */
  readonly fetchImage: (task: Task, signal: AbortSignal) => Promise<void>
}

export interface MountingContainer {
  readonly id: string
  readonly name: string
  /** Undefined unless the container belongs to a task of this node. */
  readonly taskId: TaskId | undefined
  /** The service that the container's labels name, or the empty string. */
  readonly serviceName: string
  readonly image: string
  /** The entry point and its arguments. */
  readonly command: string
  readonly isRunning: boolean
  /** The source of a mount is a volume's name or a host path. */
  readonly mounts: readonly {
    readonly source: string
    readonly target: string
    readonly isReadOnly: boolean
  }[]
}

/** Manages standalone containers, which users start themselves and attach to overlay networks. */
export interface StandaloneRuntime {
  /** Lists the running and stopped standalone containers. */
  readonly list: (signal: AbortSignal) => Promise<readonly StandaloneContainer[]>
  /** Yields whenever a container may have been added or removed, until the signal aborts. */
  readonly changes: (signal: AbortSignal) => AsyncIterable<void>
  /** Reports whether the runtime has a local (non-cluster) network with this name or ID. */
  readonly hasOwnNetwork: (name: string, signal: AbortSignal) => Promise<boolean>
  /**
   * Connects a container to an overlay, using the addresses that a manager has assigned. On
   * failure, throws an error with the code `engine`.
   */
  readonly connect: (
    container: string,
    place: StandaloneEndpoint,
    signal: AbortSignal,
  ) => Promise<void>
  readonly disconnect: (
    container: string,
    from: { readonly engineId: string; readonly isForced: boolean },
    signal: AbortSignal,
  ) => Promise<void>
  /** Finds a container by ID or name. Throws `not-found`. */
  readonly find: (
    container: string,
    signal: AbortSignal,
  ) => Promise<Pick<StandaloneContainer, 'id' | 'name'>>
  /**
   * Returns the runtime's network for an overlay, which is needed to forward API requests to the
   * runtime.
   */
  readonly side: (id: NetworkId, signal: AbortSignal) => Promise<RuntimeOverlay | undefined>
}

export interface StandaloneEndpoint {
  readonly engineId: string
  readonly addresses: readonly string[]
  readonly mac: string | undefined
  /** Additional endpoint settings from the user, in the runtime's format. */
  readonly settings: object
}

/** The network that represents an overlay in the runtime. */
export interface RuntimeOverlay {
  readonly engineId: string
  /**
   * The network's name. Before API 1.44, Docker uses the name instead of the ID to match a MAC
   * address to a network.
   */
  readonly name?: string
  /** The address at which the agent serves DNS on this network. */
  readonly gateway?: string
}

export interface StandaloneContainer {
  readonly id: string
  readonly name: string
  /** The process ID, or 0 while the container is not running. */
  readonly pid: number
  /** The DNS servers to which the runtime forwards the container's queries. */
  readonly resolvers: readonly string[]
  /**
   * The container's endpoints. `addresses` is set even while the container is stopped, but `mac` is
   * the empty string until the container first runs.
   */
  readonly endpoints: readonly TaskEndpoint[]
}

/** The settings of an overlay network on this node. */
export type NetworkPlan = Pick<OverlayNetwork, 'id' | 'name' | 'subnets' | 'isInternal'> & {
  readonly bridge: string
  readonly mtu: number
}

export interface Started {
  readonly container: ContainerStatus
  /** The host-mode ports that were actually bound. */
  readonly ports: readonly PortConfig[]
  /**
   * The addresses at which this node reaches the container, IPv4 first. The list is empty for
   * network `none` or `host`.
   */
  readonly addresses: readonly string[]
  /** The overlay endpoints that the engine actually created. */
  readonly endpoints: readonly TaskEndpoint[]
  /** The DNS servers to which the runtime forwards the container's queries. */
  readonly resolvers: readonly string[]
  /** Whether the task must pass a health check before it counts as running. */
  readonly hasHealthCheck: boolean
  /** Describes requested settings that could not be applied to the container. */
  readonly warning?: string
  /** Where the container stores data outside named volumes. */
  readonly storage?: TaskStorage
}

export interface Exit {
  readonly exitCode: number
  readonly isOomKilled: boolean
  /** The error that the engine reported, if any. */
  readonly error?: string
  /** Set if the container's program is not to blame for the exit. */
  readonly cause?: FailureCause
}

export type ContainerHealth = 'none' | 'starting' | 'healthy' | 'unhealthy'

export interface ExistingContainer {
  readonly taskId: TaskId
  readonly containerId: string
  readonly state: 'created' | 'running' | 'ended'
  readonly health: ContainerHealth
  /** The latest health check, if that check failed. */
  readonly failedCheck?: FailedCheck
  /** The value of `joinedLabel`, if the container has joined another container's network. */
  readonly joined?: string
  readonly exit?: Exit
  readonly started?: Started
}

export type CheckState = Pick<ExistingContainer, 'state' | 'health' | 'failedCheck'>

export type ExecutorEvent =
  | { readonly type: 'exited'; readonly taskId: TaskId; readonly exit: Exit }
  /** The container exited and was restarted by something other than Skep, such as a user. */
  | { readonly type: 'restarted'; readonly taskId: TaskId; readonly started: Started }
  /** The running container may have been disconnected from a network. */
  | { readonly type: 'networksSeen'; readonly taskId: TaskId; readonly started: Started }
  | { readonly type: 'health'; readonly taskId: TaskId; readonly health: ContainerHealth }
  /** The engine's socket has become unreachable. */
  | { readonly type: 'lost'; readonly reason: string }
  /**
   * The engine is reachable, and the receiver must list the containers again. This event is also
   * sent once when watching begins.
   */
  | { readonly type: 'connected' }

export interface LogOptions {
  readonly stdout: boolean
  readonly stderr: boolean
  readonly follow: boolean
  /** The time of the earliest entry to return, in milliseconds since 1970. */
  readonly sinceMs?: number
  readonly untilMs?: number
  /** How many of the last lines to return for each task. The default is all lines. */
  readonly tail?: number
}

export interface LogEntry {
  readonly stream: 'stdout' | 'stderr'
  /** The engine's timestamp, in RFC 3339 format with nanoseconds. */
  readonly time: string
  readonly data: Uint8Array
  /** Extra attributes of the log driver (`--details`). */
  readonly details?: Readonly<Record<string, string>>
}
