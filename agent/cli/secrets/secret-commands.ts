// The command tables of `agent secret` and `agent config`.

import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import { inspectFormatFlag, listFlags, prettyFlag } from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'

const labelFlag = (what: string): Flag => ({
  name: 'label',
  short: 'l',
  kind: 'labelList',
  help: `${what} labels`,
})
const templateDriverFlag: Flag = {
  name: 'template-driver',
  kind: 'string',
  help: 'Template driver',
  since: '1.37',
}

export const secretCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] SECRET [file|-]',
    short: 'Create a secret from a file or STDIN as content',
    arguments: between(1, 2),
    flags: [
      { name: 'driver', short: 'd', kind: 'string', help: 'Secret driver', since: '1.31' },
      labelFlag('Secret'),
      templateDriverFlag,
    ],
    run: async (context) => (await import('./secrets-and-configs.ts')).createSecret(context),
  },
  ...objectCommands('secret'),
]

export const configCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] CONFIG file|-',
    short: 'Create a config from a file or STDIN',
    arguments: exactly(2),
    flags: [labelFlag('Config'), templateDriverFlag],
    run: async (context) => (await import('./secrets-and-configs.ts')).createConfig(context),
  },
  ...objectCommands('config'),
]

/** Returns the commands that secrets and configs have in common. */
function objectCommands(kind: 'secret' | 'config'): readonly CliCommand[] {
  const upper = kind.toUpperCase()
  return [
    {
      type: 'command',
      name: 'inspect',
      usage: `[OPTIONS] ${upper} [${upper}...]`,
      short: `Display detailed information on one or more ${kind}s`,
      arguments: atLeast(1),
      flags: [inspectFormatFlag, prettyFlag],
      run: async (context) =>
        (await import('./secrets-and-configs.ts')).inspectObjects(context, kind),
    },
    {
      type: 'command',
      name: 'ls',
      aliases: ['list'],
      usage: '[OPTIONS]',
      short: `List ${kind}s`,
      arguments: none,
      flags: listFlags,
      run: async (context) => (await import('./secrets-and-configs.ts')).listObjects(context, kind),
    },
    {
      type: 'command',
      name: 'rm',
      aliases: ['remove'],
      usage: `${upper} [${upper}...]`,
      short: `Remove one or more ${kind}s`,
      arguments: atLeast(1),
      flags: [],
      run: async (context) =>
        (await import('./secrets-and-configs.ts')).removeObjects(context, kind),
    },
  ]
}
