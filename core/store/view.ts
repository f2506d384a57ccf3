// View: how everybody reads cluster objects. The store is a view of what is committed; a draft is
// a view of the same with changes laid over it. Readers cannot tell, and must not.

import type { NetworkId, NodeId, ServiceId } from '../base/id.ts'
import type { Cluster } from '../object/cluster.ts'
import type { ObjectKind, ObjectOf } from '../object/object.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'

export interface View {
  /** The object of that kind and id. */
  readonly get: <Kind extends ObjectKind>(kind: Kind, id: string) => ObjectOf<Kind> | undefined
  /** All objects of a kind, in no order that means anything. */
  readonly all: <Kind extends ObjectKind>(kind: Kind) => readonly ObjectOf<Kind>[]
  /** The object of that kind with this name (annotations; a node's hostname is not a name). */
  readonly named: <Kind extends NamedKind>(kind: Kind, name: string) => ObjectOf<Kind> | undefined
  readonly tasksOfService: (id: ServiceId) => readonly Task[]
  /** Tasks that have, or had, an address on it. */
  readonly tasksOfNetwork: (id: NetworkId) => readonly Task[]
  readonly tasksOfNode: (id: NodeId) => readonly Task[]
  /** Tasks whose container is said to have an id that begins with the same 12 characters. */
  readonly tasksOfContainer: (id: string) => readonly Task[]
  /** Equal, item by item, as long as the node's tasks are what they were. */
  readonly turnOfNode: (id: NodeId) => readonly (object | undefined)[]
  /** Tasks that wait for a node, or for the node they belong to. */
  readonly pendingTasks: () => readonly Task[]
  /** Tasks that are prepared, and not told to start or only just. */
  readonly readyTasks: () => readonly Task[]
  /** Services with labels that may name hosts. */
  readonly servicesWithHosts: () => readonly Service[]
  /** Equal, item by item, as long as those services are what they were. Empty if there never was one. */
  readonly turnOfHosts: () => readonly object[]
  /** The cluster object, once there is one. */
  readonly cluster: () => Cluster | undefined
  readonly count: (kind: ObjectKind) => number
}

/** Kinds whose names are unique. */
export type NamedKind = 'service' | 'network' | 'secret' | 'config'
