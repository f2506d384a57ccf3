// Helpers that create, update and inspect a service on a small cluster.

import { asId, type ServiceId } from '../../../../core/base/id.ts'
import type { Service, ServiceSpec } from '../../../../core/object/service.ts'
import type { Task } from '../../../../core/object/task.ts'
import { SmallCluster } from './small-cluster.ts'

export type TaskChange = Partial<ServiceSpec['task']>

export function spec(
  image: string,
  more: TaskChange = {},
  rest: Partial<ServiceSpec> = {},
): ServiceSpec {
  return {
    name: 'web',
    labels: {},
    mode: { type: 'replicated', replicas: 1 },
    ...rest,
    task: { container: { image }, networks: [], forceUpdate: 0, ...more },
  }
}

/** Starts a cluster with the leader n1 and the given workers. */
export function open(...hostnames: readonly string[]): SmallCluster {
  const cluster = new SmallCluster()
  for (const hostname of hostnames) cluster.startWorker(hostname)
  cluster.advance(1_000)
  return cluster
}

export function create(cluster: SmallCluster, wanted: ServiceSpec): ServiceId {
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec: wanted }).id)
}

export function service(cluster: SmallCluster, id: ServiceId): Service {
  const found = cluster.view.get('service', id)
  if (found === undefined) throw new Error('no service')
  return found
}

export function update(cluster: SmallCluster, id: ServiceId, wanted: ServiceSpec): void {
  const { version } = service(cluster, id)
  cluster.submit({ type: 'service.update', id, version, spec: wanted, rollback: false })
}

export function setNode(
  cluster: SmallCluster,
  name: string,
  availability: 'active' | 'drain',
): void {
  const node = cluster.view.all('node').find(({ id }) => id === name)
  if (node === undefined) throw new Error(`no node ${name}`)
  if (node.spec.availability === availability) return
  const { id, version } = node
  cluster.submit({ type: 'node.update', id, version, spec: { ...node.spec, availability } })
}

/** Reports whether a task is running and has not been asked to stop. */
export function isServing({ status, desiredState }: Task): boolean {
  return status.state === 'running' && desiredState === 'running'
}

export function running(cluster: SmallCluster, id: ServiceId): readonly Task[] {
  return cluster.view.tasksOfService(id).filter(isServing)
}

/** Returns "image@node" for each serving task, sorted. */
export function places(cluster: SmallCluster, id: ServiceId): readonly string[] {
  return running(cluster, id)
    .map(({ spec, nodeId }) => `${spec.container.image}@${nodeId}`)
    .sort()
}

/** Advances time by `ms` and returns the lowest number of serving tasks during that time. */
export function leastRunning(cluster: SmallCluster, id: ServiceId, ms: number): number {
  let least = Infinity
  for (let passed = 0; passed < ms; passed += 100) {
    cluster.advance(100)
    least = Math.min(least, running(cluster, id).length)
  }
  return least
}
