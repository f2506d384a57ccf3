// Breaks long lines of prose for a terminal, which would otherwise break them inside a word and
// lose their indentation.

import { displayWidth } from './table.ts'

/** Tables and headlines are designed for this many columns. */
export const usualWidth = 120

/**
 * Breaks a line at spaces. Further lines are indented by `hang` more than the first. Commands and quoted
 * texts stay on one line, so that they can be copied, even if they are wider than `width`.
 */
export function wrapLine(line: string, width: number, hang = 2): readonly string[] {
  if (displayWidth(line) <= width || /^ *(sudo|agent|docker) /.test(line)) return [line]
  const margin = ' '.repeat(line.length - line.trimStart().length + hang)
  const [first = '', ...words] =
    line.trimEnd().match(/ *(?:"[^"]*"|'agent [^']*'|(?<=: )agent .*|[^ ])+/g) ?? []
  const lines: string[] = []
  let current = first
  for (const word of words) {
    const isFitting = displayWidth(current + word) <= width
    if (!isFitting) lines.push(current)
    current = isFitting ? current + word : margin + word.trimStart()
  }
  return [...lines, current]
}

/** Splits a long message after its first sentence, or else after the last clause that fits a line. */
export function splitHeadline(message: string): readonly string[] {
  if (displayWidth(message) <= usualWidth) return [message]
  const start = message
    .slice(0, usualWidth + 1)
    .replace(/"[^"]*"?/g, ({ length }) => 'x'.repeat(length))
  const end = (/^.{20,}?\.(?= )/.exec(start) ?? /^.{20,}[,:;](?= )/.exec(start))?.[0].length
  return end === undefined ? [message] : [message.slice(0, end), message.slice(end + 1)]
}
