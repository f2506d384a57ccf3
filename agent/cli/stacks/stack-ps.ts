// Chooses the stack and the services whose tasks `stack ps` lists.

import type { CommandContext } from '../command.ts'
import { projectIfAny, withStackName } from './project-names.ts'
import { listStackTasks, stackServices } from './stack-list.ts'
import { selectMembers } from './stack-members.ts'

export async function listChosenTasks(context: CommandContext): Promise<undefined> {
  const [first] = context.args
  // Scripts name a stack here, so a stack precedes a service of the project that has the same name.
  const project = first === undefined ? undefined : await projectIfAny(context)
  const mayBeService =
    project !== undefined && (await stackServices(context.api, first ?? '')).length === 0
  const args = await withStackName(context, {
    isChange: false,
    ...(mayBeService && { rest: 'services' }),
  })
  const named = { ...context, args }
  const chosen = args.length > 1 ? (await selectMembers(named)).chosen : undefined
  return listStackTasks(
    named,
    chosen?.map(({ service }) => service),
    mayBeService && args[0] !== project.stack
      ? `\nStack ${project.stack} has no deployed service of that name either. "agent stack services" lists its services.`
      : '',
  )
}
