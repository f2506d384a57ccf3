// Defines a step of the demo, and helpers that check output. A step consists of command lines and a
// check of their output. The check returns a phrase for the final summary that says what the step
// has verified.

import type { Stage } from './stage.ts'

/**
 * A command line. A string runs on the first machine. An object names the machine, and can use
 * values from earlier steps.
 */
export type Line =
  | string
  | { readonly on: number; readonly text: string | ((stage: Stage) => string) }

export interface Story {
  readonly machines: { readonly hosts: number; readonly farHosts: number }
  readonly steps: readonly Step[]
}

export interface Step {
  readonly title: string
  /** An explanation that is printed before the command lines. */
  readonly told?: string
  readonly lines: readonly Line[]
  /**
   * Runs after the command lines and receives the output of each. Throws if the step has failed.
   */
  readonly check?: (outputs: readonly string[], stage: Stage) => string | Promise<string>
  /**
   * Starts background work before the first command line, and returns a function that is called
   * after the last.
   */
  readonly beside?: (stage: Stage) => Promise<() => Promise<string>>
  /** The step is skipped if this function returns false. */
  readonly isPossible?: () => boolean
}

/** Throws unless the output matches the pattern. */
export function expect(output: string, pattern: RegExp, what: string): void {
  if (!pattern.test(output))
    throw new Error(`check failed: ${what} (the output does not match ${pattern})`)
}

/** Throws unless the pattern matches exactly `want` times. */
export function expectCount(output: string, pattern: RegExp, want: number, what: string): void {
  const found = count(output, pattern)
  if (found !== want) throw new Error(`expected ${want} ${what}, but found ${found}`)
}

/**
 * Checks the output of `uniq --count` for the number of requests, the number of containers and a
 * single version.
 */
export function expectAnswers(
  answers: string,
  want: { readonly requests: number; readonly containers: number; readonly version: string },
): void {
  const rows = [...answers.matchAll(/^ *(\d+) .*version (\S+) on (\S+?)</gm)]
  const requests = rows.reduce((sum, row) => sum + Number(row[1]), 0)
  const versions = new Set(rows.map((row) => row[2]))
  if (requests !== want.requests) {
    throw new Error(`${requests} of ${want.requests} requests were answered`)
  }
  if (rows.length !== want.containers) {
    throw new Error(`${rows.length} containers responded, but ${want.containers} were expected`)
  }
  if (versions.size !== 1 || !versions.has(want.version)) {
    throw new Error(
      `versions ${[...versions].join(', ')} responded, but only ${want.version} was expected`,
    )
  }
}

/** Returns the number of matches of the pattern in the output. */
export function count(output: string, pattern: RegExp): number {
  return [...output.matchAll(pattern)].length
}
