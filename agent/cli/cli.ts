// Runs a command line. This file finds the command, parses its flags, runs it, and converts errors
// into messages and exit codes.
//
//   agent [global flags] group verb [flags] args     exit 125: a flag is invalid
//                                                    exit 1: any other failure
//
// The commands that call the API are listed in commands.ts. The commands that act on the local
// machine, such as `init` and `daemon`, are listed in agent/local/local-commands.ts. The main
// program adds them to the other commands.

import { CodedError } from '../../core/base/error.ts'
import { ApiClient } from './api.ts'
import type { CliIo } from './cli-io.ts'
import {
  type AnyCommand,
  type CliCommand,
  type CommandGroup,
  exitError,
  type ResolvedCommand,
  usageLine,
} from './command.ts'
import { commandGroups, loadApiCommands } from './commands.ts'
import { chooseHost, hostAdvice, hostDefault } from './daemon-host.ts'
import { checkFlagVersions } from './flag-versions.ts'
import { type Flag, flagValues, parseFlags } from './flags/flags.ts'
import { writeLine, writeWarning } from './messages.ts'
import { formatHumanDuration } from './output/units.ts'
import { wrapLine } from './output/wrap.ts'

/** The commands that act on the local machine instead of only calling the API. */
export type LocalCommands = readonly AnyCommand[]

/** The names of the local commands that the client lacks, because they need an agent on its machine. */
export const nodeCommandNames: readonly string[] = [
  ...['daemon', 'init', 'join', 'restore', 'service-unit'],
  ...['uninstall', 'restart', 'start', 'stop', 'doctor', 'dial-stdio'],
]

/** The program name shown in help texts and errors. */
const programName = 'agent'
/** The width of help texts when the output is not a terminal. */
const columnsDefault = 80

/**
 * The global flags, which are accepted before the command name. They are also accepted after the
 * command name, unless the command has its own flag with the same name.
 */
export const globalFlags: readonly Flag[] = [
  {
    name: 'host',
    short: 'H',
    kind: 'string',
    help: 'Socket of the agent to connect to',
    default: hostDefault,
  },
]
export const versionFlag: Flag = {
  name: 'version',
  short: 'v',
  kind: 'bool',
  help: 'Print version information and quit',
}

/**
 * Runs a command line and resolves with the exit code. `argv` does not include the program name.
 * Errors are written to stderr, so this function throws only because of a bug.
 */
export function runCli(
  argv: readonly string[],
  io: CliIo,
  loadLocal: () => Promise<LocalCommands> = async () => [],
): Promise<number> {
  const loadCommands = async () => [...(await loadApiCommands()), ...(await loadLocal())]
  const connect = (flag: string | undefined) => new ApiClient(...chooseHost(flag, io.env, io))
  return invoke({ argv, io, loadCommands, connect })
}

/**
 * Works like `runCli`, but offers only the commands that call the API. It uses `connect` to reach
 * the agent.
 */
export function runCliAt(
  connect: () => ApiClient,
  line: Pick<Invocation, 'argv' | 'io'>,
): Promise<number> {
  return invoke({ ...line, loadCommands: loadApiCommands, connect })
}

async function invoke(invocation: Invocation): Promise<number> {
  try {
    return await dispatch(invocation)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (error.message !== '') {
      const { stderr } = invocation.io
      const wrap = (line: string): readonly string[] => wrapLine(line, stderr.columns ?? Infinity)
      writeLine(stderr, error.message.split('\n').flatMap(wrap).join('\n'))
    }
    const exitCode = error.detail['exitCode']
    return typeof exitCode === 'number' ? exitCode : 1
  }
}

interface Invocation {
  readonly argv: readonly string[]
  readonly io: CliIo
  readonly loadCommands: () => Promise<readonly AnyCommand[]>
  /** Receives the value of --host. */
  readonly connect: (flag: string | undefined) => ApiClient
}

type Values = ReadonlyMap<string, readonly string[]>

async function dispatch(invocation: Invocation): Promise<number> {
  const { io, loadCommands } = invocation
  const flags = [...globalFlags, versionFlag]
  const start = await parseOrExplain(invocation.argv, {
    flags,
    isInterspersed: false,
    usage: `${programName} [OPTIONS] COMMAND [ARG...]`,
    path: programName,
  })
  if (start.values.has('version')) return runVersionFlag(invocation)
  const [word, ...rest] = start.rest
  if (word === undefined) return showHelpTopic(invocation, [])
  if (word === '__complete') return completeLine(invocation, rest)
  if (io.isClient === true && nodeCommandNames.includes(word)) {
    const problem = `"agent ${word}" acts on the machine that runs it, but this is the Skep client, which cannot be a node`
    throw exitError(`${problem}. Run the command on a Linux machine. ${hostAdvice}`, 1)
  }
  if (start.isHelp) return showHelpTopic(invocation, start.rest)
  if (word === 'help') return showHelpTopic(invocation, rest)
  const found = findCommand(commandGroups, word) ?? findCommand(await loadCommands(), word)
  if (found === undefined) {
    throw await unknownCommand({ path: programName, commands: await loadCommands() }, word)
  }
  const resolved = { command: found, path: `${programName} ${found.name}` }
  const runWithoutVerb = (command: CliCommand): Promise<number> =>
    runCommand(invocation, { resolved: { ...resolved, command }, words: rest, given: start.values })
  if (found.type === 'command') return runWithoutVerb(found)
  if (found.loadDefault !== undefined && !(await namesVerb(found, rest))) {
    return runWithoutVerb(await found.loadDefault())
  }
  const usage = usageLine(resolved)
  const inner = await parseOrExplain(rest, {
    flags: globalFlags,
    isInterspersed: false,
    usage,
    path: resolved.path,
  })
  const [verb, ...words] = inner.rest
  if (verb === undefined || inner.isHelp) {
    const { formatHelp } = await import('./help.ts')
    const output = inner.isHelp ? io.stdout : io.stderr
    output.write(await formatHelp(resolved, columnsOf(io)))
    return 0
  }
  const verbs = await found.loadCommands()
  const phrased = words.length > 1 ? findCommand(verbs, `${verb} ${words[0]}`) : undefined
  const command = phrased ?? findCommand(verbs, verb)
  if (command === undefined || command.type === 'group') {
    throw await unknownCommand({ path: resolved.path, commands: verbs }, verb)
  }
  return runCommand(invocation, {
    resolved: { command, path: `${resolved.path} ${command.name}` },
    words: words.slice(phrased === undefined ? 0 : 1),
    given: new Map([...start.values, ...inner.values]),
  })
}

/** Reports whether the words ask for the group's help or for one of its commands. */
async function namesVerb(group: CommandGroup, words: readonly string[]): Promise<boolean> {
  try {
    const { rest, isHelp } = parseFlags(words, { flags: globalFlags, isInterspersed: false })
    return isHelp || findCommand(await group.loadCommands(), rest[0] ?? '') !== undefined
  } catch (error) {
    if (error instanceof CodedError) return false
    throw error
  }
}

/**
 * Handles `agent __complete`, which the shell runs when the user presses Tab. See completion.ts.
 */
async function completeLine(
  { io, loadCommands }: Invocation,
  words: readonly string[],
): Promise<number> {
  const { completeWords } = await import('./completion.ts')
  await completeWords(io, { words: words.slice(1), commands: await loadCommands(), globalFlags })
  return 0
}

function findCommand(commands: readonly AnyCommand[], word: string): AnyCommand | undefined {
  return commands.find(
    (command) =>
      command.name === word ||
      (command.type === 'command' && (command.aliases ?? []).includes(word)),
  )
}

interface CommandInvocation {
  readonly resolved: { readonly command: CliCommand; readonly path: string }
  readonly words: readonly string[]
  /** The global flags that preceded the command. */
  readonly given: Values
}

async function runCommand(
  invocation: Invocation,
  { resolved, words, given }: CommandInvocation,
): Promise<number> {
  const { command } = resolved
  const own = new Set(command.flags.map((flag) => flag.name))
  const flags = [...command.flags, ...globalFlags.filter((flag) => !own.has(flag.name))]
  const parsed = await parseOrExplain(words, {
    flags,
    isInterspersed: command.isInterspersed !== false,
    usage: usageLine(resolved),
    path: resolved.path,
  })
  const isBare = command.isHelpWithoutFlags === true && parsed.values.size === 0
  if (parsed.isHelp) return showHelp(invocation.io, resolved)
  checkCount(resolved, parsed.rest)
  command.checkArguments?.(parsed.rest, resolved)
  if (isBare) return showHelp(invocation.io, resolved)
  const host =
    (own.has('host') ? undefined : parsed.values.get('host')?.at(-1)) ?? given.get('host')?.at(-1)
  const api = invocation.connect(host)
  try {
    const values = flagValues(flags, parsed.values)
    if (command.isAgentStarter !== true) await checkFlagVersions(api, values)
    const context = {
      io: invocation.io,
      api,
      hostFlag: host,
      path: resolved.path,
      args: parsed.rest,
      flags: values,
    }
    return (await command.run(context)) ?? 0
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    const { explainError } = await import('./error-hints.ts')
    const message = await explainError({ api, path: resolved.path }, error)
    throw new CodedError(error.code, message, { cause: error, detail: error.detail })
  } finally {
    api.close()
    if (api.staleMs !== undefined) {
      const ago = formatHumanDuration(api.staleMs).toLowerCase()
      writeWarning(
        invocation.io,
        `The cluster has no reachable leader, so this output shows the state of ${ago} ago or earlier.`,
      )
    }
  }
}

/** Parses flags, and appends the command's usage to any error. */
async function parseOrExplain(
  words: readonly string[],
  how: {
    readonly flags: readonly Flag[]
    readonly isInterspersed: boolean
    readonly usage: string
    readonly path: string
  },
) {
  try {
    return parseFlags(words, how)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    const hint = (await import('./compose-hints.ts')).composeHint(how.path, error.message)
    const text = hint === undefined ? error.message : `${error.message.split('\n')[0]}\n\n${hint}`
    throw exitError(
      `${text}\n\nUsage:  ${how.usage}\n\nRun '${how.path} --help' for more information`,
      125,
    )
  }
}

function checkCount(resolved: CommandInvocation['resolved'], args: readonly string[]): void {
  const { min, max, advice } = resolved.command.arguments
  if (args.length >= min && (max === undefined || args.length <= max)) return
  const plural = (count: number): string => `${count} argument${count === 1 ? '' : 's'}`
  let rule: string
  let seeHelp = 'Run'
  if (max === 0) rule = 'accepts no arguments'
  else if (max === undefined) {
    rule = `requires at least ${plural(min)}`
    seeHelp = 'See'
  } else if (max === min) rule = `requires ${plural(min)}`
  else if (min === 0) rule = `requires at most ${plural(max)}`
  else rule = `requires at least ${min} and at most ${plural(max)}`
  if (advice !== undefined) rule += `\n${advice}`
  throw exitError(
    `${programName}: '${resolved.path}' ${rule}\n\nUsage:  ${usageLine(resolved)}\n\n${seeHelp} '${resolved.path} --help' for more information`,
    1,
  )
}

async function unknownCommand(
  group: { readonly path: string; readonly commands: readonly AnyCommand[] },
  word: string,
): Promise<CodedError> {
  return (await import('./unknown-command.ts')).unknownCommand(group, word)
}

function columnsOf(io: CliIo): number {
  return io.stdout.columns ?? columnsDefault
}

async function showHelp(io: CliIo, resolved: ResolvedCommand): Promise<number> {
  const { formatHelp } = await import('./help.ts')
  io.stdout.write(await formatHelp(resolved, columnsOf(io)))
  return 0
}

async function showRootHelp({ io, loadCommands }: Invocation): Promise<number> {
  const { formatRootHelp } = await import('./help.ts')
  const root = {
    name: programName,
    commands: await loadCommands(),
    flags: [...globalFlags, versionFlag],
  }
  io.stdout.write(formatRootHelp(root, columnsOf(io)))
  return 0
}

async function showHelpTopic(invocation: Invocation, words: readonly string[]): Promise<number> {
  if (words.length === 0) {
    const { formatFirstHelp } = await import('./help.ts')
    invocation.io.stdout.write(formatFirstHelp(programName, columnsOf(invocation.io)))
    return 0
  }
  if (words.length === 1 && words[0] === '--all') return showRootHelp(invocation)
  const [first = '', second] = words
  const found = findCommand(await invocation.loadCommands(), first)
  const path = `${programName} ${first}`
  if (found !== undefined && second === undefined) {
    return showHelp(invocation.io, { command: found, path })
  }
  const inner =
    found?.type === 'group' ? findCommand(await found.loadCommands(), second ?? '') : undefined
  if (inner === undefined || words.length > 2) {
    throw exitError(`unknown help topic: ${words.join(' ')}`, 1)
  }
  return showHelp(invocation.io, { command: inner, path: `${path} ${inner.name}` })
}

async function runVersionFlag({ io }: Invocation): Promise<number> {
  const { formatVersionLine } = await import('./system/version.ts')
  writeLine(io.stdout, formatVersionLine())
  return 0
}
