// Implements `agent stack recipient`, which prints the public key for a stack's encrypted secrets.

import { hasCode } from '../../../core/base/error.ts'
import type { CommandContext } from '../command.ts'
import { confirm, writeLine } from '../messages.ts'
import { checkStackName } from './stack-list.ts'

interface RecipientJson {
  readonly Recipient: string
}

const rotationWarning = `WARNING! This replaces the recipients of all stacks. The cluster can no longer decrypt existing age
files, so you must encrypt every file again before its next deployment. Stored secrets keep working.`

export async function showRecipient({ api, args, flags, io }: CommandContext): Promise<number> {
  const [stack = ''] = args
  checkStackName(stack)
  const path = `/skep/stacks/${encodeURIComponent(stack)}/recipient`
  const create = async (query: Readonly<Record<string, string>>): Promise<RecipientJson> => {
    const created = await api.post<RecipientJson>(path, { query })
    writeLine(
      io.stderr,
      'The cluster has new keys for encrypted secrets, which no earlier backup contains. Run "agent backup" to save them.',
    )
    return created
  }
  let answer: RecipientJson
  if (flags.isOn('rotate')) {
    // The question goes to standard error, so that standard output contains only the recipient.
    const asking = { ...io, stdout: io.stderr }
    if (!flags.isOn('force') && !(await confirm(asking, rotationWarning))) return 1
    answer = await create({ rotate: 'true' })
  } else {
    answer = await api.get<RecipientJson>(path).catch((error: unknown) => {
      if (!hasCode(error, 'not-found')) throw error
      return create({})
    })
  }
  writeLine(io.stdout, answer.Recipient)
  return 0
}
