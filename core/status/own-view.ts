// Builds a view of a single node for an agent that does not have the cluster state. A worker
// receives tasks but no services, so each service is reconstructed from its local tasks. The
// overview's rows and messages can then be computed in the same way as on a manager.

import { dockerSocketLabel } from '../object/docker-socket.ts'
import type { Node } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { isWanted, type Task } from '../object/task.ts'
import { Store } from '../store/store.ts'
import type { View } from '../store/view.ts'

/**
 * Returns a view of the cluster that contains only one node. The status of each task in `tasks`
 * must be the status that the node itself has observed.
 */
export function ownView(node: Node, tasks: readonly Task[]): View {
  const services = [...Map.groupBy(tasks, ({ serviceId }) => serviceId).values()].flatMap(serviceOf)
  const store = new Store()
  store.restore(1, [node, ...services, ...tasks])
  return store.committed
}

/**
 * Reconstructs a service from its tasks on this node. If all of these tasks have been stopped,
 * returns an empty list, because the service might have moved to other nodes.
 */
function serviceOf(tasks: readonly Task[]): readonly Service[] {
  const wanted = tasks.filter(isWanted).toSorted((a, b) => a.specVersion - b.specVersion)
  const newest = wanted.at(-1)
  if (newest === undefined) return []
  const { serviceId: id, serviceName: name, serviceLabels: labels, jobIteration } = newest
  const replicas = new Set(wanted.map(({ slot }) => slot)).size
  const isGlobal = newest.slot === 0
  const socket = newest.hasClusterSocket ? 'cluster' : 'engine'
  const job = { maxConcurrent: replicas, totalCompletions: replicas }
  const mode =
    jobIteration === undefined
      ? isGlobal
        ? ({ type: 'global' } as const)
        : ({ type: 'replicated', replicas } as const)
      : isGlobal
        ? ({ type: 'global-job' } as const)
        : ({ type: 'replicated-job', ...job } as const)
  return [
    {
      kind: 'service',
      id,
      version: 1,
      specVersion: newest.specVersion,
      createdAtMs: newest.createdAtMs,
      updatedAtMs: newest.createdAtMs,
      // Only a manager knows why a task has Docker's socket, so the label states what the task has.
      spec: { name, labels: { ...labels, [dockerSocketLabel]: socket }, task: newest.spec, mode },
      endpoint: { ports: newest.ports, virtualIps: [] },
      ...(jobIteration === undefined ? {} : { job: { iteration: jobIteration } }),
    },
  ]
}
