// Formats the output of --help in Docker's style: a usage line, lists of commands, and options in
// two columns that are wrapped to the width of the terminal.

import type { AnyCommand, ResolvedCommand } from './command.ts'
import { usageLine } from './command.ts'
import { descriptionOf } from './descriptions.ts'
import { examplesOf } from './examples.ts'
import { firstCommands, groupTasksOf } from './first-steps.ts'
import { type Flag, shownKind } from './flags/flags.ts'
import { compareText } from './output/natural-order.ts'

export const programDescription =
  "Skep is a container orchestrator for small clusters. It accepts Docker Swarm's commands and Compose files."

const manualNote =
  "The manual is in docs/ in Skep's source tree and npm package. The Debian package installs it in /usr/share/doc/skep/docs, and also provides 'man agent'."

/** The top-level commands, grouped by purpose, in the order in which the help lists them. */
const tasks: Readonly<Record<string, readonly string[]>> = {
  'Set up a cluster': ['init', 'join', 'token', 'key', 'node', 'swarm', 'upgrade', 'leave'],
  'Deploy applications': [
    'stack',
    'service',
    'secret',
    'config',
    'network',
    'address',
    'volume',
    'host',
    'image',
    'login',
    'logout',
  ],
  'Monitor and troubleshoot': [
    'status',
    'ui',
    'top',
    'ps',
    'logs',
    'exec',
    'cp',
    'port-forward',
    'events',
    'audit',
    'inspect',
    'info',
    'doctor',
  ],
  'Back up, recover and secure': ['backup', 'restore', 'reconnect', 'recover', 'unlock', 'ca'],
  'Manage this machine': [
    'container',
    'daemon',
    'restart',
    'service-unit',
    'start',
    'stop',
    'uninstall',
  ],
}

/** Paragraphs are wrapped at this width even on a wider terminal, because long lines are hard to read. */
const proseWidthMax = 100

/** Returns the help of a command or a group, including the final newline. */
export async function formatHelp(resolved: ResolvedCommand, columns: number): Promise<string> {
  const { command } = resolved
  const description = descriptionOf(resolved.path)
  const examples = examplesOf(resolved.path)
  const parts = [
    command.type === 'group'
      ? `Usage:  ${resolved.path} COMMAND`
      : `Usage:  ${usageLine(resolved)}`,
    command.short,
  ]
  if (description !== '') parts.push(wrapParagraph(description, columns))
  if (command.type === 'group') {
    const commands = byName((await command.loadCommands()).filter(isShown))
    for (const { title, lines } of groupTasksOf(resolved.path))
      parts.push(`${title}:\n${indent(lines)}`)
    parts.push(`Commands:\n${formatCommands(commands)}`)
    parts.push(`Run '${resolved.path} COMMAND --help' for more information on a command.`)
  } else {
    const aliases = command.aliasPaths ?? aliasesOf(resolved.path, command.aliases)
    if (aliases.length > 0) parts.push(`Aliases:\n  ${aliases.join(', ')}`)
    if (command.flags.length > 0) {
      parts.push(`Options:\n${formatFlags(command.flags, columns - 1)}`)
    }
    if (examples.length > 0) parts.push(`Examples:\n${indent(examples)}`)
  }
  return `${parts.join('\n\n')}\n`
}

function indent(lines: readonly string[]): string {
  return lines.map((line) => `  ${line}`).join('\n')
}

/** Returns the first help screen, which fits a terminal of 80 columns and 40 lines. */
export function formatFirstHelp(name: string, columns: number): string {
  const rows = Object.values(firstCommands).flatMap((commands) => Object.keys(commands))
  const width = Math.max(...rows.map(({ length }) => length))
  const parts = [
    `Usage:  ${name} [OPTIONS] COMMAND`,
    wrapParagraph(programDescription, columns),
    ...Object.entries(firstCommands).map(([title, commands]) => {
      const lines = Object.entries(commands).map(([path, text]) => `${path.padEnd(width)}  ${text}`)
      return `${title}:\n${indent(lines)}`
    }),
    `Run '${name} COMMAND --help' for more information on a command.\nRun '${name} help --all' for all commands and the global options.\nThe tutorial is docs/getting-started.md, in /usr/share/doc/skep on Debian.`,
  ]
  return `${parts.join('\n\n')}\n`
}

/** Returns the help that lists all top-level commands. */
export function formatRootHelp(
  root: {
    readonly name: string
    readonly commands: readonly AnyCommand[]
    readonly flags: readonly Flag[]
  },
  columns: number,
): string {
  const width = nameWidth(root.commands.filter(isShown))
  const parts = [
    `Usage:  ${root.name} [OPTIONS] COMMAND`,
    wrapParagraph(programDescription, columns),
    ...commandsByTask(root.commands).map(
      ({ title, commands }) => `${title}:\n${formatCommands(commands, width)}`,
    ),
    `Global Options:\n${formatFlags(root.flags, columns - 1)}`,
    `Run '${root.name} COMMAND --help' for more information on a command.`,
    wrapParagraph(manualNote, columns),
  ]
  return `${parts.join('\n\n')}\n`
}

/**
 * Groups the visible top-level commands by purpose. Commands that are not listed in `tasks` form
 * the last group.
 */
export function commandsByTask(
  all: readonly AnyCommand[],
): readonly { readonly title: string; readonly commands: readonly AnyCommand[] }[] {
  const shown = all.filter(isShown)
  const groups = Object.entries(tasks).map(([title, names]) => ({
    title,
    commands: names.flatMap((name) => shown.filter((command) => command.name === name)),
  }))
  const others = shown.filter((one) => !groups.some(({ commands }) => commands.includes(one)))
  return [...groups, { title: 'Other commands', commands: byName(others) }].filter(
    ({ commands }) => commands.length > 0,
  )
}

function isShown(command: AnyCommand): boolean {
  return command.type === 'group' || command.isHidden !== true
}

function byName(commands: readonly AnyCommand[]): readonly AnyCommand[] {
  return commands.toSorted((one, other) => compareText(one.name, other.name))
}

function wrapParagraph(text: string, columns: number): string {
  return wrapText(text, {
    indent: 0,
    columns: Math.max(wrapWidthMin, Math.min(columns, proseWidthMax)),
  })
}

function aliasesOf(path: string, aliases: readonly string[] = []): readonly string[] {
  const parent = path.slice(0, path.lastIndexOf(' '))
  return aliases.length === 0 ? [] : [path, ...aliases.map((alias) => `${parent} ${alias}`)]
}

/** The minimum width of the column of command names, which matches Docker's. */
const nameWidthMin = 11

function nameWidth(commands: readonly AnyCommand[]): number {
  return Math.max(nameWidthMin, ...commands.map(({ name }) => name.length))
}

/** Lists commands, each on one line with its description. */
function formatCommands(commands: readonly AnyCommand[], width = nameWidth(commands)): string {
  return commands.map((command) => `  ${command.name.padEnd(width)} ${command.short}`).join('\n')
}

/** Lists the options of a command in alphabetical order, wrapped at `columns`. */
export function formatFlags(flags: readonly Flag[], columns: number): string {
  const rows = flags
    .toSorted((one, other) => compareText(one.name, other.name))
    .map((flag) => ({ head: flagHead(flag), text: flagText(flag) }))
  // Docker separates the two columns by three spaces.
  const indent = Math.max(...rows.map((row) => row.head.length)) + 3
  return rows
    .map((row) => row.head.padEnd(indent) + wrapText(row.text, { indent, columns }))
    .join('\n')
}

function flagHead(flag: Flag): string {
  const names =
    flag.short === undefined ? `      --${flag.name}` : `  -${flag.short}, --${flag.name}`
  const kind = shownKind(flag.kind)
  return kind === '' ? names : `${names} ${kind}`
}

/** Returns the help text of a flag, followed by its default value. */
export function flagText(flag: Flag): string {
  if (flag.default === undefined) return flag.help
  const shown = flag.kind === 'string' ? JSON.stringify(flag.default) : flag.default
  return `${flag.help} (default ${shown})`
}

/**
 * The last line may be this many characters longer than the others, so that a short word is not
 * left on its own line.
 */
const slop = 5
/** The narrowest column in which text is wrapped. */
const wrapWidthMin = 24

function wrapText(text: string, page: { indent: number; columns: number }): string {
  let { indent } = page
  let first = ''
  if (page.columns - indent < wrapWidthMin) {
    indent = 16
    first = `\n${' '.repeat(indent)}`
  }
  const room = page.columns - indent - slop
  const margin = `\n${' '.repeat(indent)}`
  if (room + slop < wrapWidthMin) return text.replaceAll('\n', first)
  const lines: string[] = []
  for (let rest = text; rest !== '' || lines.length === 0; ) {
    const [line, after] = splitLine(rest, room)
    lines.push(line.replaceAll('\n', margin))
    rest = after
  }
  return first + lines.join(margin)
}

function splitLine(text: string, room: number): readonly [string, string] {
  if (room + slop > text.length) return [text, '']
  const head = text.slice(0, room)
  const blank = Math.max(...[' ', '\t', '\n'].map((space) => head.lastIndexOf(space)))
  if (blank <= 0) return [text, '']
  const newline = head.lastIndexOf('\n')
  const at = newline > 0 && newline < blank ? newline : blank
  return [text.slice(0, at), text.slice(at + 1)]
}
