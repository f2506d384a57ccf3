// What goes into the worker machine, and what comes out of it: events are things that happened, effects
// are orders to its host (agent/worker/worker-host.ts).

import type { TaskId } from '../base/id.ts'
import type { LogRecord } from '../base/log-record.ts'
import type { HostTable, IngressBackend } from '../dispatch/host-table.ts'
import type { MeshChange, MeshNode } from '../dispatch/mesh.ts'
import type { OverlayState } from '../dispatch/overlay.ts'
import type { Assignments, FileContent } from '../dispatch/protocol.ts'
import type { SiteState } from '../dispatch/sites.ts'
import type { IngressPolicy } from '../object/ingress-policy.ts'
import type { PortProtocol } from '../object/service.ts'
import type { Listening, Task, TaskReport } from '../object/task.ts'
import type { NodeVolumes } from '../object/volume.ts'
import type {
  ContainerFacts,
  ExitFacts,
  HealthFacts,
  OperationName,
  OperationResult,
  StartedFacts,
} from './task-driver.ts'

export type WorkerEvent =
  /** The first event of a start: what the disk remembers. */
  | ({ readonly type: 'restored'; readonly nowMs: number } & WorkerMemory)
  /** A manager is reached (again). */
  | { readonly type: 'sessionOpened'; readonly nowMs: number }
  /** No manager has been reached since then. */
  | { readonly type: 'sessionLost'; readonly nowMs: number }
  /** What may run only on a lease may run again. */
  | { readonly type: 'leaseRenewed'; readonly nowMs: number }
  /** ... and must stop, for it may be started elsewhere soon. Before the first lease it is so. */
  | { readonly type: 'leaseEnded'; readonly nowMs: number }
  /** This node is a manager that waits for its key: what needs more than may lie open waits with it. */
  | { readonly type: 'lockChanged'; readonly nowMs: number; readonly isLocked: boolean }
  | { readonly type: 'ticked'; readonly nowMs: number }
  | { readonly type: 'assigned'; readonly nowMs: number; readonly assignments: Assignments }
  /** The engine answers; these are its containers of ours. */
  | {
      readonly type: 'listed'
      readonly nowMs: number
      readonly containers: ReadonlyMap<TaskId, ContainerFacts>
    }
  | { readonly type: 'engineLost'; readonly nowMs: number; readonly reason: string }
  /** Comes before each `listed`, and after each change. */
  | ({ readonly type: 'volumesListed'; readonly nowMs: number } & ListedVolumes)
  | {
      readonly type: 'operationEnded'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly result: OperationResult
    }
  | {
      readonly type: 'exited'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly exit: ExitFacts
    }
  /** The kernel's word, mostly before `exited`: the first process of the task's container is gone. */
  | {
      readonly type: 'processEnded'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly pid: number
    }
  | {
      readonly type: 'restarted'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly started: StartedFacts
    }
  | {
      readonly type: 'healthChanged'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly health: HealthFacts
    }
  /** What a container that is watched listens on. */
  | ({
      readonly type: 'listenersSeen'
      readonly nowMs: number
      readonly listening: Listening
    } & WatchedContainer)

export type WorkerEffect =
  | { readonly type: 'run'; readonly operation: OperationName; readonly task: Task }
  | { readonly type: 'removeStray'; readonly taskId: TaskId }
  | { readonly type: 'cancel'; readonly taskId: TaskId }
  /** The task has ended and will not run again: its secrets and configs are to go. */
  | { readonly type: 'release'; readonly taskId: TaskId }
  /** `isUrgent`: the manager waits for one of these; else they may wait for company. */
  | {
      readonly type: 'report'
      readonly reports: readonly TaskReport[]
      readonly isUrgent: boolean
      /** All named volumes that are here, if that has changed; `reports` may be empty then. */
      readonly volumes?: NodeVolumes
    }
  | {
      readonly type: 'serve'
      readonly rows: readonly ClusterIngressRow[]
      /** The nodes that they name, and others. */
      readonly nodes: readonly MeshNode[]
    }
  /** The nodes that it names have come with `serve`. */
  | { readonly type: 'serveHosts'; readonly table: HostTable }
  /** All containers of which it is to be found out what they listen on. */
  | { readonly type: 'watchListeners'; readonly containers: readonly WatchedContainer[] }
  /** What is known of overlay networks has changed; comes before what needs it is prepared. */
  | { readonly type: 'overlay'; readonly state: OverlayState }
  /** The assignments have changed: keep these. */
  | ({ readonly type: 'store' } & WorkerMemory)
  | { readonly type: 'log'; readonly record: LogRecord }

/**
 * The named volumes of this node. A task's leave to make one (`Task.volumes`) is good for one time: whoever makes it
 * writes its name to the node's own disk before `prepared` is said, and from then on the name is among these, after
 * a reboot too, until a person removes the volume here. So a disk that is not mounted is told from one that is new.
 */
export interface ListedVolumes extends NodeVolumes {
  /**
   * Those that the node had and has not now: gone behind the agent, or without the files that they had. Tasks that
   * need one wait until it is among `names` again. If all are missing, none is made anew: the disk is not there.
   */
  readonly missing: readonly string[]
}

/** What a node must not forget. */
export interface WorkerMemory {
  readonly tasks: readonly Task[]
  /** Of the secrets and configs that they need, those that may be kept. */
  readonly files: readonly FileContent[]
  /** All that is known of overlay networks; the same object while that has not changed. */
  readonly overlay: OverlayState
  /** The same of published ports. */
  readonly mesh: MeshChange
  /** The same of host names, with those keys that may be kept; absent: none. */
  readonly sites?: SiteState
}

/** A task's container that runs, by its first process. */
export interface WatchedContainer {
  readonly taskId: TaskId
  readonly pid: number
}

/** A published port of the cluster and the tasks that answer on it. */
export interface ClusterIngressRow {
  readonly port: number
  readonly protocol: PortProtocol
  readonly serviceName: string
  readonly policy: IngressPolicy
  readonly backends: readonly IngressBackend[]
}
