// Defines `agent key`, `agent stack allow` and `agent audit`.

import { atLeast, type CliCommand, exactly, none } from '../command.ts'
import { listFormatFlag } from '../flags/common-flags.ts'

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
        kind: 'string',
        help: 'Duration after which the key expires (s|m|h|d) (default: never)',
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
  flags: [{ name: 'rm', kind: 'bool', help: 'Remove the grants instead of adding them' }],
  run: async (context) => (await access()).allowGrants(context),
}

export const auditCommand: CliCommand = {
  type: 'command',
  name: 'audit',
  usage: '[OPTIONS]',
  short: 'Show who has changed the cluster',
  arguments: none,
  flags: [listFormatFlag],
  run: async (context) => (await access()).showAudit(context),
}
