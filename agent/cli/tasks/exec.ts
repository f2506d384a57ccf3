// Implements `agent exec`, which runs a command in a task on any node. This file resolves the given
// name to a container.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { runExec } from '../containers/exec.ts'
import { slotTasks } from './slot-tasks.ts'

/** Runs `agent exec`. */
export async function execInTask(context: CommandContext): Promise<number | undefined> {
  const [name = '', ...command] = context.args
  return runExec(context, { find: () => containerOf(context.api, name), command })
}

/**
 * Returns the container ID of the named task. For a replica name such as "web.1", returns the
 * container ID of that replica's running task.
 */
async function containerOf(api: ApiClient, name: string): Promise<string> {
  const task = await findTask(api, name)
  const id = task.Status?.ContainerStatus?.ContainerID
  if (id !== undefined && task.Status?.State === 'running') return id
  throw new CodedError(
    'failed-precondition',
    `task ${task.ID} is ${task.Status?.State}: commands can only be run in a running task`,
  )
}

async function findTask(api: ApiClient, name: string): Promise<TaskJson> {
  try {
    return await api.get<TaskJson>(`/tasks/${encodeURIComponent(name)}`)
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
  }
  const tasks = await slotTasks(api, name, { isRunningOnly: true })
  // A replica slot such as "web.1" has two tasks during an update. It also has two while a new task
  // waits for the node on which the previous task ran. The running task is preferred.
  const isSlot = /\.[^.]+$/.test(name)
  const running = isSlot ? tasks.filter(({ Status }) => Status?.State === 'running') : []
  const found = running.length > 0 ? running : tasks
  const [first] = found
  if (first === undefined) throw exitError(`no such task or slot: ${name}`, 1)
  if (found.length === 1 || (isSlot && running.length === 0)) return first
  const names = found.map(({ ID, Slot, NodeID }) => (isSlot ? ID : `${name}.${Slot || NodeID}`))
  const list = names.toSorted().join(', ')
  throw exitError(`${name} has ${found.length} tasks; specify one of them: ${list}`, 1)
}
