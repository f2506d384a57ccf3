// Implements `node replace`. The manager does the work (agent/api/skep/node-replacement.ts).

import { type CommandContext, exitError } from '../command.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../messages.ts'
import { followJob } from '../volumes/volume-backups.ts'

export async function replaceNode(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const [old, node] = args
  if (!old || !node) throw exitError('the name of a node is empty', 1)
  const path = `/skep/nodes/${encodeURIComponent(old)}/replacement`
  if (flags.isOn('cancel')) {
    writeWarnings(io, await api.delete<WarningsJson | undefined>(path, { query: { node } }))
    writeLine(io.stdout, `The replacement was cancelled. ${node} stays drained.`)
    return undefined
  }
  const query = {
    node,
    force: flags.isOn('force') ? '1' : undefined,
    'accept-loss': flags.all('accept-loss'),
    backup: flags.all('backup'),
    target: flags.text('target') || undefined,
  }
  for await (const _ of followJob(context, { path, query, output: io.stdout }));
  return undefined
}
