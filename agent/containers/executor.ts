// Executor: the interface through which a worker runs containers. Docker's engine and our own runtime
// stand behind it; the worker cannot tell which.
//
// One container belongs to one task. Every call names the task; an executor finds the container by
// the task's id (a label), so that it can answer after a restart of the agent. Calls for the same
// task never overlap, except that `wait`, `logs` and `exec` may run beside others. Each call may be
// given up through its AbortSignal; what it leaves behind is said at the call.

import type { NetworkId, TaskId } from '../../core/base/id.ts'
import type { OverlayNetwork } from '../../core/dispatch/overlay.ts'
import type { NodeDescription } from '../../core/object/node.ts'
import type { PortConfig } from '../../core/object/service.ts'
import type { ContainerStatus, Task, TaskEndpoint } from '../../core/object/task.ts'
import type { NodeVolumes } from '../../core/object/volume.ts'

export interface Executor {
  readonly kind: 'docker' | 'embedded'
  /** What the node says of itself; asked at start and when the engine comes back. */
  readonly describe: (
    signal: AbortSignal,
  ) => Promise<Omit<NodeDescription, 'runtime' | 'agentVersion'>>
  /**
   * Makes the container, not started: pulls the image by the rules of Swarm (registry first; when
   * it cannot be reached a local image will do), creates volumes that the task may make. Called again
   * for a task whose container is there already, it does nothing. Throws `not-found` ("No such image: X"),
   * `invalid-argument`, `engine`: the task is then rejected, and no container is left; `unavailable` when the
   * engine is away, or a volume is missing.
   */
  readonly prepare: (task: Task, signal: AbortSignal) => Promise<{ readonly containerId: string }>
  /**
   * Starts it; resolves when it runs (not when it is healthy). Called again for one that runs, it
   * answers the same. Throws `engine` with the engine's words ("starting container failed: ...").
   */
  readonly start: (task: Task, signal: AbortSignal) => Promise<Started>
  /** Resolves when the container has ended; at once when it already has. Throws `not-found`. */
  readonly wait: (id: TaskId, signal: AbortSignal) => Promise<Exit>
  /** Stop signal, then after the grace SIGKILL. Resolves when it has ended; fine when it had. */
  readonly stop: (task: Task, graceNs: number, signal: AbortSignal) => Promise<void>
  /**
   * The machine goes down: all containers of this agent end by their own signal and grace, and none is
   * started any more. Resolves when they have ended, or the signal aborts.
   */
  readonly stopAll: (signal: AbortSignal) => Promise<void>
  /** The task has ended: its secrets and configs are removed, its container stays. Fine when none. */
  readonly release: (id: TaskId) => Promise<void>
  /** Removes the container and its anonymous volumes, killing it if it runs. Fine when gone. */
  readonly remove: (id: TaskId, signal: AbortSignal) => Promise<void>
  /** The containers that are this agent's (by label, for this node), running or not. */
  readonly list: (signal: AbortSignal) => Promise<readonly ExistingContainer[]>
  /**
   * stdout and stderr in order, with times: what has come at once together. Ends at the end or when
   * the signal aborts.
   */
  readonly logs: (
    id: TaskId,
    options: LogOptions,
    signal: AbortSignal,
  ) => AsyncIterable<readonly LogEntry[]>
  /** Exits, health changes, and the engine going and coming back. Ends when the signal aborts. */
  readonly watch: (signal: AbortSignal) => AsyncIterable<ExecutorEvent>
  /**
   * Makes this runtime's side of an overlay network, on a bridge that stands; fine when it is there.
   * Containers of tasks on the network are made after it. Throws `engine`, `conflict`: nothing is
   * left then.
   */
  readonly ensureNetwork: (plan: NetworkPlan, signal: AbortSignal) => Promise<void>
  /** Removes it. Fine when gone; throws `conflict` while containers are on it. */
  readonly removeNetwork: (id: NetworkId, signal: AbortSignal) => Promise<void>
  /** Those that are there, by this or by an earlier process. */
  readonly networks: (signal: AbortSignal) => Promise<readonly NetworkId[]>
  /** How containers that are no task's come onto overlays. */
  readonly standalone: StandaloneRuntime
  /** Those that tasks have on this node's disks. */
  readonly volumes: NamedVolumes
  /**
   * What tasks run, and with which environment, is off the disk when it resolves, or back there. Absent where
   * the runtime has a store of its own.
   */
  readonly hide?: (isHiding: boolean) => Promise<void>
  /** Puts back what other programs have taken from this host's kernel, and names it. */
  readonly repair?: () => readonly string[]
  readonly close: () => Promise<void>
}

/** Named volumes on this node's disks. What `prepare` and `start` do with them is in volume-keeper.ts. */
export interface NamedVolumes {
  /** What there is now. Throws unavailable while the engine is away. */
  readonly look: (signal: AbortSignal) => Promise<ListedVolumes>
  /** The same after each change. Ends when the signal aborts. */
  readonly watch: (signal: AbortSignal) => AsyncIterable<ListedVolumes>
  /** A person has removed them on this node: a task that needs one may make it anew. Throws disk-full. */
  readonly forget: (names: readonly string[]) => Promise<void>
}

export interface ListedVolumes extends NodeVolumes {
  /** Had by tasks, and gone or without the files that they had. */
  readonly missing: readonly string[]
}

/** Containers of people, on overlay networks beside those of tasks. */
export interface StandaloneRuntime {
  /** All of them, running or not. */
  readonly list: (signal: AbortSignal) => Promise<readonly StandaloneContainer[]>
  /** One more each time that a container may have come or gone. Ends when the signal aborts. */
  readonly changes: (signal: AbortSignal) => AsyncIterable<void>
  /** True if the runtime has a network of that name or id that is not the cluster's. */
  readonly hasOwnNetwork: (name: string, signal: AbortSignal) => Promise<boolean>
  /** Brings a container onto an overlay, at a place that a manager has given. Throws engine. */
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
  /** A container by its id or name. Throws not-found. */
  readonly find: (
    container: string,
    signal: AbortSignal,
  ) => Promise<Pick<StandaloneContainer, 'id' | 'name'>>
  /** The runtime's side of an overlay, for requests that are passed on to it. */
  readonly side: (id: NetworkId, signal: AbortSignal) => Promise<RuntimeSide | undefined>
}

export interface StandaloneEndpoint {
  readonly engineId: string
  readonly addresses: readonly string[]
  readonly mac: string | undefined
  /** What else its owner asks, in the runtime's own words. */
  readonly settings: object
}

/** What a runtime has of an overlay network. */
export interface RuntimeSide {
  readonly engineId: string
  /** Engines before API 1.44 know by it, not by the id, which network a container's MAC is for. */
  readonly name?: string
  /** Where the agent answers DNS on it. */
  readonly gateway?: string
}

export interface StandaloneContainer {
  readonly id: string
  readonly name: string
  /** 0 while it does not run. */
  readonly pid: number
  /** Name servers that its runtime asks for it. */
  readonly resolvers: readonly string[]
  /** `addresses` are those it was given, whether it runs or not; `mac` is '' until it has run. */
  readonly endpoints: readonly TaskEndpoint[]
}

/** What a network is made of on this node. */
export type NetworkPlan = Pick<OverlayNetwork, 'id' | 'name' | 'subnets' | 'isInternal'> & {
  readonly bridge: string
  readonly mtu: number
}

export interface Started {
  readonly container: ContainerStatus
  /** Host-mode ports as they were really bound. */
  readonly ports: readonly PortConfig[]
  /** Where this node reaches the container, IPv4 first; empty for network `none` or `host`. */
  readonly addresses: readonly string[]
  /** Its places on overlay networks, as the engine has made them. */
  readonly endpoints: readonly TaskEndpoint[]
  /** Name servers that its runtime asks for it. */
  readonly resolvers: readonly string[]
  /** True if a health check decides when it counts as running. */
  readonly hasHealthCheck: boolean
  /** What it was asked to have and runs without. */
  readonly warning?: string
}

export interface Exit {
  readonly exitCode: number
  readonly isOomKilled: boolean
  /** The engine's error, if it had one. */
  readonly error?: string
}

export type ContainerHealth = 'none' | 'starting' | 'healthy' | 'unhealthy'

export interface ExistingContainer {
  readonly taskId: TaskId
  readonly containerId: string
  readonly state: 'created' | 'running' | 'ended'
  readonly health: ContainerHealth
  readonly exit?: Exit
  readonly started?: Started
}

export type ExecutorEvent =
  | { readonly type: 'exited'; readonly taskId: TaskId; readonly exit: Exit }
  /** It has ended, and runs again by another hand. */
  | { readonly type: 'restarted'; readonly taskId: TaskId; readonly started: Started }
  | { readonly type: 'health'; readonly taskId: TaskId; readonly health: ContainerHealth }
  /** The engine's socket does not answer. */
  | { readonly type: 'lost'; readonly reason: string }
  /** It answers (again): list anew. Sent once at the start too. */
  | { readonly type: 'connected' }

export interface LogOptions {
  readonly stdout: boolean
  readonly stderr: boolean
  readonly follow: boolean
  /** Milliseconds since 1970; entries from then on. */
  readonly sinceMs?: number
  readonly untilMs?: number
  /** Last lines per task; absent: all. */
  readonly tail?: number
}

export interface LogEntry {
  readonly stream: 'stdout' | 'stderr'
  /** RFC 3339 with nanoseconds, as the engine gave it. */
  readonly time: string
  readonly data: Uint8Array
  /** Extra attributes of the log driver (`--details`). */
  readonly details?: Readonly<Record<string, string>>
}
