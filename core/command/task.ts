// What workers report of their tasks.

import { equal } from '../base/equal.ts'
import type { Task, TaskStatus } from '../object/task.ts'
import { isEnded, stateRank } from '../object/task.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'
import { countedStatus } from './node-restriction.ts'

/**
 * Takes over reported states. A report of a task that is gone, or is another node's, is passed
 * over: the node will be told by its assignments. So is the word of a node that was removed. A state
 * never goes back.
 */
export function reportTasks(
  draft: Draft,
  command: Extract<Command, { type: 'tasks.report' }>,
): CommandAnswer {
  const isMember = draft.get('node', command.nodeId) !== undefined
  for (const { id, status: said } of isMember ? command.reports : []) {
    const task = draft.get('task', id)
    if (task === undefined || task.nodeId !== command.nodeId) continue
    const status = countedStatus(draft, task, said)
    if (status === undefined || !isNewer(task.status, status)) continue
    draft.put<Task>({ ...task, status: withStart(task.status, status) })
  }
  return { id: command.nodeId, warnings: [] }
}

/** An agent whose machine was switched off has forgotten since when its container had run. */
function withStart(had: TaskStatus, said: TaskStatus): TaskStatus {
  const { runningSinceMs, container } = had
  const isSame = said.container === undefined || said.container.id === container?.id
  if (runningSinceMs === undefined || said.runningSinceMs !== undefined || !isSame) return said
  return { ...said, runningSinceMs }
}

/** True if the second status says more than the first, and nothing that lies behind it. */
function isNewer(had: TaskStatus, said: TaskStatus): boolean {
  // Given up for lost, and back: its word counts again.
  if (had.state === 'orphaned') return true
  if (isEnded(had.state)) return false
  if (stateRank(said.state) > stateRank(had.state)) return true
  if (said.state !== had.state) return false
  // Another container: the node has restarted it while it was cut off.
  const isOther = said.container !== undefined && said.container.id !== had.container?.id
  const isListeningNews = said.listening !== undefined && !equal(said.listening, had.listening)
  return isOther || isListeningNews || said.message !== had.message || said.error !== had.error
}
