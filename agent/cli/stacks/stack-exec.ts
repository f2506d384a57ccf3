// Implements `stack exec`, which is `agent exec` with the defaults of `docker compose exec`: the command
// receives the input, gets a terminal if the user has one, and runs in the first replica.

import { shellWord } from '../../../core/base/shell-word.ts'
import { splitSlot } from '../../../core/object/name-meaning.ts'
import type { ServiceJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { runExec } from '../containers/exec.ts'
import { findLiveContainer } from '../tasks/find-container.ts'
import { isLive, slotTasks } from '../tasks/slot-tasks.ts'
import { checkOrigin, fullName, requireProject } from './project-names.ts'
import { selectMembers } from './stack-members.ts'

export function execInStack(context: CommandContext): Promise<number | undefined> {
  const { args, flags, io } = context
  const [word = '', ...command] = args
  const isWanted = (flag: string): boolean => !flags.isSet(flag) || flags.isOn(flag)
  const streams = {
    isInput: isWanted('interactive'),
    isTerminal: isWanted('tty') && io.stdin.isTty && io.stdout.isTty && !flags.isOn('detach'),
  }
  const find = async (): Promise<string> =>
    (await findLiveContainer(context, await findSlot(context, word), 'commands can only be run in'))
      .id
  return runExec(context, { find, command, streams })
}

/** Returns the full name of the replica, or that of the service if no replica has a number and runs. */
async function findSlot(context: CommandContext, word: string): Promise<string> {
  const { api, flags, path } = context
  let stack = flags.text('project-name')
  const services = await api.get<readonly ServiceJson[]>('/services')
  if (!flags.isSet('project-name')) {
    const project = await requireProject(context)
    stack = project.stack
    const example = `${path} -p ${shellWord(stack)} ${shellWord(word)} COMMAND`
    await checkOrigin(context, project, { isChange: true, services, example })
  }
  // A key of a Compose file may contain dots, so the word is split only if it names no service.
  const names = services.map(({ Spec }) => Spec?.Name ?? '')
  const { service: key, slot } = fullName(stack, word, names) ? { service: word } : splitSlot(word)
  const [member] = (await selectMembers({ ...context, args: [stack, key] })).chosen
  const name = member?.spec.name ?? key
  const index = flags.text('index') || slot
  if (index) return `${name}.${index}`
  const live = (await slotTasks(api, name)).filter(isLive).flatMap(({ Slot }) => Slot || [])
  return live.length === 0 ? name : `${name}.${Math.min(...live)}`
}
