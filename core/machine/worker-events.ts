// The inputs and outputs of the worker state machine. Events describe things that have happened.
// Effects are instructions to the code that runs the state machine (agent/worker/worker-host.ts).

import type { TaskId } from '../base/id.ts'
import type { LogRecord } from '../base/log-record.ts'
import type { HostTable, IngressBackend } from '../dispatch/host-table.ts'
import type { MeshChange, MeshNode, TrustedIds } from '../dispatch/mesh.ts'
import type { OverlayState } from '../dispatch/overlay.ts'
import type { Assignments, FileContent } from '../dispatch/protocol.ts'
import type { SiteState } from '../dispatch/sites.ts'
import type { FailedCheck } from '../object/failed-check.ts'
import type { LocalTask } from '../object/host-access.ts'
import type { ImageDownload } from '../object/image-download.ts'
import type { IngressPolicy } from '../object/ingress-policy.ts'
import type { PortCheck } from '../object/port-check.ts'
import type { PortProtocol } from '../object/service.ts'
import type { Listening, Task, TaskReport } from '../object/task.ts'
import type { ListedVolumes } from '../object/volume/listed-volumes.ts'
import type { StorageOrders } from '../object/volume/storage-order.ts'
import type { NodeVolumes } from '../object/volume/volume.ts'
import type { DeviceVerdict } from './device-checks.ts'
import type {
  ContainerFacts,
  ExitFacts,
  HealthFacts,
  OperationName,
  OperationResult,
  StartedFacts,
} from './task-driver.ts'

export type WorkerEvent =
  /** The first event after startup, which carries the state that was saved on disk. */
  | ({ readonly type: 'restored'; readonly nowMs: number } & WorkerMemory)
  /** A manager has become reachable. */
  | { readonly type: 'sessionOpened'; readonly nowMs: number }
  /** This node lost contact with all managers at `nowMs`. */
  | { readonly type: 'sessionLost'; readonly nowMs: number }
  /** The node's lease was renewed, so the tasks that need the lease are allowed to run again. */
  | { readonly type: 'leaseRenewed'; readonly nowMs: number }
  /**
   * The node's lease has expired. Tasks that need the lease must stop, because the managers might
   * soon start them on other nodes. The lease also counts as expired when the agent starts.
   */
  | { readonly type: 'leaseEnded'; readonly nowMs: number }
  /**
   * This node's manager was locked or unlocked. While it is locked, tasks that need confidential
   * data wait.
   */
  | { readonly type: 'lockChanged'; readonly nowMs: number; readonly isLocked: boolean }
  | { readonly type: 'ticked'; readonly nowMs: number }
  | { readonly type: 'assigned'; readonly nowMs: number; readonly assignments: Assignments }
  /** The engine is reachable. The event lists the containers that belong to this node's tasks. */
  | {
      readonly type: 'listed'
      readonly nowMs: number
      readonly containers: ReadonlyMap<TaskId, ContainerFacts>
    }
  | { readonly type: 'engineLost'; readonly nowMs: number; readonly reason: string }
  /**
   * The volumes that are currently on this node. This event is sent before each `listed` event, and
   * after each change to the volumes.
   */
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
  /**
   * The kernel reports that the container's main process has exited. This usually arrives before
   * `exited`.
   */
  | {
      readonly type: 'processEnded'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly pid: number
    }
  | {
      /** `networksSeen` describes a running container that may have been disconnected from a network. */
      readonly type: 'restarted' | 'networksSeen'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly started: StartedFacts
    }
  /** A client wants to restart the container. The worker ignores this unless the task is running. */
  | { readonly type: 'restartRequested'; readonly nowMs: number; readonly taskId: TaskId }
  /** This event takes the place of `exited` for the exit that the operation `restart` causes. */
  | { readonly type: 'stoppedForRestart'; readonly nowMs: number; readonly taskId: TaskId }
  /** A client has begun to stop the container, or has failed to stop it. */
  | {
      readonly type: 'stopExpected'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly isExpected: boolean
    }
  | {
      readonly type: 'healthChanged'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly health: HealthFacts
      readonly failedCheck?: FailedCheck | undefined
    }
  /** The latest health check of a starting container has failed. */
  | {
      readonly type: 'checkFailed'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly check: FailedCheck
    }
  /** The image download of a task has advanced, stalled or ended. */
  | {
      readonly type: 'downloadSeen'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly download: ImageDownload | undefined
    }
  /** The preparation or start of a task has begun to wait. An empty reason ends the wait. */
  | {
      readonly type: 'waitSeen'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly reason: string
    }
  /** The ports on which a watched container is listening. */
  | ({
      readonly type: 'listenersSeen'
      readonly nowMs: number
      readonly listening: Listening
    } & WatchedContainer)
  | {
      readonly type: 'devicesChecked'
      readonly nowMs: number
      readonly taskId: TaskId
      readonly verdict: DeviceVerdict
    }
  /** The result of port-checks.ts for a container. It is undefined if all ports work. */
  | ({
      readonly type: 'portsChecked'
      readonly nowMs: number
      readonly check: PortCheck | undefined
    } & WatchedContainer)

export type WorkerEffect =
  /** `isRenewed` means that the task gets another container after this one has been removed. */
  | {
      readonly type: 'run'
      readonly operation: OperationName
      readonly task: LocalTask
      readonly isRenewed?: true
    }
  | { readonly type: 'removeStray'; readonly taskId: TaskId }
  | { readonly type: 'cancel'; readonly taskId: TaskId }
  /**
   * The task has finished and will not run again, so its secret and config files must be removed.
   */
  | { readonly type: 'release'; readonly taskId: TaskId }
  /**
   * `isUrgent` means that the manager is waiting for one of these reports. Other reports may be
   * delayed for batching.
   */
  | {
      readonly type: 'report'
      readonly reports: readonly TaskReport[]
      readonly isUrgent: boolean
      /**
       * All named volumes on this node, present only if they have changed. `reports` may then be
       * empty.
       */
      readonly volumes?: NodeVolumes
    }
  | {
      readonly type: 'serve'
      readonly rows: readonly ClusterIngressRow[]
      /**
       * The nodes of the routing mesh, including every node that the published ports in `rows`
       * refer to.
       */
      readonly nodes: readonly MeshNode[]
      readonly trustedIds?: TrustedIds
    }
  /**
   * Serve the host names in this table. The nodes that the table refers to were already passed in a
   * `serve` effect.
   */
  | { readonly type: 'serveHosts'; readonly table: HostTable }
  /** Watch exactly these containers for listening ports. */
  | { readonly type: 'watchListeners'; readonly containers: readonly WatchedContainer[] }
  /**
   * The state of the overlay networks has changed. This effect is emitted before any task that
   * needs the new state is prepared.
   */
  | { readonly type: 'overlay'; readonly state: OverlayState }
  /**
   * The orders for the node's volume groups have changed. Orders that were restored from disk may be
   * outdated even within their epoch, so they must not release a reserved volume.
   */
  | { readonly type: 'storage'; readonly orders: StorageOrders; readonly isRestored: boolean }
  /** The assignments have changed and must be saved to disk. */
  | ({ readonly type: 'store' } & WorkerMemory)
  | { readonly type: 'log'; readonly record: LogRecord }

export type { ListedVolumes }

/** The worker state that must survive a restart. */
export interface WorkerMemory {
  readonly tasks: readonly Task[]
  /** The secrets and configs that the tasks need and that may be stored on disk. */
  readonly files: readonly FileContent[]
  /** The overlay state. The same object is reused until the state changes. */
  readonly overlay: OverlayState
  /** The routing mesh state. The same object is reused until the state changes. */
  readonly mesh: MeshChange
  /**
   * The sites (host names). A site's private key is included only if the key may be stored on disk.
   * The field is absent if there are no sites.
   */
  readonly sites?: SiteState
  /** The orders for volume groups. The field is absent if there are none. */
  readonly storage?: StorageOrders
}

/** A task's running container, identified by its main process. */
export interface WatchedContainer {
  readonly taskId: TaskId
  readonly pid: number
}

/** A published port of the cluster and the tasks that serve it. */
export interface ClusterIngressRow {
  readonly port: number
  /** The address to listen on. By default, the port listens on all addresses. */
  readonly hostAddress?: string
  /** If true, other nodes cannot forward clients to this port's tasks. */
  readonly isHostMode?: boolean
  readonly protocol: PortProtocol
  readonly serviceName: string
  readonly policy: IngressPolicy
  readonly backends: readonly IngressBackend[]
}
