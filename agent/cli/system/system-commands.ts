// The command table of `agent events`, `agent info`, `agent inspect` and `agent version`.

import { atLeast, type CliCommand, none } from '../command.ts'
import { filterFlag, inspectFormatFlag, inspectFormatHelp } from '../flags/common-flags.ts'

/** Returns the `inspect` command of a group, which is `agent inspect` with a fixed --type. */
export function inspectCommand(
  type: string,
  { placeholder, plural }: { readonly placeholder: string; readonly plural: string },
): CliCommand {
  return {
    type: 'command',
    name: 'inspect',
    usage: `[OPTIONS] ${placeholder} [${placeholder}...]`,
    short: `Display detailed information on one or more ${plural}`,
    arguments: atLeast(1),
    flags: [inspectFormatFlag],
    run: async (context) => (await import('./inspect-any.ts')).inspectAny(context, type),
  }
}

export const systemCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'events',
    usage: '[OPTIONS]',
    short: 'Get real time events from the server',
    arguments: none,
    flags: [
      { name: 'since', kind: 'string', help: 'Show all events created since timestamp' },
      { name: 'until', kind: 'string', help: 'Stream events until this timestamp' },
      {
        name: 'tasks',
        kind: 'bool',
        help: 'Also show task events, such as starting, waiting, moving and stopping',
      },
      filterFlag,
      { name: 'format', kind: 'string', help: inspectFormatHelp },
    ],
    run: async (context) => (await import('./events.ts')).showEvents(context),
  },
  {
    type: 'command',
    name: 'info',
    usage: '[OPTIONS]',
    short: 'Display system-wide information',
    arguments: none,
    flags: [inspectFormatFlag],
    run: async (context) => (await import('./info.ts')).showInfo(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: '[OPTIONS] NAME|ID [NAME|ID...]',
    short: 'Display detailed information on objects of any kind',
    arguments: atLeast(1),
    flags: [
      inspectFormatFlag,
      { name: 'type', kind: 'string', help: 'Only inspect objects of the given type' },
    ],
    run: async (context) => (await import('./inspect-any.ts')).inspectAny(context),
  },
  {
    type: 'command',
    name: 'version',
    usage: '[OPTIONS]',
    short: 'Show the version information',
    arguments: none,
    flags: [inspectFormatFlag],
    run: async (context) => (await import('./version.ts')).showVersion(context),
  },
]
