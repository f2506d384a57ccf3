// Lets the commands that take a container accept a task, as `agent exec` does: web.1, web.NODE or the
// ID of a task. A container of the same name takes precedence.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { TaskJson } from '../api-json.ts'
import type { CliCommand, CommandContext } from '../command.ts'
import type { NameUse } from '../stacks/project-names.ts'
import { findTask } from './find-container.ts'
import { ownContainer } from './own-tasks.ts'
import { slotTasks } from './slot-tasks.ts'

/** A name of the form SERVICE.SLOT, or the full or shortened ID of a task. */
const taskForm = /^[^.]+\..|^(?=.*[g-z])(?:[0-9a-z]{12}|[0-9a-z]{25})$/

/** The commands that can be given a name from another project without any risk. */
const readingCommands = ['inspect', 'logs', 'stats', 'wait']

/** Runs a command after replacing the tasks among the arguments that its usage calls CONTAINER. */
export async function runWithTaskNames(
  command: CliCommand,
  context: CommandContext,
): Promise<number | undefined> {
  const forms = command.usage.split(' ').filter((word) => word !== '[OPTIONS]')
  const use = { isChange: !readingCommands.includes(command.name) }
  const args: string[] = []
  for (const [at, arg] of context.args.entries()) {
    const isContainer = /^\[?CONTAINER\b/.test(forms[at] ?? forms.at(-1) ?? '')
    args.push(isContainer ? await containerOfName(context, arg, use) : arg)
  }
  try {
    return await command.run({ ...context, args })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    let { message } = error
    for (const [at, name] of context.args.entries()) {
      if (args[at] === name) continue
      const advice = `The container of task ${name} is not on this node. Run the command on the node that "agent ps" shows.`
      message = message.replace(`No such container: ${args[at]}`, () => advice)
    }
    throw new CodedError(error.code, message, { detail: error.detail })
  }
}

/**
 * Returns the container of the named task, or else the name itself. With `isServiceAllowed`, the name
 * of a service means its only task.
 */
export async function containerOfName(
  context: CommandContext,
  name: string,
  use: NameUse & { readonly isServiceAllowed?: boolean },
): Promise<string> {
  const { api } = context
  if (use.isServiceAllowed !== true && !taskForm.test(name)) return name
  const isUnknown = await api.get(`/containers/${encodeURIComponent(name)}/json`).then(
    () => false,
    (error: unknown) => hasCode(error, 'not-found'),
  )
  if (!isUnknown) return name
  try {
    const task = await taskOfName(context, name, use)
    // A task that is waiting to replace a failed one has no container yet.
    const tasks = task && !containerOf(task) ? await slotTasks(api, name) : []
    return [task, ...tasks].map(containerOf).find(Boolean) ?? name
  } catch (error) {
    // Docker without a swarm has no tasks, and a key may lack the right to list them.
    if (!hasCode(error, 'unavailable', 'bad-request')) throw error
    return (await ownContainer(api, name)) ?? name
  }
}

/** Finds a task. In the directory of a project, "web.1" also stands for "shop_web.1". */
export async function taskOfName(
  context: CommandContext,
  name: string,
  use: NameUse,
): Promise<TaskJson | undefined> {
  const { withServiceNames } = await import('../stacks/project-names.ts')
  const [full = name] = await withServiceNames(context, [name], use)
  // The full name of a task is SERVICE.SLOT.ID.
  return findTask(context.api, /^[^.]+\.[^.]+\.([0-9a-z]{25})$/.exec(full)?.[1] ?? full)
}

function containerOf(task: TaskJson | undefined): string | undefined {
  return task?.Status?.ContainerStatus?.ContainerID
}
