// The cluster's published ports as one node serves them: which of its own tasks answer it knows itself, of
// the others what the managers have sent. Where nothing was sent, those of its own tasks are all.

import type { TaskId } from '../base/id.ts'
import type { IngressBackend } from '../dispatch/host-table.ts'
import {
  applyMesh,
  emptyMesh,
  type MeshChange,
  type MeshNode,
  type MeshState,
  meshOf,
} from '../dispatch/mesh.ts'
import { ingressPolicyOf } from '../object/ingress-labels.ts'
import { isServing, type TaskDriver } from './task-driver.ts'
import type { ClusterIngressRow } from './worker-events.ts'

export class PublishedPorts {
  /** As the managers have sent them, and the same for the disk. */
  #mesh: MeshState = emptyMesh
  #stored: MeshChange | undefined
  /** Ports that somebody has answered on: they stay open until they are unpublished. */
  #openPorts = new Set<string>()
  /** What `next` has returned last. */
  #lastKey = '[[],[]]'
  #isStale = false

  get mesh(): MeshState {
    return this.#mesh
  }

  /** All that the managers have sent, to be stored; the same object while that has not changed. */
  get memory(): MeshChange {
    this.#stored ??= meshOf(this.#mesh)
    return this.#stored
  }

  assign(change: MeshChange, isComplete: boolean): void {
    const state = applyMesh(this.#mesh, change, isComplete)
    if (state === this.#mesh) return
    this.#mesh = state
    this.#stored = undefined
    this.#isStale = true
  }

  /** A task of this node is another than before. */
  touch(): void {
    this.#isStale = true
  }

  /** All ports to serve, and the nodes that they name; undefined while that is what it was. */
  next(
    drivers: ReadonlyMap<TaskId, TaskDriver>,
  ):
    | { readonly rows: readonly ClusterIngressRow[]; readonly nodes: readonly MeshNode[] }
    | undefined {
    if (!this.#isStale) return undefined
    this.#isStale = false
    const rows = this.#rows(drivers)
    const nodes = [...this.#mesh.nodes.values()]
    const key = JSON.stringify([rows, nodes])
    if (key === this.#lastKey) return undefined
    this.#lastKey = key
    return { rows, nodes }
  }

  #rows(drivers: ReadonlyMap<TaskId, TaskDriver>): readonly ClusterIngressRow[] {
    const serving = [...drivers.values()].filter(isServing)
    const rows = new Map(ingressRows(serving).map((row) => [portKey(row), row]))
    const published = new Set<string>()
    for (const { name, ports, policy, tasks } of this.#mesh.services.values()) {
      if (ports.length === 0) continue
      const others = [...tasks.values()].filter(({ id }) => !drivers.has(id))
      for (const { protocol, publishedPort: port = 0, targetPort } of ports) {
        const key = portKey({ protocol, port })
        published.add(key)
        const here = rows.get(key)?.backends ?? []
        const there = others.map(({ id, nodeId }) => ({ taskId: id, nodeId, port: targetPort }))
        const backends = [...here, ...there]
        if (backends.length === 0 && !this.#openPorts.has(key)) continue
        rows.set(key, { port, protocol, serviceName: name, policy, backends })
      }
    }
    this.#openPorts = new Set([...rows.keys()].filter((key) => published.has(key)))
    return [...rows.values()].sort((a, b) => a.port - b.port)
  }
}

/** The ingress ports of tasks of this node that serve, each with its backends. */
function ingressRows(serving: readonly TaskDriver[]): readonly ClusterIngressRow[] {
  const rows = new Map<string, ClusterIngressRow>()
  for (const driver of serving) {
    const { task } = driver
    for (const port of task.ports) {
      const published = port.publishedPort ?? 0
      const backend = ownBackend(driver, port.targetPort)
      if (port.publishMode !== 'ingress' || published === 0 || backend === undefined) continue
      const key = portKey({ protocol: port.protocol, port: published })
      const row = rows.get(key) ?? {
        port: published,
        protocol: port.protocol,
        serviceName: task.serviceName,
        policy: ingressPolicyOf(task.serviceLabels),
        backends: [],
      }
      rows.set(key, { ...row, backends: [...row.backends, backend] })
    }
  }
  return [...rows.values()]
}

/** Where this node reaches a task of its own; undefined for one that has no address. */
export function ownBackend(
  { task, started }: TaskDriver,
  port: number,
): IngressBackend | undefined {
  const address = started?.addresses[0]
  if (address === undefined) return undefined
  const address6 = started?.addresses.find((one) => one !== address && one.includes(':'))
  return { taskId: task.id, address, ...(address6 === undefined ? {} : { address6 }), port }
}

function portKey({ protocol, port }: Pick<ClusterIngressRow, 'protocol' | 'port'>): string {
  return `${protocol}/${port}`
}
