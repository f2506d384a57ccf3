// Finds tasks by the display name that appears in commands such as `service ps`. A name of the form
// SERVICE.SLOT, such as "web.1", selects the tasks of one replica. A service name alone selects the
// tasks of all replicas.

import { hasCode } from '../../../core/base/error.ts'
import { splitSlot } from '../../../core/object/name-meaning.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { NodeJson, TaskJson } from '../api-json.ts'
import { compareText } from '../output/natural-order.ts'

/**
 * Returns the tasks that match a name of the form SERVICE or SERVICE.SLOT, newest first, or an
 * empty list if the service does not exist. SLOT is a replica number. For a global service, it is
 * the name of a node or a prefix of the node's ID.
 */
export async function slotTasks(api: ApiClient, name: string): Promise<readonly TaskJson[]> {
  const { service, slot } = splitSlot(name)
  const tasks = (await tasksOfService(api, service)).toSorted((one, other) =>
    compareText(other.CreatedAt ?? '', one.CreatedAt ?? ''),
  )
  if (slot === undefined) return tasks
  const numbered = tasks.filter(({ Slot = 0 }) => Slot !== 0 && String(Slot) === slot)
  const unnumbered = tasks.filter(({ Slot = 0 }) => Slot === 0)
  if (numbered.length > 0 || unnumbered.length === 0) return numbered
  const named = (await api.get<readonly NodeJson[]>('/nodes'))
    .filter(({ Spec, Description }) => Spec?.Name === slot || Description?.Hostname === slot)
    .map(({ ID }) => ID)
  return unnumbered.filter(({ NodeID = '' }) =>
    named.length > 0 ? named.includes(NodeID) : NodeID.startsWith(slot),
  )
}

async function tasksOfService(api: ApiClient, service: string): Promise<readonly TaskJson[]> {
  const filters = formatFilters({ service: [service] })
  try {
    return await api.get<readonly TaskJson[]>('/tasks', { query: { filters } })
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    return []
  }
}

/** Reports whether the task's container is running, whether or not it is healthy. */
export function isLive({ Status }: TaskJson): boolean {
  return Status?.State === 'starting' || Status?.State === 'running'
}
