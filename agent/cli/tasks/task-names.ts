// Lets the commands that take a container accept a task, as `agent exec` does: web.1, web.NODE or the
// ID of a task.

import { CodedError } from '../../../core/base/error.ts'
import type { CliCommand, CommandContext } from '../command.ts'
import { findContainer } from './find-container.ts'
import type { Question } from './resolve-name.ts'

/** The commands that can be given a name from another project without any risk. */
const readingCommands = ['inspect', 'logs', 'stats', 'wait']

/** Runs a command after replacing the tasks among the arguments that its usage calls CONTAINER. */
export async function runWithTaskNames(
  command: CliCommand,
  context: CommandContext,
): Promise<number | undefined> {
  const forms = command.usage.split(' ').filter((word) => word !== '[OPTIONS]')
  const question: Question = {
    kind: 'container',
    isChange: !readingCommands.includes(command.name),
  }
  const args: string[] = []
  for (const [at, arg] of context.args.entries()) {
    const isContainer = /^\[?CONTAINER\b/.test(forms[at] ?? forms.at(-1) ?? '')
    args.push(isContainer ? await findContainer(context, arg, question) : arg)
  }
  try {
    return await command.run({ ...context, args })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    let { message } = error
    for (const [at, name] of context.args.entries()) {
      if (args[at] === name) continue
      const advice = `The container of task ${name} is not on this node. Put "agent node exec NODE" before the command, with the node that "agent ps" shows.`
      message = message.replace(`No such container: ${args[at]}`, () => advice)
    }
    throw new CodedError(error.code, message, { detail: error.detail })
  }
}
