// Defines the `agent ps`, `agent logs`, `agent exec` and `agent port-forward` commands.

import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import { execFlags, logFlags, nodeLogFlags, taskFlags } from '../flags/common-flags.ts'
import { withNameHints } from '../services/short-names.ts'

const commands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'ps',
    usage: '[OPTIONS]',
    short: 'List the tasks of all services',
    arguments: none,
    flags: taskFlags,
    run: async (context) => (await import('../services/service-list.ts')).listTasks(context),
  },
  {
    type: 'command',
    name: 'logs',
    usage: '[OPTIONS] [SERVICE|SERVICE.SLOT|TASK]',
    short: "Fetch the logs of a service, a task or this node's agent",
    arguments: between(0, 1),
    flags: logFlags,
    run: async (context) =>
      context.args.length === 0
        ? (await import('../nodes/node-log.ts')).showNodeLog(context, nodeLogFlags)
        : (await import('./task-logs.ts')).showLogs(context),
  },
  {
    type: 'command',
    name: 'exec',
    usage: '[OPTIONS] TASK|SERVICE.SLOT COMMAND [ARG...]',
    short: 'Run a command in a starting or running task on any node',
    arguments: atLeast(2),
    isInterspersed: false,
    flags: [
      ...execFlags,
      {
        name: 'no-tty',
        alias: 'no-TTY',
        short: 'T',
        kind: 'bool',
        help: 'Keep STDIN open without a pseudo-TTY, as in Compose',
      },
    ],
    run: async (context) => (await import('./exec.ts')).execInTask(context),
  },
  {
    type: 'command',
    name: 'port-forward',
    usage: 'SERVICE|SERVICE.SLOT|NODE [LOCAL:][HOST:]PORT',
    short: "Forward a local TCP port to a task, or to a node's LAN",
    arguments: exactly(2),
    flags: [],
    run: async (context) => (await import('./port-forward.ts')).forwardPort(context),
  },
]

export const taskCommands: readonly CliCommand[] = commands.map(withNameHints)

/** Lets a command accept a task such as web.1 wherever its usage line says CONTAINER. */
export function withTaskNames(command: CliCommand): CliCommand {
  if (!command.usage.includes('CONTAINER')) return command
  return {
    ...command,
    run: async (context) => (await import('./task-names.ts')).runWithTaskNames(command, context),
  }
}
