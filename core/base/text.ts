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
 * Matches control characters, line separators and characters that change the writing direction. It
 * avoids Unicode classes, which would add a millisecond to every command.
 */
const controls = /[^ -~\xa0-\uffff]|[\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g

/**
 * Truncates the text to `charactersMax` characters and turns it into one line that is safe to print
 * in a terminal.
 */
export function sanitizeText(text: string, charactersMax: number = text.length): string {
  return text.slice(0, charactersMax).toWellFormed().replace(controls, ' ')
}

/** Works like `sanitizeText`, but keeps line feeds and tabs. */
export function sanitizeLines(text: string): string {
  return text.toWellFormed().replace(controls, (each) => ('\n\t'.includes(each) ? each : ' '))
}

/** Returns a copy of JSON data in which `sanitize` was applied to every string and key. */
export function sanitizeFields<T>(data: T, sanitize?: (text: string) => string): T
export function sanitizeFields(
  data: unknown,
  sanitize: (text: string) => string = sanitizeText,
): unknown {
  if (typeof data === 'string') return sanitize(data)
  if (typeof data !== 'object' || data === null) return data
  if (Array.isArray(data)) return data.map((item) => sanitizeFields(item, sanitize))
  return Object.fromEntries(
    Object.entries(data).map(([key, item]) => [sanitize(key), sanitizeFields(item, sanitize)]),
  )
}

/** Works like `JSON.stringify`, but also escapes the control characters that JSON allows. */
export function printableJson(value: string | object): string {
  return JSON.stringify(value).replace(
    controls,
    (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}
