// The cluster's published ports as one node serves them: which of its own tasks answer it knows itself, of
// the others what the managers have sent. Where nothing was sent, those of its own tasks are all. A row is made
// anew only when a task or a service that names its port has changed.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { ServiceId, TaskId } from '../base/id.ts'
import { changedKeys, Groups, SortedRows } from '../base/maps.ts'
import type { IngressBackend } from '../dispatch/host-table.ts'
import {
  applyMesh,
  emptyMesh,
  type MeshChange,
  type MeshNode,
  type MeshService,
  type MeshState,
  meshOf,
} from '../dispatch/mesh.ts'
import { ingressPolicyOf } from '../object/ingress-labels.ts'
import { type PortConfig, portKey } from '../object/service.ts'
import { type DriverChange, isServing, type TaskDriver } from './task-driver.ts'
import type { ClusterIngressRow } from './worker-events.ts'

type Drivers = ReadonlyMap<TaskId, TaskDriver>

/** Who names a port, and how. */
interface Claim<Owner> {
  readonly owner: Owner
  readonly ports: readonly PortConfig[]
}

export class PublishedPorts {
  /** As the managers have sent them, and the same for the disk. */
  #mesh: MeshState = emptyMesh
  #stored: MeshChange | undefined
  /** By `portKey`: the tasks of this node that name it, and the services. */
  readonly #tasks = new Groups<number, TaskId, Claim<TaskId>>()
  readonly #services = new Groups<number, ServiceId, Claim<MeshService>>()
  /** Ports that somebody has answered on: they stay open until they are unpublished. */
  readonly #openPorts = new Set<number>()
  /** Those whose rows may be others by now. */
  readonly #stale = new Set<number>()
  readonly #rows = new SortedRows<number, ClusterIngressRow>()
  /** What `next` has seen last. */
  #last = { rows: this.#rows.list, nodes: emptyMesh.nodes }

  get mesh(): MeshState {
    return this.#mesh
  }

  /** All that the managers have sent, to be stored; the same object while that has not changed. */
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
    // What the managers say of it counts only while it is not here.
    const serviceId = (is ?? was)?.task.serviceId
    if (serviceId !== undefined) this.#touch(this.#mesh.services.get(serviceId)?.ports)
  }

  /** All ports to serve, and the nodes that they name; undefined while that is what it was. */
  next(
    drivers: Drivers,
  ):
    | { readonly rows: readonly ClusterIngressRow[]; readonly nodes: readonly MeshNode[] }
    | undefined {
    for (const key of this.#stale) {
      const row = this.#rowOf(key, drivers)
      this.#rows.set(key, row)
      if (row !== undefined && this.#services.get(key).length > 0) this.#openPorts.add(key)
      else this.#openPorts.delete(key)
    }
    this.#stale.clear()
    const [last, rows, { nodes }] = [this.#last, this.#rows.list, this.#mesh]
    this.#last = { rows, nodes }
    const hasSameNodes = nodes === last.nodes || equal([...nodes], [...last.nodes])
    return rows === last.rows && hasSameNodes ? undefined : { rows, nodes: [...nodes.values()] }
  }

  /** The ingress ports among these, by key; their rows are made anew. */
  #touch(ports: readonly PortConfig[] = []): ReadonlyMap<number, readonly PortConfig[]> {
    const ingress = ports.filter(
      ({ publishMode, publishedPort = 0 }) => publishMode === 'ingress' && publishedPort > 0,
    )
    const byKey = Map.groupBy(ingress, portKey)
    for (const key of byKey.keys()) this.#stale.add(key)
    return byKey
  }

  #rowOf(key: number, drivers: Drivers): ClusterIngressRow | undefined {
    let row = ownRow(this.#tasks.get(key), drivers)
    for (const { owner, ports } of this.#services.get(key)) {
      const others = [...owner.tasks.values()].filter(({ id }) => !drivers.has(id))
      for (const { protocol, publishedPort: port = 0, targetPort } of ports) {
        const there = others.map(({ id, nodeId }) => ({ taskId: id, nodeId, port: targetPort }))
        const backends = [...(row?.backends ?? []), ...there]
        if (backends.length === 0 && !this.#openPorts.has(key)) continue
        row = { port, protocol, serviceName: owner.name, policy: owner.policy, backends }
      }
    }
    return row
  }
}

/** One port with those of these tasks behind it that serve; undefined if none does. */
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
    serviceName: task.serviceName,
    policy: ingressPolicyOf(task.serviceLabels),
    backends: answering.map(({ backend }) => backend),
  }
}

/** Where this node reaches a task of its own; undefined for one that has no address. */
export function ownBackend(
  { task, started }: TaskDriver,
  port: number,
): IngressBackend | undefined {
  const address = started?.addresses[0]
  if (address === undefined) return undefined
  const address6 = started?.addresses.find((one) => one !== address && one.includes(':'))
  return { taskId: task.id, address, ...defined({ address6 }), port }
}
