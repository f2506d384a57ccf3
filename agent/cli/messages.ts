// Output and prompts that all commands share: lines, warnings and confirmations.

import type { CliIo, CliOutput } from './cli-io.ts'
import { paint } from './output/colour.ts'
import { formatDecimalBytes } from './output/units.ts'

export function writeLine(output: CliOutput, text = ''): void {
  output.write(`${text}\n`)
}

/** Writes a warning to standard error. */
export function writeWarning(io: CliIo, text: string): void {
  io.onWarning?.(text)
  writeLine(io.stderr, `${paint(io, io.stderr, { text: 'WARNING:', colour: 'yellow' })} ${text}`)
}

/** Returns an `io` that discards standard error, for reading files whose warnings do not matter. */
export function withoutMessages(io: CliIo): CliIo {
  return { ...io, stderr: { ...io.stderr, write: () => undefined } }
}

/** Prints a warning and asks the user to confirm. The end of input counts as "no". */
export async function confirm({ stdin, stdout }: CliIo, warning: string): Promise<boolean> {
  stdout.write(`${warning}\nAre you sure you want to continue? [y/N] `)
  return (await stdin.readLine()).trim().toLowerCase() === 'y'
}

/**
 * Prompts for a secret. Echo is turned off before the prompt appears, because the user may paste
 * the secret immediately.
 */
export async function promptForSecret({ stdin, stdout }: CliIo, question: string): Promise<string> {
  const typed = stdin.readSecretLine()
  stdout.write(question)
  const secret = await typed
  writeLine(stdout)
  return secret
}

/**
 * Prints the objects that a prune command removed. `what` is the plural of their type, such as
 * "Volumes".
 */
export function writePruned(
  { stdout }: CliIo,
  pruned: {
    readonly what: string
    readonly names: readonly string[]
    readonly bytes?: number | undefined
  },
): void {
  const { what, names, bytes = 0 } = pruned
  if (names.length > 0) writeLine(stdout, `Deleted ${what}:\n${names.join('\n')}\n`)
  writeLine(stdout, `Total reclaimed space: ${formatDecimalBytes(bytes, 4)}`)
}

/** A response body that may contain warnings. */
export interface WarningsJson {
  readonly Warnings?: readonly string[]
}

/** Writes the daemon's warnings to standard error. */
export function writeWarnings(io: CliIo, answer: WarningsJson | undefined): void {
  for (const warning of answer?.Warnings ?? []) writeWarning(io, warning)
}
