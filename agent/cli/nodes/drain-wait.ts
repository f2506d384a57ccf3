// Implements `node update --availability drain --wait`. The command returns when all tasks on the
// node have stopped, and lists the remaining tasks while it waits.

import { type ApiClient, formatFilters } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { exitError } from '../command.ts'
import { interruptible, pollEveryMs } from '../interruptible.ts'
import { writeLine } from '../messages.ts'
import { nameResolver, taskName } from '../tasks/task-list.ts'

const ended = new Set(['complete', 'shutdown', 'failed', 'rejected', 'remove', 'orphaned'])
const namesMax = 10

/**
 * Waits until the node has no active tasks. Ctrl-C makes the command exit with code 130, but the
 * drain continues.
 */
export async function waitUntilEmpty(api: ApiClient, io: CliIo, nodeId: string): Promise<void> {
  await interruptible(io, async (signal) => {
    let last = ''
    for (;;) {
      const filters = formatFilters({ node: [nodeId] })
      const tasks = await api.get<readonly TaskJson[]>('/tasks', { query: { filters } })
      const living = tasks.filter(({ Status }) => !ended.has(Status?.State ?? ''))
      if (living.length === 0) return
      const text = await waitingFor(api, living)
      if (text !== last) writeLine(io.stderr, text)
      last = text
      await io.sleep(pollEveryMs, signal).catch(() => undefined)
      if (signal.aborted) {
        throw exitError(`${text}\nThe node continues to drain in the background.`, 130)
      }
    }
  })
}

async function waitingFor(api: ApiClient, tasks: readonly TaskJson[]): Promise<string> {
  const resolver = nameResolver(api, { isResolving: true })
  const names = await Promise.all(tasks.slice(0, namesMax).map((task) => taskName(resolver, task)))
  const more = tasks.length > namesMax ? ` and ${tasks.length - namesMax} more` : ''
  return `waiting for ${names.toSorted().join(', ')}${more}`
}
