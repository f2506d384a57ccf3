// Decides which control characters reach a terminal. Names, labels and errors come from other users
// and machines, so the control characters in a string are never written. Skep's own colours and
// cursor movements are `Styled` values, which only a template literal in the source can create.

import { sanitizeLines, sanitizeText } from '../../../core/base/text.ts'

export interface Writers {
  /** Writes text for people. In a string, spaces replace all control characters but `\n` and `\t`. */
  readonly write: (text: string | Styled) => void
  /**
   * Writes a container's output, an archive or machine-readable text unchanged.
   * scripts/test/tidy.ts lists the files that may do so.
   */
  readonly writeVerbatim: (data: string | Uint8Array) => void
}

/** Returns the writers of an output that sends its data to `send`. */
export function writersOf(send: Writers['writeVerbatim']): Writers {
  return {
    write: (text) => send(text instanceof Styled ? text.toString() : sanitizeLines(text)),
    writeVerbatim: send,
  }
}

/** Text in which every control character comes from Skep's source. */
class Styled {
  readonly #text: string

  constructor(text: string) {
    this.#text = text
  }

  toString(): string {
    return this.#text
  }
}

export type { Styled }

type Part = string | number | Styled | readonly Part[]

/**
 * A template tag that keeps the control characters of the literal. An inserted string loses all of
 * its own, so it cannot begin a row or a column either. The items of a list are concatenated.
 */
export function styled(literals: TemplateStringsArray, ...parts: readonly Part[]): Styled {
  return new Styled(literals.map((literal, at) => literal + formatPart(parts[at] ?? '')).join(''))
}

/** Puts each item on exactly one line. */
export function asLines(lines: readonly (string | Styled)[]): Styled {
  return styled`${lines.map((line) => styled`${line}\n`)}`
}

function formatPart(part: Part): string {
  if (part instanceof Styled) return part.toString()
  return Array.isArray(part) ? part.map(formatPart).join('') : sanitizeText(String(part))
}
