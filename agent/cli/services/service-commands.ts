// Defines the `agent service` commands.

import {
  atLeast,
  type CliCommand,
  exactly,
  exitError,
  none,
  type ResolvedCommand,
  usageLine,
} from '../command.ts'
import {
  inspectFormatFlag,
  listFlags,
  logFlags,
  prettyFlag,
  quietProgressFlag,
  taskFlags,
  waitTimeoutFlag,
} from '../flags/common-flags.ts'
import { runFlags } from './run-flags.ts'
import { createFlags, detachFlag, updateCommandFlags } from './service-flags.ts'
import { withNameHints, withShortNames } from './short-names.ts'

const commands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] IMAGE [COMMAND] [ARG...]',
    short: 'Create a new service',
    arguments: atLeast(1),
    flags: createFlags,
    isInterspersed: false,
    run: async (context) => (await import('./service.ts')).createService(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: '[OPTIONS] SERVICE [SERVICE...]',
    short: 'Display detailed information on one or more services',
    arguments: atLeast(1),
    flags: [inspectFormatFlag, prettyFlag],
    run: async (context) => (await import('./service-inspect.ts')).inspectServices(context),
  },
  {
    type: 'command',
    name: 'logs',
    usage: '[OPTIONS] SERVICE|TASK',
    short: 'Fetch the logs of a service or task',
    arguments: exactly(1),
    flags: logFlags,
    run: async (context) => (await import('../tasks/task-logs.ts')).showLogs(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List services',
    arguments: none,
    flags: listFlags,
    run: async (context) => (await import('./service-list.ts')).listServices(context),
  },
  {
    type: 'command',
    name: 'ps',
    usage: '[OPTIONS] SERVICE [SERVICE...]',
    short: 'List the tasks of one or more services',
    arguments: atLeast(1),
    flags: taskFlags,
    run: async (context) => (await import('./service-list.ts')).listServiceTasks(context),
  },
  {
    type: 'command',
    name: 'rebalance',
    usage: 'SERVICE [SERVICE...]',
    short: 'Spread the tasks of one or more services evenly across the nodes',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./service.ts')).rebalanceServices(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: 'SERVICE [SERVICE...]',
    short: 'Remove one or more services',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./service.ts')).removeServices(context),
  },
  {
    type: 'command',
    name: 'rollback',
    usage: '[OPTIONS] SERVICE',
    short: "Revert changes to a service's configuration",
    arguments: exactly(1),
    flags: [detachFlag, quietProgressFlag, waitTimeoutFlag],
    run: async (context) => (await import('./service.ts')).rollbackService(context),
  },
  {
    type: 'command',
    name: 'run',
    usage: '[OPTIONS] SERVICE [COMMAND] [ARG...]',
    short: 'Run a one-off command with the settings of a service',
    arguments: atLeast(1),
    flags: runFlags,
    isInterspersed: false,
    run: async (context) => (await import('./service-run.ts')).runService(context),
  },
  {
    type: 'command',
    name: 'scale',
    usage: 'SERVICE=REPLICAS [SERVICE=REPLICAS...]',
    short: 'Scale one or multiple replicated services',
    arguments: atLeast(1),
    flags: [detachFlag, waitTimeoutFlag],
    checkArguments: checkScaleArguments,
    run: async (context) => (await import('./service.ts')).scaleServices(context),
  },
  {
    type: 'command',
    name: 'update',
    usage: '[OPTIONS] SERVICE',
    short: 'Update a service',
    arguments: exactly(1),
    flags: updateCommandFlags,
    run: async (context) => (await import('./service.ts')).updateService(context),
  },
]

export const serviceCommands: readonly CliCommand[] = commands.map((command) => {
  // A command that also takes tasks resolves the name itself.
  if (command.usage.includes('TASK')) return withNameHints(command)
  return command.usage.includes('SERVICE') ? withShortNames(command) : command
})

function checkScaleArguments(args: readonly string[], resolved: ResolvedCommand): void {
  const wrong = args.find((arg) => !/^[^=]+=[\s\S]+$/.test(arg))
  if (wrong === undefined) return
  throw exitError(
    `invalid scale specifier '${wrong}'.\nSee '${resolved.path} --help'.\n\nUsage:  ${usageLine(resolved)}\n\n${resolved.command.short}`,
    1,
  )
}
