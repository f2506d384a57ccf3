// Defines the entry of `agent top` in the command table.

import { atLeast, type CliCommand } from '../command.ts'
import { listFormatFlag } from '../flags/common-flags.ts'

export const topCommand: CliCommand = {
  type: 'command',
  name: 'top',
  usage: '[OPTIONS] [SERVICE...]',
  short: 'Display live figures of nodes, services and tasks',
  arguments: atLeast(0),
  flags: [
    listFormatFlag,
    { name: 'no-stream', kind: 'bool', help: 'Print the figures once, as without a terminal' },
    { name: 'no-trunc', kind: 'bool', help: 'Do not truncate output' },
  ],
  run: async (context) => (await import('./top.ts')).showTop(context),
}
