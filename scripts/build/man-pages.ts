// Generates the man pages from the same tables as --help: agent(1), and one page for each command,
// such as agent-service-create(1).

import { type CliCommand, type ResolvedCommand, usageLine } from '../../agent/cli/command.ts'
import { loadApiCommands } from '../../agent/cli/commands.ts'
import { descriptionOf } from '../../agent/cli/descriptions.ts'
import { examplesOf } from '../../agent/cli/examples.ts'
import type { Flag } from '../../agent/cli/flags/flags.ts'
import { shownKind } from '../../agent/cli/flags/flags.ts'
import { flagText, programDescription } from '../../agent/cli/help.ts'
import { localCommands } from '../../agent/local/local-commands.ts'

const program = 'agent'

/** Returns the text of every man page, keyed by a name such as "agent-node-ls". */
export async function manualPages(version: string): Promise<ReadonlyMap<string, string>> {
  const commands = (await allCommands()).filter(({ command }) => command.isHidden !== true)
  const pages = commands.map((each) => [pageName(each.path), pageOf(each, version)] as const)
  return new Map([[program, rootPage(commands, version)], ...pages])
}

/** Returns every command with its full name, including the commands in groups. */
export async function allCommands(): Promise<readonly { command: CliCommand; path: string }[]> {
  const found = []
  for (const top of [...(await loadApiCommands()), ...localCommands]) {
    const path = `${program} ${top.name}`
    if (top.type === 'command') found.push({ command: top, path })
    else {
      for (const command of await top.loadCommands()) {
        found.push({ command, path: `${path} ${command.name}` })
      }
    }
  }
  return found
}

function rootPage(commands: readonly ResolvedCommand[], version: string): string {
  const rows = commands.map(({ path, command }) => [
    '.TP',
    `.BR ${pageName(path).replaceAll('-', '\\-')} (1)`,
    escapeText(command.short),
  ])
  return [
    ...title(program, version),
    ...['.SH NAME', `${program} \\- container orchestrator for small clusters`],
    ...['.SH SYNOPSIS', `.B ${program}`, '[OPTIONS] COMMAND'],
    ...['.SH DESCRIPTION', escapeText(programDescription)],
    ...['.SH COMMANDS', ...rows.flat(), ''],
  ].join('\n')
}

function pageOf(resolved: ResolvedCommand, version: string): string {
  const { command, path } = resolved
  const name = pageName(path)
  const flags = command.type === 'group' ? [] : command.flags
  const options = flags.toSorted((one, other) => (one.name < other.name ? -1 : 1)).flatMap(option)
  const description = descriptionOf(path)
  const examples = examplesOf(path).map(escapeText)
  return [
    ...title(name, version),
    ...['.SH NAME', `${name.replaceAll('-', '\\-')} \\- ${escapeText(command.short)}`],
    ...['.SH SYNOPSIS', escapeText(usageLine(resolved))],
    ...(description === '' ? [] : ['.SH DESCRIPTION', escapeText(description)]),
    ...(options.length === 0 ? [] : ['.SH OPTIONS', ...options]),
    ...(examples.length === 0 ? [] : ['.SH EXAMPLES', '.nf', ...examples, '.fi']),
    ...['.SH SEE ALSO', `.BR ${program} (1)`, ''],
  ].join('\n')
}

function option(flag: Flag): readonly string[] {
  const short = flag.short === undefined ? '' : `-${flag.short}, `
  const head = `${short}--${flag.name} ${shownKind(flag.kind)}`.trim()
  return ['.TP', `.B ${escapeText(head)}`, escapeText(flagText(flag))]
}

function title(name: string, version: string): readonly string[] {
  return [`.TH ${name.toUpperCase().replaceAll('-', '\\-')} 1 "" "Skep ${version}"`]
}

function pageName(path: string): string {
  return path.replaceAll(' ', '-')
}

/**
 * Escapes text for roff. A line must not start like a roff request, and dashes must become minus
 * signs so that copied flags work.
 */
function escapeText(text: string): string {
  const escaped = text.replaceAll('\\', '\\e').replaceAll('-', '\\-')
  return /^[.']/.test(escaped) ? `\\&${escaped}` : escaped
}
