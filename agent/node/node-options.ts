// Defines what a node receives at startup from the daemon and from its state directory.

import type { Duplex } from 'node:stream'
import type { Bugs } from '../../core/base/bugs.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Author } from '../../core/object/access/author.ts'
import type { MachineState } from '../../core/object/node.ts'
import type { Verdict } from '../../core/status/condition.ts'
import type { Applied } from '../../core/store/change.ts'
import type { Clock } from '../base/clock.ts'
import type { RegistrySettings } from '../base/registry-settings.ts'
import type { Executor } from '../containers/executor.ts'
import type { LocalImages, Neighbors } from '../containers/neighbor-images.ts'
import type { TaskFiles } from '../containers/task-container.ts'
import type { Addresses, NodeIdentity } from '../keys/identity.ts'
import type { ManagerKeys } from '../keys/manager-keys.ts'
import type { NodeKeys } from '../keys/node-keys.ts'
import type { Damages } from '../storage/damage.ts'
import type { Traffic } from '../traffic/traffic.ts'
import type { Installation } from '../upgrade/contracts.ts'

export interface NodeOptions {
  readonly stateDirectory: string
  /**
   * The state directory and the container engine's data directories. They may be on different
   * disks, and the node reports the usage of the fullest disk.
   */
  readonly diskDirectories: readonly string[]
  /** The daemon's addresses. `given` lists the addresses that were set by flags. */
  readonly configured: Addresses & { readonly given: readonly (keyof Addresses)[] }
  /** The published ports, the web proxy and DNS, which outlive the node. */
  readonly traffic: Traffic
  /** The CPU time that this process needed to start. */
  readonly startCpuMs?: number
  readonly clock: Clock
  readonly log: Log
  /** The agent's API socket. */
  readonly socketPath: string
  /** The path of Docker's socket, which need not exist. */
  readonly dockerSocket: string
  /** Resolves when the API socket is listening. */
  readonly whenListening?: Promise<unknown>
  /** The directory in which the tmpfs for secrets and configs is mounted. */
  readonly filesDirectory: string
  readonly makeExecutor: (nodeId: NodeId, files: TaskFiles, neighbors: Neighbors) => Executor
  readonly registries: RegistrySettings
  /** The local images, which other nodes may fetch. */
  readonly images: LocalImages
  /**
   * Returns the disk state, the agent's errors and the findings of `agent doctor`. It returns the
   * same object until something changes.
   */
  readonly machine: () => MachineState
  /**
   * Calls the listener when the result of `machine` may have changed. Returns a function that
   * unsubscribes.
   */
  readonly watchMachine: (listener: () => void) => () => void
  /** On a manager, computes the verdict on the cluster for a worker's `agent status`. */
  readonly judgeCluster: (workerId: NodeId) => Promise<Verdict>
  /**
   * Serves the API on a connection with the author's rights, until the connection closes or those
   * rights end.
   */
  readonly serveScoped: (connection: Duplex, author: Author) => Promise<void>
  /** The installed executable, which an upgrade replaces. Without it, the node ignores upgrades. */
  readonly installation?: Installation
  /** Receives reports of unreadable files. */
  readonly damages: Damages
  /** Called with each committed batch of changes. */
  readonly onApplied: (applied: readonly Applied[]) => void
  /** Receives the exceptions that affect only one object or feature. */
  readonly bugs: Bugs & { readonly seen: ReadonlyMap<string, string> }
  /** Called with an error that must terminate the process. */
  readonly onFatal: (error: unknown) => void
}

export interface NodeParts {
  readonly identity: NodeIdentity
  readonly nodeKeys: NodeKeys
  /**
   * The manager's keys. They are absent on a worker, and on a manager whose keys are unreadable.
   */
  readonly managerKeys?: ManagerKeys
}
