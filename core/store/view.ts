// A View is the interface for reading cluster objects. The store provides a view of the committed
// state, and a draft provides a view that includes its own changes. Readers must not depend on
// which kind of view they have.

import type { NetworkId, NodeId, ServiceId } from '../base/id.ts'
import type { Cluster } from '../object/cluster.ts'
import type { Node } from '../object/node.ts'
import type { ObjectKind, ObjectOf } from '../object/object.ts'
import type { Secret } from '../object/secret.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import type { VolumeGroup } from '../object/volume/volume-group.ts'

export interface View {
  /** Returns the object with this kind and ID. */
  readonly get: <Kind extends ObjectKind>(kind: Kind, id: string) => ObjectOf<Kind> | undefined
  /** Returns all objects of a kind, in unspecified order. */
  readonly all: <Kind extends ObjectKind>(kind: Kind) => readonly ObjectOf<Kind>[]
  /** Returns the object of this kind with this name. Nodes cannot be looked up by hostname here. */
  readonly named: <Kind extends NamedKind>(kind: Kind, name: string) => ObjectOf<Kind> | undefined
  readonly tasksOfService: (id: ServiceId) => readonly Task[]
  /** Returns the tasks that have or had an address on the network. */
  readonly tasksOfNetwork: (id: NetworkId) => readonly Task[]
  readonly tasksOfNode: (id: NodeId) => readonly Task[]
  /** Returns the tasks whose reported container ID starts with the same 12 characters as `id`. */
  readonly tasksOfContainer: (id: string) => readonly Task[]
  /** Returns cache tokens that stay identical for as long as the node's tasks are unchanged. */
  readonly turnOfNode: (id: NodeId) => readonly (object | undefined)[]
  /**
   * Returns the pending tasks. Each waits either for any suitable node or for the specific node on
   * which it must run.
   */
  readonly pendingTasks: () => readonly Task[]
  /**
   * Returns the services that have a pending task, or a prepared task that waits for its dependencies.
   * The cost does not grow with the number of such tasks.
   */
  readonly waitingServices: (wait: 'pending' | 'dependency') => readonly ServiceId[]
  /** Returns the nodes that have this host name or `backupName`. */
  readonly nodesNamed: (name: string) => readonly Node[]
  /** Returns the secrets that have this name, or are a version of it. */
  readonly secretsNamed: (name: string) => readonly Secret[]
  /** Returns the nodes whose overlay networks cannot reach other nodes (see `lacksTap`). */
  readonly nodesWithoutTap: () => readonly Node[]
  /** Returns the volume groups whose primary is the node, including retired groups. */
  readonly groupsOfNode: (id: NodeId) => readonly VolumeGroup[]
  /** Returns the volume groups that involve other nodes than their primary, or ask for copies. */
  readonly spreadGroups: () => readonly VolumeGroup[]
  /** Returns the services whose labels may define host names. */
  readonly servicesWithHosts: () => readonly Service[]
  /**
   * Returns cache tokens. The same token objects are returned until there is a change to a service
   * that has host name labels. The list is empty if there has never been such a service.
   */
  readonly turnOfHosts: () => readonly object[]
  /** Returns the cluster object, or undefined before the cluster is initialized. */
  readonly cluster: () => Cluster | undefined
  readonly count: (kind: ObjectKind) => number
}

/** The kinds of objects that have unique names. */
export type NamedKind = 'service' | 'network' | 'secret' | 'config'
