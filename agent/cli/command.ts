// Defines the entries of the command tables, and helpers for commands. An entry declares a
// command's flags and arguments. The command's code is loaded only when the command runs, so the
// tables are cheap to load.

import { CodedError } from '../../core/base/error.ts'
import type { ApiClient } from './api.ts'
import type { CliIo } from './cli-io.ts'
import type { Flag, FlagValues } from './flags/flags.ts'

/** The arguments, flags and resources that a running command receives. */
export interface CommandContext {
  readonly io: CliIo
  readonly api: ApiClient
  /** The value of --host. Without it, the address of `api` comes from the environment. */
  readonly hostFlag?: string | undefined
  /** The full name of the command, such as "agent service ls". */
  readonly path: string
  readonly args: readonly string[]
  readonly flags: FlagValues
}

/** The number of arguments that a command accepts. If `max` is absent, there is no upper limit. */
export interface ArgumentRule {
  readonly min: number
  readonly max?: number
  /** A line that follows the error about a wrong number of arguments. */
  readonly advice?: string
}

export interface CliCommand {
  readonly type: 'command'
  readonly name: string
  /** In a group, an alias may consist of two words. */
  readonly aliases?: readonly string[]
  /** The full names that the help lists as aliases of the command. */
  readonly aliasPaths?: readonly string[]
  /** The text that follows the command's name in the usage line. */
  readonly usage: string
  readonly short: string
  readonly arguments: ArgumentRule
  readonly flags: readonly Flag[]
  /**
   * Whether flags are allowed after arguments. If false, flag parsing stops at the first argument,
   * because the remaining words are a command to run in a container.
   */
  readonly isInterspersed?: boolean
  readonly isHidden?: boolean
  /** If true, running the command without flags prints its help. */
  readonly isHelpWithoutFlags?: boolean
  /**
   * Whether the command starts the daemon when necessary. Such a command waits until the daemon is
   * running before it checks that the daemon's API version supports the given flags.
   */
  readonly isAgentStarter?: boolean
  /** Throws if the arguments are invalid. The number of arguments is checked elsewhere. */
  readonly checkArguments?: (args: readonly string[], command: ResolvedCommand) => void
  /**
   * Runs the command and resolves with its exit code, where undefined means 0. Throws CodedError on
   * failure.
   */
  readonly run: (context: CommandContext) => Promise<number | undefined>
}

export interface CommandGroup {
  readonly type: 'group'
  readonly name: string
  readonly short: string
  readonly loadCommands: () => Promise<readonly CliCommand[]>
  /** Returns the command that runs if the line names none of the group's commands. */
  readonly loadDefault?: () => Promise<CliCommand>
}

export type AnyCommand = CliCommand | CommandGroup

/** A command together with its full name. */
export interface ResolvedCommand {
  readonly command: AnyCommand
  readonly path: string
}

/** Shorthands for the argument rules in the command tables. */
export const none: ArgumentRule = { min: 0, max: 0 }
export const exactly = (count: number): ArgumentRule => ({ min: count, max: count })
export const atLeast = (min: number): ArgumentRule => ({ min })
export const between = (min: number, max: number): ArgumentRule => ({ min, max })

/** Returns the usage line of a command. */
export function usageLine({ command, path }: ResolvedCommand): string {
  return command.type === 'group' ? path : `${path} ${command.usage}`.trim()
}

/** Returns an error that makes the command exit with the given code. */
export function exitError(message: string, exitCode: number, facts: HintFacts = {}): CodedError {
  return new CodedError('invalid-argument', message, { detail: { exitCode, ...facts } })
}

/** The facts about an error from which error-hints.ts chooses a hint. */
interface HintFacts {
  readonly isUnknownName?: boolean
  readonly needsManager?: boolean
}

/**
 * Throws one error that has each message on its own line. Does nothing if there are no messages.
 */
export function throwAll(messages: readonly string[]): void {
  if (messages.length > 0) throw new CodedError('bad-request', messages.join('\n'))
}

/**
 * Calls `work` for each name, even after a failure. All failures are thrown at the end as one
 * error.
 */
export async function forEachName(
  names: readonly string[],
  work: (name: string) => Promise<void>,
): Promise<void> {
  const errors: string[] = []
  for (const name of names) {
    try {
      await work(name)
    } catch (error) {
      errors.push(messageOf(error))
    }
  }
  throwAll(errors)
}

/** Runs `work`, and prefixes the message of any error with `what`. */
export async function attempt<T>(what: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work()
  } catch (error) {
    throw exitError(`${what}: ${messageOf(error)}`, 1)
  }
}

/** Returns undefined if the work fails with a CodedError. Any other error indicates a bug and is rethrown. */
export function unlessFailing<T>(work: Promise<T>): Promise<T | undefined> {
  return work.catch((error: unknown) => {
    if (error instanceof CodedError) return undefined
    throw error
  })
}

/** Returns the message of a CodedError. Any other error indicates a bug and is rethrown. */
export function messageOf(error: unknown): string {
  if (error instanceof CodedError) return error.message
  throw error
}

/** Reports whether an argument asks a command without subcommands for a list, as in `login ls`. */
export function isListVerb(word: string | undefined): boolean {
  return word === 'ls' || word === 'list'
}
