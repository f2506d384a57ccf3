// Defines the `agent stack` commands.

import { allowCommand } from '../access/access-commands.ts'
import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import {
  listFlags,
  listFormatFlag,
  quietProgressFlag,
  taskFlags,
  waitTimeoutFlag,
} from '../flags/common-flags.ts'
import { detachFlag } from '../services/service-flags.ts'
import { deployCommands } from './deploy-commands.ts'

export const stackCommands: readonly CliCommand[] = [
  allowCommand,
  ...deployCommands,
  {
    type: 'command',
    name: 'follow',
    usage: '[OPTIONS] STACK URL',
    short: 'Deploy every new commit of a git repository, or every version of a file',
    arguments: exactly(2),
    flags: [
      {
        name: 'ref',
        kind: 'string',
        help: "Branch or tag (default: the repository's default branch)",
      },
      {
        name: 'compose-file',
        short: 'c',
        kind: 'list',
        help: 'Path of a Compose file in the repository (default: as for "stack deploy")',
      },
      {
        name: 'env',
        short: 'e',
        kind: 'list',
        help: 'Variable for the Compose files (NAME=VALUE)',
      },
      {
        name: 'auth-secret',
        kind: 'string',
        help: 'Secret that contains a token or USER:PASSWORD for the URL',
      },
      { name: 'every', kind: 'string', help: 'Interval between checks (s|m|h|d)', default: '5m' },
      { name: 'yes', short: 'y', kind: 'bool', help: 'Do not prompt for confirmation' },
      {
        name: 'allow-host-access',
        kind: 'bool',
        help: 'With --yes, accept grants that give access to the nodes',
      },
    ],
    run: async (context) => (await import('./stack-follow.ts')).followStack(context),
  },
  {
    type: 'command',
    name: 'history',
    usage: '[OPTIONS] STACK',
    short: 'List the revisions of a stack',
    arguments: exactly(1),
    flags: [listFormatFlag],
    run: async (context) => (await import('./stack-revisions.ts')).listRevisions(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List stacks',
    arguments: none,
    flags: [listFormatFlag],
    run: async (context) => (await import('./stack-list.ts')).listStacks(context),
  },
  {
    type: 'command',
    name: 'ps',
    usage: '[OPTIONS] STACK',
    short: 'List the tasks in the stack',
    arguments: exactly(1),
    flags: taskFlags,
    run: async (context) => (await import('./stack-list.ts')).listStackTasks(context),
  },
  {
    type: 'command',
    name: 'recipient',
    usage: '[OPTIONS] STACK',
    short: "Print the age public key with which the stack's secrets are encrypted",
    arguments: exactly(1),
    flags: [
      { name: 'force', short: 'f', kind: 'bool', help: 'Do not prompt for confirmation' },
      {
        name: 'rotate',
        kind: 'bool',
        help: 'Replace the keys of all stacks. Existing files can no longer be decrypted',
      },
    ],
    run: async (context) => (await import('./stack-recipient.ts')).showRecipient(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove', 'down'],
    usage: '[OPTIONS] STACK [STACK...]',
    short: 'Remove one or more stacks',
    arguments: atLeast(1),
    flags: [
      {
        name: 'detach',
        short: 'd',
        kind: 'bool',
        help: 'Do not wait for stack removal',
        default: 'true',
      },
      waitTimeoutFlag,
    ],
    run: async (context) => (await import('./stack-list.ts')).removeStacks(context),
  },
  {
    type: 'command',
    name: 'rollback',
    usage: '[OPTIONS] STACK [REVISION]',
    short: 'Restore an earlier revision of a stack',
    arguments: between(1, 2),
    flags: [
      detachFlag,
      { name: 'dry-run', kind: 'bool', help: 'Only show what the rollback would change' },
      quietProgressFlag,
      waitTimeoutFlag,
    ],
    run: async (context) => (await import('./stack-revisions.ts')).rollBackStack(context),
  },
  {
    type: 'command',
    name: 'services',
    usage: '[OPTIONS] STACK',
    short: 'List the services in the stack',
    arguments: exactly(1),
    flags: listFlags,
    run: async (context) => (await import('./stack-list.ts')).listStackServices(context),
  },
  {
    type: 'command',
    name: 'sync',
    usage: '[OPTIONS] STACK',
    short: 'Check the source of a followed stack now',
    arguments: exactly(1),
    flags: [
      {
        name: 'force',
        kind: 'bool',
        help: 'Deploy the newest commit even if it has failed or is already deployed',
      },
    ],
    run: async (context) => (await import('./stack-follow.ts')).syncStack(context),
  },
  {
    type: 'command',
    name: 'unfollow',
    usage: 'STACK [STACK...]',
    short: 'Stop following the source of a stack; its services keep running',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./stack-follow.ts')).unfollowStacks(context),
  },
]
