// Defines the `agent stack` commands.

import { allowCommand } from '../access/access-commands.ts'
import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import {
  confirmFlag,
  durationUnits,
  execFlags,
  listFlags,
  listFormatFlag,
  logFlags,
  quietProgressFlag,
  taskFlags,
  waitTimeoutFlag,
} from '../flags/common-flags.ts'
import { runFlags } from '../services/run-flags.ts'
import { detachFlag } from '../services/service-flags.ts'
import { inspectCommand } from '../system/system-commands.ts'
import { deployCommands, guardFlag, nowFlag, waitFlags } from './deploy-commands.ts'
import { composeFileFlag, envFileFlag, profileFlag, projectNameFlag } from './project-flags.ts'
import type { NameUse } from './project-names.ts'

/** The commands that find the stack of the project in the current directory if none is named. */
const nameUses: Readonly<Record<string, NameUse>> = {
  history: { isChange: false },
  inspect: { isChange: false },
  logs: { isChange: false, rest: 'services' },
  nodes: { isChange: false },
  promote: { isChange: true, rest: 'revision' },
  restart: { isChange: true, rest: 'services' },
  rm: { isChange: true },
  rollback: { isChange: true, rest: 'revision' },
  services: { isChange: false },
  start: { isChange: true, rest: 'services' },
  stop: { isChange: true, rest: 'services' },
}

const commands: readonly CliCommand[] = [
  allowCommand,
  ...deployCommands,
  {
    type: 'command',
    name: 'exec',
    usage: '[OPTIONS] SERVICE COMMAND [ARG...]',
    short: 'Run a command in a running service of a stack',
    arguments: atLeast(2),
    isInterspersed: false,
    flags: [
      ...execFlags.map((flag) =>
        ['interactive', 'tty'].includes(flag.name) ? { ...flag, default: 'true' } : flag,
      ),
      ...runFlags.filter(({ name }) => name === 'no-tty'),
      composeFileFlag,
      projectNameFlag,
      {
        name: 'index',
        alias: 'node',
        kind: 'string',
        help: 'Number of the replica, or node of a global service (default: the first running replica)',
      },
    ],
    run: async (context) => (await import('./stack-exec.ts')).execInStack(context),
  },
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
      {
        name: 'every',
        kind: 'duration',
        help: `Interval between checks ${durationUnits}`,
        default: '5m',
      },
      {
        name: 'yes',
        short: 'y',
        alias: 'force',
        kind: 'bool',
        help: 'Do not prompt for confirmation (also --force)',
      },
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
    usage: '[OPTIONS] [STACK]',
    short: 'List the revisions of a stack',
    arguments: between(0, 1),
    flags: [listFormatFlag],
    run: async (context) => (await import('./stack-revisions.ts')).listRevisions(context),
  },
  {
    ...inspectCommand('stack', { placeholder: 'STACK', plural: 'stacks' }),
    usage: '[OPTIONS] [STACK...]',
    arguments: atLeast(0),
  },
  {
    type: 'command',
    name: 'logs',
    usage: '[OPTIONS] [STACK] [SERVICE...]',
    short: 'Fetch the merged logs of the services in a stack',
    arguments: atLeast(0),
    flags: [
      ...logFlags.filter(({ name }) => ['follow', 'since', 'tail', 'timestamps'].includes(name)),
      {
        name: 'no-log-prefix',
        kind: 'bool',
        help: 'Do not print the name of the task before each line',
      },
      { name: 'node', kind: 'string', help: 'Show only the logs of this node' },
      { name: 'until', kind: 'string', help: 'Show logs before a time, in the formats of --since' },
      projectNameFlag,
    ],
    run: async (context) => (await import('./stack-logs.ts')).showStackLogs(context),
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
    name: 'nodes',
    usage: '[OPTIONS] [STACK]',
    short: 'List the nodes of a stack with their states and revisions',
    arguments: between(0, 1),
    flags: listFlags,
    run: async (context) => (await import('./stack-nodes.ts')).listStackNodes(context),
  },
  {
    type: 'command',
    name: 'promote',
    usage: '[OPTIONS] [STACK] [REVISION]',
    short: 'Give the revision of "deploy --only" to all nodes',
    arguments: between(0, 2),
    flags: [
      detachFlag,
      { name: 'dry-run', kind: 'bool', help: 'Only check the pilot, and name the running jobs' },
      {
        name: 'force',
        kind: 'bool',
        help: 'Promote although a pilot node has failed or none is ready',
      },
      nowFlag,
      quietProgressFlag,
      guardFlag,
      ...waitFlags,
    ],
    run: async (context) => (await import('./stack-revisions.ts')).promoteStack(context),
  },
  {
    type: 'command',
    name: 'ps',
    usage: '[OPTIONS] [STACK] [SERVICE...]',
    short: 'List the tasks in the stack',
    arguments: atLeast(0),
    flags: [...taskFlags, composeFileFlag, projectNameFlag],
    run: async (context) => (await import('./stack-ps.ts')).listChosenTasks(context),
  },
  {
    type: 'command',
    name: 'recipient',
    usage: '[OPTIONS] STACK',
    short: "Print the age public key with which the stack's secrets are encrypted",
    arguments: exactly(1),
    flags: [
      { ...confirmFlag, short: 'f' },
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
    name: 'restart',
    usage: '[OPTIONS] [STACK] [SERVICE...]',
    short: 'Restart the services of a stack in the order of their dependencies',
    arguments: atLeast(0),
    flags: [
      {
        name: 'node',
        kind: 'string',
        help: 'Restart only the tasks on this node, with its present labels',
      },
      projectNameFlag,
      quietProgressFlag,
      waitTimeoutFlag,
    ],
    run: async (context) => (await import('./stack-lifecycle.ts')).restartStack(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove', 'down'],
    usage: '[OPTIONS] [STACK...]',
    short: 'Remove one or more stacks',
    arguments: atLeast(0),
    flags: [
      {
        name: 'detach',
        short: 'd',
        kind: 'bool',
        help: 'Do not wait for stack removal',
        default: 'true',
      },
      { ...confirmFlag, help: 'With --volumes, do not prompt for confirmation (also --yes or -y)' },
      {
        name: 'remove-orphans',
        kind: 'bool',
        help: 'Also remove the services that have left the files, which is always done',
      },
      {
        name: 'volumes',
        short: 'v',
        kind: 'bool',
        help: "Wait, and DELETE THE DATA in the stack's own volumes",
      },
      waitTimeoutFlag,
    ],
    run: async (context) => (await import('./stack-remove.ts')).removeStacks(context),
  },
  {
    type: 'command',
    name: 'rollback',
    usage: '[OPTIONS] [STACK] [REVISION]',
    short: 'Restore an earlier revision of a stack',
    arguments: between(0, 2),
    flags: [
      detachFlag,
      { name: 'dry-run', kind: 'bool', help: 'Only show what the rollback would change' },
      nowFlag,
      quietProgressFlag,
      ...waitFlags,
    ],
    run: async (context) => (await import('./stack-revisions.ts')).rollBackStack(context),
  },
  {
    type: 'command',
    name: 'run',
    usage: '[OPTIONS] SERVICE [COMMAND] [ARG...]',
    short: 'Run a one-off command with a service of the Compose files',
    arguments: atLeast(1),
    isInterspersed: false,
    flags: [
      ...runFlags,
      composeFileFlag,
      envFileFlag,
      profileFlag,
      projectNameFlag,
      { name: 'build', kind: 'bool', help: 'Build the images first, even if they exist' },
      {
        name: 'no-deps',
        kind: 'bool',
        help: 'Do not start or wait for the dependencies of the service',
      },
    ],
    run: async (context) => (await import('./stack-run.ts')).runInStack(context),
  },
  {
    type: 'command',
    name: 'services',
    usage: '[OPTIONS] [STACK]',
    short: 'List the services in the stack',
    arguments: between(0, 1),
    flags: listFlags,
    run: async (context) => (await import('./stack-list.ts')).listStackServices(context),
  },
  {
    type: 'command',
    name: 'start',
    usage: '[OPTIONS] [STACK] [SERVICE...]',
    short: 'Start the stopped services of a stack',
    arguments: atLeast(0),
    flags: [detachFlag, projectNameFlag, quietProgressFlag, waitTimeoutFlag],
    run: async (context) => (await import('./stack-lifecycle.ts')).startStack(context),
  },
  {
    type: 'command',
    name: 'stop',
    usage: '[OPTIONS] [STACK] [SERVICE...]',
    short: 'Stop the services of a stack without removing them',
    arguments: atLeast(0),
    flags: [projectNameFlag, waitTimeoutFlag],
    run: async (context) => (await import('./stack-lifecycle.ts')).stopStack(context),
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

export const stackCommands: readonly CliCommand[] = commands.map((command) => {
  const use = nameUses[command.name]
  if (use === undefined) return command
  const run: CliCommand['run'] = async (context) => {
    const args = await (await import('./project-names.ts')).withStackName(context, use)
    return command.run({ ...context, args })
  }
  return { ...command, flags: [...command.flags, composeFileFlag], run }
})
