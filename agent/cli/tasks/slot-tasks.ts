// Finds tasks by the display name that appears in commands such as `service ps`. A name of the form
// SERVICE.SLOT, such as "web.1", selects the tasks of one replica. A service name alone selects the
// tasks of all replicas.

import { hasCode } from '../../../core/base/error.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { TaskJson } from '../api-json.ts'

/**
 * Returns the tasks that match a name of the form SERVICE or SERVICE.SLOT, or an empty list if the
 * service does not exist. SLOT is a replica number, or a node ID for a global service.
 */
export async function slotTasks(
  api: ApiClient,
  name: string,
  { isRunningOnly }: { readonly isRunningOnly: boolean },
): Promise<readonly TaskJson[]> {
  const [, service = name, slot] = /^(.+)\.([^.]+)$/.exec(name) ?? []
  const filters = formatFilters({
    service: [service],
    ...(isRunningOnly ? { 'desired-state': ['running'] } : {}),
  })
  try {
    const tasks = await api.get<readonly TaskJson[]>('/tasks', { query: { filters } })
    return tasks.filter((task) => slot === undefined || isSlot(task, slot))
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    return []
  }
}

function isSlot({ Slot = 0, NodeID = '' }: TaskJson, slot: string): boolean {
  return Slot === 0 ? NodeID.startsWith(slot) : String(Slot) === slot
}
