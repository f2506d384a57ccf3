// The routing mesh lists the tasks behind all published ports and host names in the cluster. Every
// node receives every service that has a published port or host name, with the service's tasks. Any
// node can therefore accept a connection for any of these services. The exception is a service with
// node scope, which is sent without tasks, and only to the nodes that serve it. A node that is not
// trusted receives only the services that may run there, and only its own tasks.
//
//   manager: objects --differences--> MeshChange --session--> worker: applyMesh --> port table
//
// A change lists the tasks that have started or stopped serving. Applying a change twice is
// harmless, so a manager does not track what it has sent.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId, ServiceId, TaskId } from '../base/id.ts'
import { memoized } from '../base/maps.ts'
import { defaultIngressPolicy, type IngressPolicy } from '../object/ingress-policy.ts'
import type { PortConfig } from '../object/service.ts'

export interface MeshTask {
  readonly id: TaskId
  readonly nodeId: NodeId
  /**
   * The port on which the task's container listens. It is present only if an HTTP route needs the
   * port and the port is known.
   */
  readonly port?: number
}

/** A special value in `routePorts` that stands for whichever port each container listens on. */
export const listeningPort = 0

/** A change to one service, or the whole service if `isComplete` is set. */
export interface MeshServiceChange {
  readonly id: ServiceId
  readonly isComplete: boolean
  readonly name: string
  /** The service's ingress ports, each with its published port number. */
  readonly ports: readonly PortConfig[]
  /**
   * The container ports that are the targets of host name routes or of forward authentication, if
   * there are any.
   */
  readonly routePorts?: readonly number[]
  /** The ingress policy settings from the service's labels. They override the default settings. */
  readonly policy: Partial<IngressPolicy>
  readonly tasks: readonly MeshTask[]
  readonly removedTasks: readonly TaskId[]
}

/**
 * A node that runs tasks in the routing mesh, with the node's addresses. Other nodes receive this
 * record together with those tasks.
 */
export interface MeshNode {
  readonly id: NodeId
  /**
   * The node's addresses as host:port. If there are none, the node is reachable only through a
   * manager.
   */
  readonly addresses: readonly string[]
  /** Set if the node's agent is too old to accept requests for host names. */
  readonly knowsNoHosts?: true
}

/** The part of the assignments that describes the routing mesh. */
export interface MeshChange {
  readonly services: readonly MeshServiceChange[]
  readonly removedServices: readonly ServiceId[]
  readonly nodes: readonly MeshNode[]
  /** The nodes that may forward clients to other nodes. It is absent if unchanged, and begins as `all`. */
  readonly trustedIds?: TrustedIds
}

export type TrustedIds = readonly NodeId[] | 'all'

/** A node's view of the mesh after applying all changes. */
export interface MeshState {
  readonly services: ReadonlyMap<ServiceId, MeshService>
  readonly nodes: ReadonlyMap<NodeId, MeshNode>
  readonly trustedIds?: TrustedIds
}

export interface MeshService {
  readonly id: ServiceId
  readonly name: string
  readonly ports: readonly PortConfig[]
  readonly routePorts?: readonly number[]
  readonly policy: IngressPolicy
  readonly tasks: ReadonlyMap<TaskId, MeshTask>
}

/** An empty change. */
export const noMeshChange: MeshChange = {
  services: [],
  removedServices: [],
  nodes: [],
}

/** A mesh without any published ports. */
export const emptyMesh: MeshState = { services: new Map(), nodes: new Map() }

/** Reports whether the change is empty. */
export function isNoMeshChange(change: MeshChange): boolean {
  return change.services.length + change.removedServices.length === 0 && !change.trustedIds
}

/** Applies a change to the state. With `isComplete`, the change replaces the state. */
export function applyMesh(state: MeshState, change: MeshChange, isComplete: boolean): MeshState {
  if (!isComplete && isNoMeshChange(change)) return state
  const services = new Map(isComplete ? [] : state.services)
  for (const id of change.removedServices) services.delete(id)
  for (const each of change.services) {
    const tasks = new Map(each.isComplete ? [] : services.get(each.id)?.tasks)
    for (const id of each.removedTasks) tasks.delete(id)
    for (const task of each.tasks) tasks.set(task.id, task)
    const { id, name, ports, routePorts } = each
    const policy = { ...defaultIngressPolicy, ...each.policy }
    services.set(id, { id, name, ports, policy, tasks, ...(routePorts && { routePorts }) })
  }
  const known = isComplete ? emptyMesh.nodes : state.nodes
  const news = change.nodes.filter((node) => !equal(node, known.get(node.id)))
  const nodes =
    news.length === 0 ? known : new Map([...known, ...news.map((node) => [node.id, node] as const)])
  const { trustedIds = isComplete ? undefined : state.trustedIds } = change
  return { services, nodes, ...defined({ trustedIds }) }
}

/** Returns the state as one complete change, which is the format stored on disk. */
export function meshOf(state: MeshState): MeshChange {
  return {
    services: [...state.services.values()].map(wholeService),
    removedServices: [],
    nodes: [...state.nodes.values()],
    ...defined({ trustedIds: state.trustedIds }),
  }
}

const wholeService = memoized(
  (service: MeshService): MeshServiceChange => ({
    ...service,
    isComplete: true,
    removedTasks: [],
    tasks: [...service.tasks.values()],
  }),
)
