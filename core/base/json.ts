// Parses external JSON. Where JavaScript and Go's encoding/json treat strings differently, this
// parser behaves like Go.

import { sanitizeFields } from './text.ts'

/**
 * Parses JSON and replaces each lone surrogate with U+FFFD, because a lone surrogate cannot be
 * encoded as UTF-8 in the Raft log or in a message. Throws SyntaxError for invalid JSON.
 */
export function readJson(source: string): unknown {
  const value: unknown = JSON.parse(source)
  return halfPair.test(source) ? sanitizeFields(value, (text) => text.toWellFormed()) : value
}

const halfPair = /\\u[dD][89a-fA-F]/
