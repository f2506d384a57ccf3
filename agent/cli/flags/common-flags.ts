// Defines the flags that several commands share, such as the flags for lists, inspection and logs.

import type { Flag } from './flags.ts'

export const listFormatHelp = `Format output using a custom template:
'table':            Print output in table format with column headers (default)
'table TEMPLATE':   Print output in table format using the given Go template
'json':             Print in JSON format
'TEMPLATE':         Print output using the given Go template.`

export const inspectFormatHelp = `Format output using a custom template:
'json':             Print in JSON format
'TEMPLATE':         Print output using the given Go template.`

export const filterFlag: Flag = {
  name: 'filter',
  short: 'f',
  kind: 'filter',
  help: 'Filter output based on conditions provided',
}
export const quietIdsFlag: Flag = {
  name: 'quiet',
  short: 'q',
  kind: 'bool',
  help: 'Only display IDs',
}
export const listFormatFlag: Flag = { name: 'format', kind: 'string', help: listFormatHelp }
export const listFlags: readonly Flag[] = [quietIdsFlag, listFormatFlag, filterFlag]
export const inspectFormatFlag: Flag = {
  name: 'format',
  short: 'f',
  kind: 'string',
  help: inspectFormatHelp,
}
export const prettyFlag: Flag = {
  name: 'pretty',
  kind: 'bool',
  help: 'Print the information in a human friendly format',
}
export const taskFlags: readonly Flag[] = [
  { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display task IDs' },
  { name: 'no-trunc', kind: 'bool', help: 'Do not truncate output' },
  { name: 'no-resolve', kind: 'bool', help: 'Do not map IDs to Names' },
  { name: 'format', kind: 'string', help: 'Pretty-print tasks using a Go template' },
  filterFlag,
]

export const logFlags: readonly Flag[] = [
  {
    name: 'access',
    kind: 'bool',
    help: 'Show the HTTP requests of a service that has the label skep.host.log',
  },
  { name: 'no-resolve', kind: 'bool', help: 'Do not map IDs to Names in output' },
  { name: 'no-trunc', kind: 'bool', help: 'Do not truncate output' },
  { name: 'raw', kind: 'bool', help: 'Do not neatly format logs', since: '1.30' },
  { name: 'no-task-ids', kind: 'bool', help: 'Do not include task IDs in output' },
  { name: 'follow', short: 'f', kind: 'bool', help: 'Follow log output' },
  {
    name: 'since',
    kind: 'string',
    help: 'Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)',
  },
  { name: 'timestamps', short: 't', kind: 'bool', help: 'Show timestamps' },
  { name: 'details', kind: 'bool', help: 'Show extra details provided to logs', since: '1.30' },
  {
    name: 'tail',
    short: 'n',
    kind: 'string',
    help: 'Number of lines to show from the end of the logs',
    default: 'all',
  },
]

/** The flags of `agent exec` and `agent container exec`. */
export const execFlags: readonly Flag[] = [
  { name: 'detach', short: 'd', kind: 'bool', help: 'Run the command in the background' },
  {
    name: 'detach-keys',
    kind: 'string',
    help: 'Override the key sequence for detaching from the command',
  },
  { name: 'env', short: 'e', kind: 'envList', help: 'Set environment variables' },
  { name: 'env-file', kind: 'list', help: 'Read in a file of environment variables' },
  { name: 'interactive', short: 'i', kind: 'bool', help: 'Keep STDIN open' },
  { name: 'privileged', kind: 'bool', help: 'Give extended privileges to the command' },
  { name: 'tty', short: 't', kind: 'bool', help: 'Allocate a pseudo-TTY' },
  {
    name: 'user',
    short: 'u',
    kind: 'string',
    help: 'Username or UID (format: "<name|uid>[:<group|gid>]")',
  },
  { name: 'workdir', short: 'w', kind: 'string', help: 'Working directory inside the container' },
]

/** The log flags that also apply to the agent's own log. */
export const nodeLogFlags = logFlags.filter(({ name }) =>
  ['follow', 'since', 'tail'].includes(name),
)

export const availabilityHelp = 'Availability of the node ("active", "pause", "drain")'

/** The units that are appended to the help text of a duration flag. */
export const durationUnits = '(ms|s|m|h|d|w|y)'

/** The --quiet flag of commands that wait and show progress. */
export const quietProgressFlag: Flag = {
  name: 'quiet',
  short: 'q',
  kind: 'bool',
  help: 'Suppress progress output',
}

/** The --timeout flag of commands that wait for services or tasks (../wait-limit.ts). */
export const waitTimeoutFlag: Flag = {
  name: 'timeout',
  kind: 'positiveDuration',
  help: 'Wait at most this long for the result, such as 90s or 10m, and then exit with status 1 (default: no limit)',
}

export const registryAuthFlag: Flag = {
  name: 'with-registry-auth',
  kind: 'bool',
  help: 'Send registry authentication details to Swarm agents',
}

/** Skips a confirmation, and does nothing else. A --force that does more must not accept --yes. */
export const confirmFlag: Flag = {
  name: 'force',
  alias: 'yes',
  shortAlias: 'y',
  kind: 'bool',
  help: 'Do not prompt for confirmation (also --yes or -y)',
}
