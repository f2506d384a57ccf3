// Reports which nodes are down and cannot stop the containers of a stack.

import { formatNames } from '../../../core/status/wording.ts'
import type { NodeJson, TaskJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { hasEnded } from '../tasks/stop-wait.ts'

/** Names the nodes that are down and may still run one of these tasks. Returns the IDs of their tasks. */
export async function warnOfLostTasks(
  { api, io }: CommandContext,
  stack: string,
  tasks: readonly TaskJson[],
): Promise<readonly string[]> {
  const unstopped = tasks.filter((task) => !hasEnded(task) || task.Status?.State === 'orphaned')
  if (unstopped.length === 0) return []
  // The command must not fail for the sake of a warning.
  const nodes = await api.get<readonly NodeJson[]>('/nodes').catch(() => [])
  const tasksOfNode = Map.groupBy(unstopped, ({ NodeID }) => NodeID)
  const lost = nodes.filter(({ ID, Status }) => Status?.State === 'down' && tasksOfNode.has(ID))
  if (lost.length === 0) return []
  const names = formatNames(lost.map(({ ID, Description }) => Description?.Hostname ?? ID).sort())
  writeWarning(
    io,
    `Containers of stack ${stack} may keep running until these nodes reconnect: ${names}.`,
  )
  return lost.flatMap(({ ID }) => tasksOfNode.get(ID) ?? []).map(({ ID }) => ID)
}
