// Shows what `swarm update --trusted-nodes` would stop, and asks for confirmation on a terminal.

import { formatNames } from '../../../core/status/wording.ts'
import { type CommandContext, exitError } from '../command.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { confirm, writeLine, writeWarnings } from '../messages.ts'
import { alignColumns, listShape } from '../output/table.ts'

interface PreviewJson {
  readonly UntrustedNodes: readonly string[]
  readonly Losses: readonly {
    readonly Type: string
    readonly Name: string
    readonly Node: string
  }[]
  readonly Warnings: readonly string[]
}

const effects: Readonly<Record<string, string>> = {
  task: 'The task stops when the node is connected.',
  container: 'The container loses a network.',
  copy: "The copy is deleted, once the volume's own node is up.",
}

/** Throws if the constraint is invalid, or the user declines. */
export async function confirmTrustedNodes({ api, flags, io }: CommandContext): Promise<void> {
  const query = { constraint: flags.text('trusted-nodes') }
  const asked = api.get<PreviewJson>('/skep/trusted-nodes', { query })
  const { UntrustedNodes, Losses, Warnings } = await explainOldAgent(asked, 'trusted nodes')
  const names = UntrustedNodes.length === 0 ? 'none' : formatNames(UntrustedNodes)
  writeLine(io.stdout, `Nodes that will not be trusted: ${names}.`)
  const rows = Losses.map(({ Type, Name, Node }) => `${Name}\t${Node}\t${effects[Type] ?? Type}\n`)
  if (rows.length === 0) writeLine(io.stdout, 'No task will stop.')
  else io.stdout.write(alignColumns(`NAME\tNODE\tEFFECT\n${rows.sort().join('')}`, listShape))
  writeWarnings(io, { Warnings })
  if (rows.length + Warnings.length === 0 || !io.stdin.isTty || flags.isOn('force')) return
  const warning =
    'WARNING! An untrusted node keeps only the services that select it by a node label or ID. It still learns the ID and public key of every node.'
  if (!(await confirm(io, warning))) throw exitError('Nothing was changed.', 1)
}
