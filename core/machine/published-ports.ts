// Builds one node's table of published ports. The node uses its own task state for local tasks, and
// the mesh from the managers for remote tasks. Without mesh data, a port has only local backends. A
// port's row is rebuilt only when a task or service that uses the port has changed.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { ServiceId, TaskId } from '../base/id.ts'
import { changedKeys, Groups, SortedRows } from '../base/maps.ts'
import type { IngressBackend } from '../dispatch/host-table.ts'
import {
  applyMesh,
  emptyMesh,
  type MeshChange,
  type MeshService,
  type MeshState,
  meshOf,
} from '../dispatch/mesh.ts'
import { ingressPolicyOf } from '../object/ingress-labels.ts'
import type { IngressPolicy } from '../object/ingress-policy.ts'
import { listenerKey, type PortConfig } from '../object/service.ts'
import { isEnded, isWanted, mayRun } from '../object/task.ts'
import { type DriverChange, isServing, type TaskDriver } from './task-driver.ts'
import type { ClusterIngressRow } from './worker-events.ts'

type Drivers = ReadonlyMap<TaskId, TaskDriver>

/** A task or service that publishes a port, with its configuration for that port. */
interface Claim<Owner> {
  readonly owner: Owner
  readonly ports: readonly PortConfig[]
}

export class PublishedPorts {
  /** The mesh from the managers, and its cached form for storing on disk. */
  #mesh: MeshState = emptyMesh
  #stored: MeshChange | undefined
  /**
   * These two maps hold the local tasks and the services that publish each port. They are keyed by
   * `listenerKey`.
   */
  readonly #tasks = new Groups<string, TaskId, Claim<TaskId>>()
  readonly #services = new Groups<string, ServiceId, Claim<MeshService>>()
  /**
   * The published ports that have had at least one backend task. The node keeps listening on these
   * ports until they are unpublished.
   */
  readonly #openPorts = new Set<string>()
  /** The published ports whose rows in the port table must be rebuilt. */
  readonly #stale = new Set<string>()
  readonly #rows = new SortedRows<string, ClusterIngressRow>()
  /** The rows and nodes at the last call of `next`. */
  #last = { rows: this.#rows.list, mesh: emptyMesh }

  get mesh(): MeshState {
    return this.#mesh
  }

  /**
   * The routing mesh that the managers sent, in the form that is stored on disk. The same object is
   * returned until the mesh changes.
   */
  get memory(): MeshChange {
    this.#stored ??= meshOf(this.#mesh)
    return this.#stored
  }

  assign(change: MeshChange, isComplete: boolean): void {
    const before = this.#mesh
    this.#mesh = applyMesh(before, change, isComplete)
    if (this.#mesh === before) return
    this.#stored = undefined
    for (const id of changedKeys(before.services, this.#mesh.services)) {
      const [was, is] = [before.services.get(id), this.#mesh.services.get(id)]
      for (const key of this.#touch(was?.ports).keys()) this.#services.set(key, id, undefined)
      if (is === undefined) continue
      for (const [key, ports] of this.#touch(is.ports))
        this.#services.set(key, id, { owner: is, ports })
    }
  }

  follow({ id, was, is }: DriverChange): void {
    const [had, has] = [this.#touch(was?.task.ports), this.#touch(is?.task.ports)]
    for (const key of had.keys()) if (!has.has(key)) this.#tasks.set(key, id, undefined)
    for (const [key, ports] of has) this.#tasks.set(key, id, { owner: id, ports })
    // For a task on this node, the local state takes precedence over the routing mesh that the
    // managers sent. Adding or removing a local task can therefore affect all ports of the task's
    // service in the mesh.
    const serviceId = (is ?? was)?.task.serviceId
    if (serviceId !== undefined) this.#touch(this.#mesh.services.get(serviceId)?.ports)
  }

  /**
   * Returns all port rows and the nodes that they refer to, or undefined if nothing has changed.
   */
  next(
    drivers: Drivers,
  ):
    | ({ readonly rows: readonly ClusterIngressRow[] } & Pick<MeshChange, 'nodes' | 'trustedIds'>)
    | undefined {
    for (const key of this.#stale) {
      const row = this.#rowOf(key, drivers)
      this.#rows.set(key, row)
      if (row !== undefined && this.#services.get(key).length > 0) this.#openPorts.add(key)
      else this.#openPorts.delete(key)
    }
    this.#stale.clear()
    const [last, rows, { nodes, trustedIds }] = [this.#last, this.#rows.list, this.#mesh]
    this.#last = { rows, mesh: this.#mesh }
    const hasSameNodes = nodes === last.mesh.nodes || equal([...nodes], [...last.mesh.nodes])
    if (rows === last.rows && hasSameNodes && trustedIds === last.mesh.trustedIds) return undefined
    return { rows, nodes: [...nodes.values()], ...defined({ trustedIds }) }
  }

  /**
   * Marks the ports that the agent serves, so that their rows in the port table are rebuilt. Returns
   * those ports grouped by `listenerKey`.
   */
  #touch(ports: readonly PortConfig[] = []): ReadonlyMap<string, readonly PortConfig[]> {
    const ingress = ports.filter(
      ({ publishMode, publishedPort = 0 }) => publishMode !== 'host' && publishedPort > 0,
    )
    const byKey = Map.groupBy(ingress, listenerKey)
    for (const key of byKey.keys()) this.#stale.add(key)
    return byKey
  }

  #rowOf(key: string, drivers: Drivers): ClusterIngressRow | undefined {
    const own = this.#tasks.get(key).flatMap(({ owner }) => drivers.get(owner) ?? [])
    let row = ownRow(this.#tasks.get(key), drivers)
    for (const { owner, ports } of this.#services.get(key)) {
      const others = [...owner.tasks.values()].filter(({ id }) => !drivers.has(id))
      for (const { protocol, publishedPort: port = 0, targetPort, hostAddress } of ports) {
        const there = others.map(({ id, nodeId }) => ({ taskId: id, nodeId, port: targetPort }))
        const backends = [...(row?.backends ?? []), ...there]
        if (backends.length === 0 && !this.#openPorts.has(key)) continue
        row = {
          port,
          protocol,
          ...defined({ hostAddress }),
          serviceName: owner.name,
          policy: localPolicy(owner.policy, own),
          backends,
        }
      }
    }
    return row
  }
}

/**
 * Returns a row for the port table that lists only the serving tasks on this node. Returns
 * undefined if there are no such tasks.
 */
function ownRow(claims: readonly Claim<TaskId>[], drivers: Drivers): ClusterIngressRow | undefined {
  const answering = claims.flatMap(({ owner, ports }) => {
    const driver = drivers.get(owner)
    if (driver === undefined || !isServing(driver)) return []
    return ports.flatMap((port) => {
      const backend = ownBackend(driver, port.targetPort)
      return backend === undefined ? [] : [{ task: driver.task, port, backend }]
    })
  })
  const [first] = answering
  if (first === undefined) return undefined
  const { task, port } = first
  return {
    port: port.publishedPort ?? 0,
    protocol: port.protocol,
    ...defined({ hostAddress: port.hostAddress }),
    ...(port.publishMode === 'bound-host' ? { isHostMode: true } : {}),
    serviceName: task.serviceName,
    policy: ingressPolicyOf(task.serviceLabels),
    backends: answering.map(({ backend }) => backend),
  }
}

/**
 * Returns the policy for a service with these local tasks. With node scope, clients wait only for a
 * task that is about to serve them, as during an update.
 */
export function localPolicy(policy: IngressPolicy, own: readonly TaskDriver[]): IngressPolicy {
  return policy.scope !== 'node' || own.some(isExpected)
    ? policy
    : { ...policy, isFailingFast: true }
}

function isExpected(driver: TaskDriver): boolean {
  const { task, status, restarts = task.restarts } = driver
  if (!isWanted(task) || driver.isUnassigned || isEnded(status.state)) return false
  const isHeld = !mayRun(task) && task.hold !== undefined
  return driver.isPrepared && !isHeld && (restarts?.failures ?? 0) === 0
}

/** Returns the backend for a local task, or undefined if the task has no address. */
export function ownBackend(
  { task, started }: TaskDriver,
  port: number,
): IngressBackend | undefined {
  const address = started?.addresses[0]
  if (address === undefined) return undefined
  const address6 = started?.addresses.find((one) => one !== address && one.includes(':'))
  return { taskId: task.id, address, ...defined({ address6 }), port }
}
