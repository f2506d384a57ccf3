// The command table of `agent token`.

import { atLeast, type CliCommand, exactly, none } from '../command.ts'
import { durationUnits, listFormatFlag } from '../flags/common-flags.ts'
import { inspectCommand } from '../system/system-commands.ts'
import { joinTokenCommand } from './swarm-commands.ts'

const named = () => import('./named-tokens.ts')

/** Runs a command line in which the role is not the first word, such as `token -q worker`. */
export const builtInTokenCommand: CliCommand = {
  ...joinTokenCommand,
  name: 'token',
  run: async (context) => (await import('./join-tokens.ts')).showToken(context),
}

export const tokenCommands: readonly CliCommand[] = [
  ...['worker', 'manager'].map(
    (role): CliCommand => ({
      ...joinTokenCommand,
      name: role,
      usage: '[OPTIONS]',
      short: `Print the command that adds a ${role} with the built-in token`,
      arguments: none,
      run: (context) => builtInTokenCommand.run({ ...context, args: [role] }),
    }),
  ),
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] NAME',
    short: 'Create a join token with labels, a use count or an expiry',
    arguments: exactly(1),
    flags: [
      {
        name: 'role',
        kind: 'string',
        help: 'Role of the nodes that join ("worker", "manager")',
        default: 'worker',
      },
      { name: 'label', kind: 'labelList', help: 'Label of the nodes that join (key=value)' },
      { name: 'uses', kind: 'int', help: 'Number of nodes that may join (default: no limit)' },
      {
        name: 'expires',
        kind: 'duration',
        help: `Duration after which the token expires ${durationUnits} (default: never)`,
      },
      {
        name: 'remove-after',
        kind: 'duration',
        help: `Remove the token's workers that are down for this long and have no volume ${durationUnits}`,
      },
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display the token' },
    ],
    run: async (context) => (await named()).createToken(context),
  },
  inspectCommand('token', { placeholder: 'NAME', plural: 'join tokens' }),
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List named join tokens',
    arguments: none,
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display token names' },
      listFormatFlag,
    ],
    run: async (context) => (await named()).listTokens(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: 'NAME [NAME...]',
    short: 'Remove one or more join tokens; their nodes stay in the cluster',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await named()).removeTokens(context),
  },
]
