// Defines `agent key`, `agent stack allow` and `agent audit`.

import { atLeast, type CliCommand, exactly, none } from '../command.ts'
import { durationUnits, filterFlag, listFormatFlag } from '../flags/common-flags.ts'
import { inspectCommand } from '../system/system-commands.ts'

const access = () => import('./access.ts')

export const keyCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] NAME',
    short: 'Create an access key for a CI job or a remote user',
    arguments: exactly(1),
    flags: [
      {
        name: 'role',
        kind: 'string',
        help: 'Role of the key ("read", "deploy", "admin") (required)',
      },
      { name: 'stack', kind: 'string', help: 'Stack that a deploy key may change' },
      {
        name: 'expires',
        kind: 'duration',
        help: `Duration after which the key expires ${durationUnits} (default: never)`,
      },
      {
        name: 'allow-host-access',
        kind: 'bool',
        help: "Create a deploy key even if the stack can reach the nodes' files or devices",
      },
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display the key' },
    ],
    run: async (context) => (await access()).createKey(context),
  },
  inspectCommand('key', { placeholder: 'NAME', plural: 'access keys' }),
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List access keys',
    arguments: none,
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display key names' },
      listFormatFlag,
    ],
    run: async (context) => (await access()).listKeys(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: 'NAME [NAME...]',
    short: 'Revoke one or more access keys and close their connections',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await access()).removeKeys(context),
  },
]

export const allowCommand: CliCommand = {
  type: 'command',
  name: 'allow',
  usage: '[OPTIONS] STACK [GRANT...]',
  short: 'List, add or remove the grants that limit a deploy key or a followed stack',
  arguments: atLeast(1),
  flags: [
    { name: 'rm', kind: 'bool', help: 'Remove the grants instead of adding them' },
    listFormatFlag,
  ],
  run: async (context) => (await access()).allowGrants(context),
}

export const auditCommand: CliCommand = {
  type: 'command',
  name: 'audit',
  usage: '[OPTIONS]',
  short: 'List the changes to the cluster and their authors',
  arguments: none,
  flags: [
    { ...filterFlag, help: 'Provide filter values ("who=", "from=", "action=", "kind=", "name=")' },
    listFormatFlag,
    {
      name: 'since',
      kind: 'string',
      help: 'Show changes since a timestamp or a duration such as 7d',
    },
    { name: 'start', kind: 'bool', help: 'Start recording; this raises the state version to 4' },
    { name: 'until', kind: 'string', help: 'Show changes until a time, in the formats of --since' },
  ],
  run: async (context) => {
    const { showAudit, startAudit } = await import('./audit.ts')
    return context.flags.isOn('start') ? startAudit(context) : showAudit(context)
  },
}
