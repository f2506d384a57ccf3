// Lenient readers for JSON from other programs, such as the Docker engine or an ACME server. A field
// that is missing, null or of another type is read as an empty value.

import { readJson } from './json.ts'

export type JsonRecord = Readonly<Record<string, unknown>>

const empty: JsonRecord = {}

/** Returns the value if it is an object, or else an empty object. */
export function record(value: unknown): JsonRecord {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
    ? (value as JsonRecord)
    : empty
}

/** Returns the value if it is an array, or else an empty array. */
export function list(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : []
}

/** Returns the value if it is a string, or else ''. */
export function text(value: unknown): string {
  return typeof value === 'string' ? value : ''
}

/** Returns the value if it is a finite number, or else 0. */
export function number(value: unknown): number {
  return typeof value === 'number' && Number.isFinite(value) ? value : 0
}

/** Returns the string fields of an object and omits all other fields. */
export function texts(value: unknown): Readonly<Record<string, string>> {
  const found: Record<string, string> = {}
  for (const [key, item] of Object.entries(record(value))) {
    if (typeof item === 'string') found[key] = item
  }
  return found
}

/** Parses JSON. Returns undefined if the text is invalid. */
export function parseJson(source: string): unknown {
  try {
    return readJson(source)
  } catch {
    return undefined
  }
}
