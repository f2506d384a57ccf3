// Waits until tasks have stopped, for commands such as `node update --wait` and `stack stop`.

import { endedStates } from '../../../core/object/task.ts'
import { type ApiClient, type FilterValues, formatFilters } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { writeLine } from '../messages.ts'
import { pollWithinLimit } from '../wait-limit.ts'
import { nameResolver } from './task-list.ts'

const namesMax = 10

export function hasEnded({ Status }: TaskJson): boolean {
  return endedStates.has(Status?.State ?? '')
}

/**
 * Waits until no active task matches the filters. Ctrl-C makes the command exit with status 130, and
 * --timeout with status 1. Both errors end with the sentence `continuing`.
 */
export async function waitUntilStopped(
  context: CommandContext,
  how: {
    readonly filters: FilterValues
    /** Narrows the filters. */
    readonly isAwaited?: (task: TaskJson) => boolean
    /** Names what must also end after the tasks have stopped. */
    readonly readOthers?: (signal: AbortSignal) => Promise<readonly string[]>
    /** Runs after each poll that has found something to wait for. */
    readonly onWaiting?: (living: readonly TaskJson[]) => Promise<void>
    readonly isQuiet: boolean
    readonly continuing: string
  },
): Promise<void> {
  const { api, flags, io } = context
  const query = { filters: formatFilters(how.filters) }
  let last = 'waiting for the tasks to stop'
  const ending = await pollWithinLimit(context, async (signal) => {
    const tasks = await api.get<readonly TaskJson[]>('/tasks', { query, signal })
    const living = tasks.filter((task) => !hasEnded(task) && how.isAwaited?.(task) !== false)
    const others = living.length === 0 ? ((await how.readOthers?.(signal)) ?? []) : []
    if (living.length + others.length === 0) return true
    await how.onWaiting?.(living)
    if (how.isQuiet) return false
    const text =
      living.length > 0 ? await waitingFor(api, living) : `waiting for ${others.join(', ')}`
    if (text !== last) writeLine(io.stderr, text)
    last = text
    return false
  })
  if (ending === 'finished') return
  if (ending === 'interrupted') throw exitError(`${last}\n${how.continuing}`, 130)
  throw exitError(`still ${last} after ${flags.text('timeout')} (--timeout)\n${how.continuing}`, 1)
}

async function waitingFor(api: ApiClient, tasks: readonly TaskJson[]): Promise<string> {
  const resolver = nameResolver(api, { isResolving: true })
  const nameOf = async ({ ServiceID = '', Slot, NodeID = '' }: TaskJson): Promise<string> =>
    `${await resolver.service(ServiceID)}.${Slot || (await resolver.node(NodeID))}`
  const names = await Promise.all(tasks.slice(0, namesMax).map(nameOf))
  const more = tasks.length > namesMax ? ` and ${tasks.length - namesMax} more` : ''
  return `waiting for ${names.toSorted().join(', ')}${more}`
}
