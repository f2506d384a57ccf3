// Defines the `agent container` commands. They act on the containers of this node, whether a
// service or a user started them.

import { atLeast, type CliCommand, exactly, none } from '../command.ts'
import {
  confirmFlag,
  execFlags,
  filterFlag,
  inspectFormatFlag,
  listFormatFlag,
  logFlags,
  quietIdsFlag,
} from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'
import { withTaskNames } from '../tasks/task-commands.ts'
import { runFlags } from './container-flags.ts'
import type { ContainerVerb } from './containers.ts'

const noTruncFlag: Flag = { name: 'no-trunc', kind: 'bool', help: "Don't truncate output" }
const signalFlag: Flag = {
  name: 'signal',
  short: 's',
  kind: 'string',
  help: 'Signal to send to the container',
}
const stopFlags: readonly Flag[] = [
  signalFlag,
  {
    name: 'timeout',
    alias: 'time',
    short: 't',
    kind: 'seconds',
    help: 'Seconds to wait before killing the container',
  },
]
const severalContainers = '[OPTIONS] CONTAINER [CONTAINER...]'

/**
 * Builds a command such as `stop` or `kill`. These commands differ only in their name, description
 * and flags.
 */
function signalCommand(name: ContainerVerb, row: Pick<CliCommand, 'short' | 'flags'>): CliCommand {
  const usage = row.flags.length === 0 ? 'CONTAINER [CONTAINER...]' : severalContainers
  return {
    type: 'command',
    name,
    usage,
    arguments: atLeast(1),
    ...row,
    run: async (context) => (await import('./containers.ts')).signalContainers(context, name),
  }
}

const detachKeysFlag: Flag = {
  name: 'detach-keys',
  kind: 'string',
  help: 'Override the key sequence for detaching a container',
}

/** This is both `agent cp` and `agent container cp`. */
export const copyCommand: CliCommand = {
  type: 'command',
  name: 'cp',
  usage: '[OPTIONS] CONTAINER:PATH|file|- CONTAINER:PATH|file|-',
  short:
    'Copy files between a task or container and this machine (use "-" for a tar archive on stdin or stdout)',
  arguments: exactly(2),
  flags: [
    {
      name: 'archive',
      short: 'a',
      kind: 'bool',
      help: 'Archive mode (copy all uid/gid information)',
    },
    {
      name: 'follow-link',
      short: 'L',
      kind: 'bool',
      help: 'Always follow symbol link in SRC_PATH',
    },
    {
      name: 'quiet',
      short: 'q',
      kind: 'bool',
      help: 'Do not print a summary of the copied files',
    },
  ],
  run: async (context) => (await import('./copy.ts')).copyFiles(context),
}

const commands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'attach',
    usage: '[OPTIONS] CONTAINER',
    short: 'Attach local standard input, output, and error streams to a running container',
    arguments: exactly(1),
    flags: [
      detachKeysFlag,
      { name: 'no-stdin', kind: 'bool', help: 'Do not attach STDIN' },
      {
        name: 'sig-proxy',
        kind: 'bool',
        help: 'Proxy all received signals to the process',
        default: 'true',
      },
    ],
    run: async (context) => (await import('./run.ts')).attachContainer(context),
  },
  {
    type: 'command',
    name: 'exec',
    usage: '[OPTIONS] CONTAINER COMMAND [ARG...]',
    short: 'Execute a command in a running container',
    arguments: atLeast(2),
    isInterspersed: false,
    flags: execFlags,
    run: async (context) => (await import('./exec.ts')).execInContainer(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: severalContainers,
    short: 'Display detailed information on one or more containers',
    arguments: atLeast(1),
    flags: [
      inspectFormatFlag,
      { name: 'size', short: 's', kind: 'bool', help: 'Display total file sizes' },
    ],
    run: async (context) => (await import('./containers.ts')).inspectContainers(context),
  },
  signalCommand('kill', { short: 'Kill one or more running containers', flags: [signalFlag] }),
  {
    type: 'command',
    name: 'logs',
    usage: '[OPTIONS] CONTAINER',
    short: 'Fetch the logs of a container',
    arguments: exactly(1),
    flags: [
      ...logFlags.filter(({ name }) =>
        ['details', 'follow', 'since', 'tail', 'timestamps'].includes(name),
      ),
      {
        name: 'until',
        kind: 'string',
        help: 'Show logs before a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)',
      },
    ],
    run: async (context) => (await import('./containers.ts')).showContainerLogs(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list', 'ps'],
    usage: '[OPTIONS]',
    short: 'List containers',
    arguments: none,
    flags: [
      {
        name: 'all',
        short: 'a',
        kind: 'bool',
        help: 'Show all containers (default shows just running)',
      },
      filterFlag,
      listFormatFlag,
      {
        name: 'last',
        short: 'n',
        kind: 'int',
        help: 'Show n last created containers (includes all states)',
        default: '-1',
      },
      {
        name: 'latest',
        short: 'l',
        kind: 'bool',
        help: 'Show the latest created container (includes all states)',
      },
      noTruncFlag,
      quietIdsFlag,
      { name: 'size', short: 's', kind: 'bool', help: 'Display total file sizes' },
    ],
    run: async (context) => (await import('./container-list.ts')).listContainers(context),
  },
  signalCommand('pause', {
    short: 'Pause all processes within one or more containers',
    flags: [],
  }),
  {
    type: 'command',
    name: 'prune',
    usage: '[OPTIONS]',
    short: 'Remove all stopped containers',
    arguments: none,
    flags: [
      { name: 'filter', kind: 'filter', help: 'Provide filter values (e.g. "until=<timestamp>")' },
      { ...confirmFlag, short: 'f' },
    ],
    run: async (context) => (await import('./containers.ts')).pruneContainers(context),
  },
  {
    type: 'command',
    name: 'rename',
    usage: 'CONTAINER NEW_NAME',
    short: 'Rename a container',
    arguments: exactly(2),
    flags: [],
    run: async (context) => (await import('./containers.ts')).renameContainer(context),
  },
  signalCommand('restart', { short: 'Restart one or more containers', flags: stopFlags }),
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: severalContainers,
    short: 'Remove one or more containers',
    arguments: atLeast(1),
    flags: [
      {
        name: 'force',
        short: 'f',
        kind: 'bool',
        help: 'Force the removal of a running container (uses SIGKILL)',
      },
      {
        name: 'volumes',
        short: 'v',
        kind: 'bool',
        help: 'Remove anonymous volumes associated with the container',
      },
    ],
    run: async (context) => (await import('./containers.ts')).removeContainers(context),
  },
  {
    type: 'command',
    name: 'run',
    usage: '[OPTIONS] IMAGE [COMMAND] [ARG...]',
    short: 'Create and run a new container from an image',
    arguments: atLeast(1),
    isInterspersed: false,
    flags: runFlags,
    run: async (context) => (await import('./run.ts')).runContainer(context),
  },
  {
    type: 'command',
    name: 'start',
    usage: severalContainers,
    short: 'Start one or more stopped containers',
    arguments: atLeast(1),
    flags: [
      {
        name: 'attach',
        short: 'a',
        kind: 'bool',
        help: 'Attach STDOUT/STDERR and forward signals',
      },
      detachKeysFlag,
      { name: 'interactive', short: 'i', kind: 'bool', help: "Attach container's STDIN" },
    ],
    run: async (context) => (await import('./run.ts')).startContainers(context),
  },
  {
    type: 'command',
    name: 'stats',
    usage: '[OPTIONS] [CONTAINER...]',
    short: 'Display a live stream of container(s) resource usage statistics',
    arguments: atLeast(0),
    flags: [
      {
        name: 'all',
        short: 'a',
        kind: 'bool',
        help: 'Show all containers (default shows just running)',
      },
      listFormatFlag,
      {
        name: 'no-stream',
        kind: 'bool',
        help: 'Disable streaming stats and only pull the first result',
      },
      { ...noTruncFlag, help: 'Do not truncate output' },
    ],
    run: async (context) => (await import('./container-stats.ts')).showContainerStats(context),
  },
  signalCommand('stop', { short: 'Stop one or more running containers', flags: stopFlags }),
  signalCommand('unpause', {
    short: 'Unpause all processes within one or more containers',
    flags: [],
  }),
  {
    type: 'command',
    name: 'wait',
    usage: 'CONTAINER [CONTAINER...]',
    short: 'Block until one or more containers stop, then print their exit codes',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./containers.ts')).waitForContainers(context),
  },
]

export const containerCommands: readonly CliCommand[] = [
  ...commands.map(withTaskNames),
  copyCommand,
].toSorted((a, b) => (a.name < b.name ? -1 : 1))
