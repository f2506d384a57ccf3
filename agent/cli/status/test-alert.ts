// Implements `agent status --test-alert`, which makes a manager send the current problems to one
// alert target.

import { type CommandContext, exitError } from '../command.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../messages.ts'

/** Sends the test alert. Throws with the reason if delivery fails. */
export async function sendTestAlert({ api, flags, io }: CommandContext): Promise<undefined> {
  const secret = flags.text('test-alert')
  if (secret === '')
    throw exitError('--test-alert requires the name of a secret with the label skep.alert', 1)
  if (flags.isSet('format')) throw exitError('--test-alert cannot be combined with --format', 1)
  const answer = await api.post<WarningsJson & { readonly Name: string }>(
    `/skep/alerts/${encodeURIComponent(secret)}/tell`,
  )
  writeWarnings(io, answer)
  if (!flags.isOn('quiet')) writeLine(io.stdout, `Sent a test alert to ${answer.Name}.`)
  return undefined
}
