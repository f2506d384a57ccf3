// What a command is: a row of a table, with its flags and how many arguments it takes. The code behind
// it is loaded when it runs, so that a table of all commands costs nothing.

import { CodedError } from '../../core/base/error.ts'
import type { ApiClient } from './api.ts'
import type { CliIo } from './cli-io.ts'
import type { Flag, FlagValues } from './flags/flags.ts'

/** What a running command is given. */
export interface CommandContext {
  readonly io: CliIo
  readonly api: ApiClient
  /** Words that name the command, e.g. "agent service ls". */
  readonly path: string
  readonly args: readonly string[]
  readonly flags: FlagValues
}

/** How many arguments a command takes; `max` absent: any number. */
export interface ArgumentRule {
  readonly min: number
  readonly max?: number
}

export interface CliCommand {
  readonly type: 'command'
  readonly name: string
  readonly aliases?: readonly string[]
  /** Other full names that help shows as aliases. */
  readonly aliasPaths?: readonly string[]
  /** What follows the name in the usage line. */
  readonly usage: string
  readonly short: string
  readonly arguments: ArgumentRule
  readonly flags: readonly Flag[]
  /** false: the first argument ends the flags, as a command line of its own follows. */
  readonly isInterspersed?: boolean
  readonly isHidden?: boolean
  /** Without any flag there is nothing to do, and help is shown. */
  readonly isHelpWithoutFlags?: boolean
  /** It starts the daemon if none runs, and asks for its API version only then. */
  readonly isAgentStarter?: boolean
  /** Says what is wrong with the arguments, for rules that a count does not tell. */
  readonly checkArguments?: (args: readonly string[], command: ResolvedCommand) => void
  /** Resolves with an exit code, or nothing for 0. Throws CodedError. */
  readonly run: (context: CommandContext) => Promise<number | undefined>
}

export interface CommandGroup {
  readonly type: 'group'
  readonly name: string
  readonly short: string
  readonly loadCommands: () => Promise<readonly CliCommand[]>
}

export type AnyCommand = CliCommand | CommandGroup

/** A command and the words that lead to it. */
export interface ResolvedCommand {
  readonly command: AnyCommand
  readonly path: string
}

/** No arguments, exactly n, at least n, between two numbers. */
export const none: ArgumentRule = { min: 0, max: 0 }
export const exactly = (count: number): ArgumentRule => ({ min: count, max: count })
export const atLeast = (min: number): ArgumentRule => ({ min })
export const between = (min: number, max: number): ArgumentRule => ({ min, max })

/** The line that shows how a command is called. */
export function usageLine({ command, path }: ResolvedCommand): string {
  return command.type === 'group' ? path : `${path} ${command.usage}`.trim()
}

/** An error that ends the command with an exit code of its own. */
export function exitError(message: string, exitCode: number): CodedError {
  return new CodedError('invalid-argument', message, { detail: { exitCode } })
}

/** Errors of several objects, one a line, as one error. Nothing happens when there are none. */
export function throwAll(messages: readonly string[]): void {
  if (messages.length > 0) throw new CodedError('bad-request', messages.join('\n'))
}

/** Does the same for each name. What goes wrong is thrown at the end, as one error. */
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

/** Does something; an error says first what was tried. */
export async function attempt<T>(what: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work()
  } catch (error) {
    throw exitError(`${what}: ${messageOf(error)}`, 1)
  }
}

/** The text of what was thrown; a bug is thrown on. */
export function messageOf(error: unknown): string {
  if (error instanceof CodedError) return error.message
  throw error
}
