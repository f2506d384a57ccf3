// Implements `agent exec`, which runs a command in a task on any node.

import type { CommandContext } from '../command.ts'
import { runExec } from '../containers/exec.ts'
import { findLiveContainer } from './find-container.ts'

export async function execInTask(context: CommandContext): Promise<number | undefined> {
  const [name = '', ...command] = context.args
  const find = async (): Promise<string> =>
    (await findLiveContainer(context, name, 'commands can only be run in')).id
  return runExec(context, { find, command })
}
