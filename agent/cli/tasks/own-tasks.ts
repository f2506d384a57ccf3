// Finds the tasks of a worker. A worker cannot ask for tasks, but the labels of its containers name
// them, so `exec` and `logs` work there even while no manager is reachable.

import type { Labels } from '../../../core/object/meta.ts'
import { type Match, matchId } from '../../../core/object/name-meaning.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import { unlessFailing } from '../command.ts'
import { compareNatural } from '../output/natural-order.ts'

/** The labels of a task's container. The author of a service cannot override them. */
export const serviceNameLabel = 'com.docker.swarm.service.name'
export const taskIdLabel = 'com.docker.swarm.task.id'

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
 * Returns a worker's tasks that match a service, a slot, or the ID of a task or its container. Each slot
 * is represented by its running task, or else by its newest one. Other nodes have no such tasks.
 */
export async function ownTasks(
  api: ApiClient,
  name: string,
): Promise<{ readonly match: Match; readonly tasks: readonly OwnTask[] }> {
  const { Swarm, Name: hostname = '' } = (await workerInfo(api)) ?? {}
  if (Swarm === undefined || name === '') return { match: 'name', tasks: [] }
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
      const names = [service, `${service}.${slot}`, slotName]
      return { containerId: Id, id, slotName, hostname, names, fullName }
    })
  // A shorter prefix is more likely to name a service that runs on another node.
  const identified = tasks.filter(
    ({ id, containerId, fullName }) =>
      fullName === name || matchId(name, id) === 'id' || matchId(name, containerId) === 'id',
  )
  const match = identified.length > 0 ? 'id' : 'name'
  const found = match === 'id' ? identified : tasks.filter(({ names }) => names.includes(name))
  const bySlot = [...new Map(found.map((task) => [task.slotName, task])).values()]
  return { match, tasks: bySlot.toSorted((a, b) => compareNatural(a.slotName, b.slotName)) }
}
