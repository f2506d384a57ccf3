// Texts: their bytes, and what of them may be shown.

/** The text's bytes. */
export function encodeText(text: string): Uint8Array {
  return new TextEncoder().encode(text)
}

/** The bytes' text; undefined if they are not UTF-8. */
export function decodeText(data: Uint8Array): string | undefined {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(data)
  } catch {
    return undefined
  }
}

/** The text as one line that a terminal shows as it is, of at most so many characters. */
export function shownText(text: string, charactersMax: number): string {
  // What a terminal obeys instead of showing it, and what turns the direction of writing.
  const unshown = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu
  return text.slice(0, charactersMax).toWellFormed().replace(unshown, ' ')
}

/** The same for many lines. */
export function shownLines(text: string): string {
  return text
    .split('\n')
    .map((line) => shownText(line, line.length))
    .join('\n')
}
