// Output and prompts that all commands share: lines, warnings and confirmations.

import type { CliIo, CliOutput } from './cli-io.ts'
import { paint } from './output/colour.ts'
import { type Styled, styled, writersOf } from './output/terminal-text.ts'
import { formatDecimalBytes } from './output/units.ts'
import { wrapLine } from './output/wrap.ts'

/** Writes text that may have several lines, and ends the last line. */
export function writeLine(output: CliOutput, text = ''): void {
  output.write(`${text}\n`)
}

/** Writes each item on exactly one line, even if it quotes text with line breaks. */
export function writeLines(output: CliOutput, lines: readonly (string | Styled)[]): void {
  for (const line of lines) output.write(styled`${line}\n`)
}

/** Works like `writeLines`, but breaks long lines between words on a terminal. */
export function writeProse(output: CliOutput, lines: readonly string[]): void {
  writeLines(
    output,
    lines.flatMap((line) => wrapLine(line, output.columns ?? Infinity)),
  )
}

/** Writes a warning to standard error, on one line unless a terminal is too narrow for it. */
export function writeWarning(io: CliIo, text: string): void {
  io.onWarning?.(text)
  const label = 'WARNING:'
  const [first = '', ...rest] = wrapLine(`${label} ${text}`, io.stderr.columns ?? Infinity)
  const painted = paint(io, io.stderr, { text: label, colour: 'yellow' })
  writeLines(io.stderr, [styled`${painted}${first.slice(label.length)}`, ...rest])
}

/** Returns an `io` that discards standard error, for reading files whose warnings do not matter. */
export function withoutMessages(io: CliIo): CliIo {
  return { ...io, stderr: { ...io.stderr, ...writersOf(() => undefined) } }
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
  if (names.length > 0) writeLines(stdout, [`Deleted ${what}:`, ...names, ''])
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

/** Writes the daemon's remarks on a change. As in Docker, they have no prefix, so a terminal colours them. */
export function writeRemarks(io: CliIo, texts: readonly string[]): void {
  const lines = texts.flatMap((text) => wrapLine(text, io.stderr.columns ?? Infinity))
  writeLines(
    io.stderr,
    lines.map((text) => paint(io, io.stderr, { text, colour: 'yellow' })),
  )
}
