// Parses external JSON. Where JavaScript and Go's encoding/json treat strings differently, this
// parser behaves like Go.

/**
 * Parses JSON and replaces each lone surrogate with U+FFFD, because a lone surrogate cannot be
 * encoded as UTF-8 in the Raft log or in a message. Throws SyntaxError for invalid JSON.
 */
export function readJson(source: string): unknown {
  return JSON.parse(
    halfPair.test(source)
      ? source.replaceAll(escapes, (each) => (each.length === loneLength ? '\\ufffd' : each))
      : source,
  )
}

const halfPair = /\\u[dD][89a-fA-F]/
/**
 * Matches an escaped surrogate pair, an escaped lone surrogate, or any other escape. Other escapes
 * are matched so that an escaped backslash is skipped correctly.
 */
const escapes =
  /\\u[dD][89abAB][\da-fA-F]{2}\\u[dD][c-fC-F][\da-fA-F]{2}|\\u[dD][89a-fA-F][\da-fA-F]{2}|\\./gs
const loneLength = '\\ud800'.length
