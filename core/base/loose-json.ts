// Lenient readers for JSON from other programs, such as the Docker engine or an ACME server. A field
// that is missing, null or of another type is read as an empty value.

import { readJson } from './json.ts'

export type JsonRecord = Readonly<Record<string, unknown>>

const empty: JsonRecord = {}

/** The object, or an empty one. */
export function record(value: unknown): JsonRecord {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
    ? (value as JsonRecord)
    : empty
}

/** The array, or an empty one. */
export function list(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : []
}

/** The text, or ''. */
export function text(value: unknown): string {
  return typeof value === 'string' ? value : ''
}

/** The number, or 0. */
export function number(value: unknown): number {
  return typeof value === 'number' && Number.isFinite(value) ? value : 0
}

/** The texts of a record: its other fields are left out. */
export function texts(value: unknown): Readonly<Record<string, string>> {
  const found: Record<string, string> = {}
  for (const [key, item] of Object.entries(record(value))) {
    if (typeof item === 'string') found[key] = item
  }
  return found
}

/** Parses JSON; undefined when it is none. */
export function parseJson(source: string): unknown {
  try {
    return readJson(source)
  } catch {
    return undefined
  }
}
