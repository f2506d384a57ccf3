// Implements `stack restart --node`, which changes no service and so leaves the other nodes alone.

import { isJob } from '../../../core/object/service.ts'
import { isAwaitingHealth } from '../../../core/spec/lifecycle-labels.ts'
import { formatFilters } from '../api.ts'
import type { NodeJson, TaskJson } from '../api-json.ts'
import { attempt, type CommandContext, exitError } from '../command.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { writeLine } from '../messages.ts'
import { nodeReference } from '../nodes/node-reference.ts'
import { hasEnded } from '../tasks/stop-wait.ts'
import { pollWithinLimit } from '../wait-limit.ts'
import type { StackMember } from './stack-members.ts'

/** Restarts each task after the one before it is ready. */
export async function restartOnNode(
  context: CommandContext,
  groups: readonly (readonly StackMember[])[],
): Promise<undefined> {
  const { api, flags, io } = context
  const given = flags.text('node')
  const reference = encodeURIComponent(await nodeReference(api, given))
  const { ID: node } = await api.get<NodeJson>(`/nodes/${reference}`)
  let count = 0
  for (const { service, spec } of groups.flat().filter((each) => !isJob(each.spec.mode))) {
    const query = { filters: formatFilters({ service: [service.ID], node: [node] }) }
    const list = (signal?: AbortSignal): Promise<readonly TaskJson[]> =>
      api.get('/tasks', { query, ...(signal && { signal }) })
    const before = await list()
    for (const slot of new Set(before.map(({ Slot = 0 }) => Slot))) {
      const name = slot === 0 ? spec.name : `${spec.name}.${slot}`
      const path = `/skep/services/${service.ID}/restart`
      await attempt(`failed to restart ${name}`, () =>
        explainOldAgent(api.post(path, { query: { node, slot: `${slot}` } }), '--node'),
      )
      const isNew = ({ ID, Slot = 0 }: TaskJson): boolean =>
        Slot === slot && before.every((old) => old.ID !== ID)
      // The node may have only the history of a task that has moved or has been removed.
      if (!(await list()).some(isNew)) continue
      count++
      writeLine(io.stdout, `Restarting ${name} on ${given}`)
      const ending = await pollWithinLimit(context, async (signal) =>
        areReady(name, (await list(signal)).filter(isNew)),
      )
      if (ending === 'finished') continue
      const text = `${name} is still starting on ${given}, and the tasks after it were not restarted`
      throw exitError(text, ending === 'timeout' ? 1 : 130)
    }
  }
  if (count === 0)
    throw exitError(`nothing was restarted, because none of these services runs on ${given}`, 1)
  return undefined
}

/** Throws if one of the new tasks has failed. */
function areReady(name: string, tasks: readonly TaskJson[]): boolean {
  if (tasks.length === 0)
    throw exitError(`the new task of ${name} was withdrawn: see "agent status"`, 1)
  const failed = tasks.find((task) => hasEnded(task) && task.Status?.State !== 'complete')?.Status
  if (failed)
    throw exitError(`the new task of ${name} has failed: ${failed.Err ?? failed.State}`, 1)
  return tasks.every(
    ({ Status: { State, Message = '' } = {} }) =>
      State === 'complete' || (State === 'running' && !isAwaitingHealth(Message)),
  )
}
