// The command table of `agent address`.

import { atLeast, type CliCommand, exactly, none } from '../command.ts'
import { listFormatFlag } from '../flags/common-flags.ts'
import { inspectCommand } from '../system/system-commands.ts'

export const addressCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'add',
    aliases: ['create'],
    usage: '[OPTIONS] ADDRESS',
    short: 'Add an unused IP address that moves to another node when its holder fails',
    arguments: exactly(1),
    flags: [
      { name: 'constraint', kind: 'list', help: 'Limit the nodes that may hold the address' },
    ],
    run: async (context) => (await import('./addresses.ts')).addAddress(context),
  },
  inspectCommand('address', { placeholder: 'ADDRESS', plural: 'floating addresses' }),
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List floating addresses and the nodes that hold them',
    arguments: none,
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display addresses' },
      listFormatFlag,
    ],
    run: async (context) => (await import('./addresses.ts')).listAddresses(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: 'ADDRESS [ADDRESS...]',
    short: 'Remove one or more floating addresses',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./addresses.ts')).removeAddresses(context),
  },
]
