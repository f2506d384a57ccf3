// Defines the entry of `agent top` in the command table.

import { atLeast, type CliCommand } from '../command.ts'
import { listFormatFlag } from '../flags/common-flags.ts'
import { withShortNames } from '../services/short-names.ts'

export const topCommand: CliCommand = withShortNames({
  type: 'command',
  name: 'top',
  usage: '[OPTIONS] [SERVICE...]',
  short: 'Display live resource usage of nodes, services and tasks',
  arguments: atLeast(0),
  flags: [
    listFormatFlag,
    {
      name: 'no-stream',
      kind: 'bool',
      help: 'Print the usage once and exit (the default without a terminal)',
    },
    { name: 'no-trunc', kind: 'bool', help: 'Do not truncate output' },
  ],
  run: async (context) => (await import('./top.ts')).showTop(context),
})
