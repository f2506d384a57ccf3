// Formats the output of --help in Docker's style: a usage line, lists of commands, and options in
// two columns that are wrapped to the width of the terminal.

import type { AnyCommand, CommandGroup, ResolvedCommand } from './command.ts'
import { usageLine } from './command.ts'
import { type Flag, shownKind } from './flags/flags.ts'
import { compareText } from './output/natural-order.ts'

/** Returns the help of a command or a group, including the final newline. */
export async function formatHelp(
  resolved: ResolvedCommand,
  columns: number,
  examples: readonly string[] = [],
): Promise<string> {
  const { command } = resolved
  const parts = [
    command.type === 'group'
      ? `Usage:  ${resolved.path} COMMAND`
      : `Usage:  ${usageLine(resolved)}`,
    command.short,
  ]
  if (command.type === 'group') {
    parts.push(`Commands:\n${formatCommands(await command.loadCommands())}`)
    parts.push(`Run '${resolved.path} COMMAND --help' for more information on a command.`)
  } else {
    const aliases = command.aliasPaths ?? aliasesOf(resolved.path, command.aliases)
    if (aliases.length > 0) parts.push(`Aliases:\n  ${aliases.join(', ')}`)
    if (command.flags.length > 0) {
      parts.push(`Options:\n${formatFlags(command.flags, columns - 1)}`)
    }
    if (examples.length > 0) {
      parts.push(`Examples:\n${examples.map((line) => `  ${line}`).join('\n')}`)
    }
  }
  return `${parts.join('\n\n')}\n`
}

/** Returns the top-level help. */
export function formatRootHelp(
  root: {
    readonly name: string
    readonly short: string
    readonly commands: readonly AnyCommand[]
    readonly flags: readonly Flag[]
  },
  columns: number,
): string {
  const shown = root.commands.filter((one) => one.type === 'group' || one.isHidden !== true)
  const groups = shown.filter((one): one is CommandGroup => one.type === 'group')
  const parts = [
    `Usage:  ${root.name} [OPTIONS] COMMAND`,
    root.short,
    `Management Commands:\n${formatCommands(groups)}`,
    `Commands:\n${formatCommands(shown.filter((one) => one.type === 'command'))}`,
    `Global Options:\n${formatFlags(root.flags, columns - 1)}`,
    `Run '${root.name} COMMAND --help' for more information on a command.`,
  ]
  return `${parts.join('\n\n')}\n`
}

function aliasesOf(path: string, aliases: readonly string[] = []): readonly string[] {
  const parent = path.slice(0, path.lastIndexOf(' '))
  return aliases.length === 0 ? [] : [path, ...aliases.map((alias) => `${parent} ${alias}`)]
}

/** The minimum width of the column of command names, which matches Docker's. */
const nameWidthMin = 11

/** Lists commands in alphabetical order, each on one line with its description. */
function formatCommands(commands: readonly AnyCommand[]): string {
  const shown = commands.filter((command) => command.type === 'group' || command.isHidden !== true)
  const width = Math.max(nameWidthMin, ...shown.map(({ name }) => name.length))
  return shown
    .toSorted((one, other) => compareText(one.name, other.name))
    .map((command) => `  ${command.name.padEnd(width)} ${command.short}`)
    .join('\n')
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
const roomMin = 24

function wrapText(text: string, page: { indent: number; columns: number }): string {
  let { indent } = page
  let first = ''
  if (page.columns - indent < roomMin) {
    indent = 16
    first = `\n${' '.repeat(indent)}`
  }
  const room = page.columns - indent - slop
  const margin = `\n${' '.repeat(indent)}`
  if (room + slop < roomMin) return text.replaceAll('\n', first)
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
