// Converts between strings and UTF-8, and sanitizes untrusted text for display.

/** Encodes the text as UTF-8. */
export function encodeText(text: string): Uint8Array {
  return new TextEncoder().encode(text)
}

/** Decodes UTF-8. Returns undefined if the bytes are invalid. */
export function decodeText(data: Uint8Array): string | undefined {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(data)
  } catch {
    return undefined
  }
}

/**
 * Truncates the text to `charactersMax` characters and turns it into one line that is safe to print
 * in a terminal.
 */
export function sanitizeText(text: string, charactersMax: number): string {
  // Matches control characters, line separators and characters that change the writing direction.
  const unshown = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu
  return text.slice(0, charactersMax).toWellFormed().replace(unshown, ' ')
}

/** Sanitizes each line like `sanitizeText`, and keeps the line breaks. */
export function sanitizeLines(text: string): string {
  return text
    .split('\n')
    .map((line) => sanitizeText(line, line.length))
    .join('\n')
}
