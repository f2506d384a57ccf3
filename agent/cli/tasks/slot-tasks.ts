// Finds tasks by the display name that appears in commands such as `service ps`. SERVICE.SLOT
// selects one slot, and a service name alone selects all slots.

import { hasCode } from '../../../core/base/error.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { TaskJson } from '../api-json.ts'

/**
 * Returns the matching tasks, or an empty list if the service does not exist. SLOT is a number, or
 * a node ID for a global service.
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
