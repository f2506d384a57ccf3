// What a node is given when it starts: by the daemon, and from its state folder.

import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { MachineState } from '../../core/object/node.ts'
import type { Applied } from '../../core/store/change.ts'
import type { Clock } from '../base/clock.ts'
import type { Executor } from '../containers/executor.ts'
import type { LocalImages, Neighbors } from '../containers/neighbor-images.ts'
import type { TaskFiles } from '../containers/task-container.ts'
import type { Addresses, NodeIdentity } from '../keys/identity.ts'
import type { ManagerKeys } from '../keys/manager-keys.ts'
import type { NodeKeys } from '../keys/node-keys.ts'
import type { Damages } from '../storage/damage.ts'

export interface NodeOptions {
  readonly stateDirectory: string
  /** That, and where an engine keeps images and volumes: the fullest of their disks is the node's. */
  readonly diskDirectories: readonly string[]
  /** The daemon's own addresses, and which of them its flags have named. */
  readonly configured: Addresses & { readonly given: readonly (keyof Addresses)[] }
  /** A single bit of packets' marks, for published ports. */
  readonly markBit?: number
  /** CPU time that this process has needed to start. */
  readonly startCpuMs?: number
  readonly clock: Clock
  readonly log: Log
  /** The agent's own. */
  readonly socketPath: string
  /** Where the tmpfs with secrets and configs is mounted. */
  readonly filesDirectory: string
  readonly makeExecutor: (nodeId: NodeId, files: TaskFiles, neighbors: Neighbors) => Executor
  /** This machine's images, for other nodes too. */
  readonly images: LocalImages
  /** Its disk and what the doctor finds: the same object while nothing is new. */
  readonly machine: () => MachineState
  /** Told of what cannot be read. */
  readonly damages: Damages
  /** Told of everything that is committed. */
  readonly onApplied: (applied: readonly Applied[]) => void
  /** The process must end. */
  readonly onFatal: (error: unknown) => void
}

export interface NodeParts {
  readonly identity: NodeIdentity
  readonly nodeKeys: NodeKeys
  /** Absent on workers, and on a manager whose keys cannot be read. */
  readonly managerKeys?: ManagerKeys
}
