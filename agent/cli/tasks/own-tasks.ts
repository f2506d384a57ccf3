// Finds the tasks of a worker. A worker cannot ask for tasks, but the labels of its containers name
// them, so `exec` and `logs` work there even while no manager is reachable.

import type { Labels } from '../../../core/object/meta.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import { exitError, unlessFailing } from '../command.ts'
import { compareNatural } from '../output/natural-order.ts'

export interface OwnTask {
  readonly containerId: string
  readonly id: string
  /** A name such as web.1. A task of a global service has the node's host name as its slot. */
  readonly slotName: string
  readonly hostname: string
}

interface ContainerJson {
  readonly Id: string
  readonly State?: string
  readonly Created?: number
  readonly Labels?: Labels | null
}

/** Returns the daemon's description of itself if it is a worker. */
export async function workerInfo(api: ApiClient): Promise<InfoJson | undefined> {
  const info = await unlessFailing(api.get<InfoJson>('/info'))
  const { LocalNodeState, ControlAvailable } = info?.Swarm ?? {}
  return LocalNodeState === 'active' && ControlAvailable !== true ? info : undefined
}

/**
 * Returns a worker's tasks that match a service, a slot or a task ID. Each slot is represented by its
 * running task, or else by its newest one. The list is empty if the node is not a worker.
 */
export async function ownTasks(api: ApiClient, name: string): Promise<readonly OwnTask[]> {
  const { Swarm, Name: hostname = '' } = (await workerInfo(api)) ?? {}
  if (Swarm === undefined || name === '') return []
  const filters = formatFilters({ label: [`com.docker.swarm.node.id=${Swarm.NodeID}`] })
  const all = await api.get<readonly ContainerJson[]>('/containers/json', {
    query: { all: '1', filters },
  })
  const isRunning = ({ State }: ContainerJson): number => Number(State === 'running')
  const tasks = all
    .toSorted((a, b) => isRunning(a) - isRunning(b) || (a.Created ?? 0) - (b.Created ?? 0))
    .map(({ Id, Labels }) => {
      const fullName = Labels?.['com.docker.swarm.task.name'] ?? ''
      const [service, slot, id = ''] = fullName.split('.')
      const slotName = `${service}.${slot === Swarm.NodeID ? hostname : slot}`
      const names = [service, `${service}.${slot}`, slotName, fullName]
      return { containerId: Id, id, slotName, hostname, names }
    })
  const named = tasks.filter(({ names }) => names.includes(name))
  // A short word is more likely to name a service that runs on another node.
  const found =
    named.length > 0 ? named : tasks.filter(({ id }) => name.length >= 12 && id.startsWith(name))
  const bySlot = new Map(found.map((task) => [task.slotName, task]))
  return [...bySlot.values()].toSorted((a, b) => compareNatural(a.slotName, b.slotName))
}

/** Returns the container of one of the worker's tasks. Throws if the name matches several. */
export async function ownContainer(api: ApiClient, name: string): Promise<string | undefined> {
  const tasks = await ownTasks(api, name)
  if (tasks.length <= 1) return tasks[0]?.containerId
  const list = tasks.map(({ slotName }) => slotName).join(', ')
  throw exitError(`${name} has ${tasks.length} tasks on this node; specify one of them: ${list}`, 1)
}
