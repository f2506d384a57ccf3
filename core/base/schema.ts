// Composable codecs that convert between external JSON and Skep's data types. A codec parses an
// unknown value or reports where and why it is invalid, and it formats a typed value as JSON.
//
// An object's codec is a table with one entry per field, which gives the JSON name, the value's
// codec and the meaning of an absent value. The compiler rejects a table that omits a field of the
// interface, so a new field cannot be forgotten in the JSON.
//
//   { "Env": ["A=b"], "TTY": false }  --parse-->  { env: ['A=b'] }  --format-->  { "Env": ["A=b"] }
//
// Parsing follows Go's encoding/json, which Docker clients expect. Names are case-insensitive, null
// means absent, later keys win, and unknown keys are ignored (the caller can collect them). Keys
// are written in the order of the table. Every list, map and string has a limit from limits.ts, which is
// checked before any of its items is read.

import { decodeBase64, encodeBase64 } from './base64.ts'
import { CodedError } from './error.ts'
import { limits } from './limits.ts'

/** A position in a JSON document, such as "Spec.TaskTemplate.Env[2]". */
export interface Path {
  readonly text: string
  /** If set, the paths of unknown fields are appended to this array. */
  readonly unknown?: string[]
}

/**
 * Parses and formats one type. `parse` throws an error that names the path, usually with the code
 * `bad-request`.
 */
export interface Codec<T> {
  readonly parse: (value: unknown, path: Path) => T
  readonly format: (value: T) => unknown
}

/**
 * One entry of an object's field table. For an optional field, the type parameter `Absent` is
 * `undefined`.
 */
export interface Field<V, Absent = undefined> {
  /** The field's name in JSON. */
  readonly name: string
  /** Parses the field. `value` is undefined if the key is missing or null. */
  readonly parse: (value: unknown, path: Path) => V | Absent
  /** Formats the field. If the result is undefined, the key is omitted. */
  readonly format: (value: V | undefined) => unknown
}

/**
 * A Field for every key of T. The parser of a field may return undefined only if that key is
 * optional in T.
 */
export type FieldMap<T> = {
  readonly [K in keyof T]-?: Record<never, never> extends Pick<T, K>
    ? Field<Exclude<T[K], undefined>, undefined>
    : Field<T[K], never>
}

/**
 * Returns the path of a document's root. If `unknown` is given, it collects the paths of unknown
 * fields.
 */
export function rootPath(text: string, unknown?: string[]): Path {
  return unknown === undefined ? { text } : { text, unknown }
}

/** Returns the path of an object's field. */
function childPath(path: Path, key: string): Path {
  const text = path.text === '' ? key : `${path.text}.${key}`
  return path.unknown === undefined ? { text } : { text, unknown: path.unknown }
}

function itemPath(path: Path, index: number | string): Path {
  return { ...path, text: `${path.text}[${index}]` }
}

/** Returns a bad-request error with the message "PATH: WHAT". */
export function badField(path: Path, what: string): CodedError {
  return new CodedError('bad-request', path.text === '' ? what : `${path.text}: ${what}`, {
    detail: { path: path.text },
  })
}

function wrongType(path: Path, want: string, value: unknown): CodedError {
  return badField(path, `must be ${want}, but is ${describe(value)}`)
}

function describe(value: unknown): string {
  if (value === null || value === undefined) return 'absent'
  if (Array.isArray(value)) return 'an array'
  if (typeof value === 'object') return 'an object'
  return `a ${typeof value}`
}

/** The name of an entry in `limits`. A schema takes a name instead of a number, which could be infinite. */
export type Limit = Extract<keyof typeof limits, `${string}Max`>

function checkCount(path: Path, count: number, limit: Limit): void {
  if (count <= limits[limit]) return
  const remedy = limit.startsWith('stack') ? 'split the stack' : 'remove some'
  throw badField(path, `has ${count} items, but the limit is ${limits[limit]}: ${remedy}`)
}

/** Returns a codec for a string whose length has the given limit. */
export function text(limit: Limit): Codec<string> {
  return {
    parse(value, path) {
      if (typeof value !== 'string') throw wrongType(path, 'a string', value)
      if (value.length <= limits[limit]) return value
      const what = `has ${value.length} characters, but the limit is ${limits[limit]}: shorten it`
      throw badField(path, what)
    },
    format: (value) => value,
  }
}

/** A name, a path or a similar field. */
export const string: Codec<string> = text('fieldCharactersMax')
/** Content, such as a variable or a file. Its object has a lower limit, with a more helpful message. */
export const content: Codec<string> = text('requestBytesMax')

/**
 * Returns a codec for an ID. Whether the object exists is checked later, when the ID is looked up.
 */
export function idText<Id extends string>(): Codec<Id> {
  return { parse: (value, path) => string.parse(value, path) as Id, format: (value) => value }
}

export const boolean: Codec<boolean> = {
  parse(value, path) {
    if (typeof value !== 'boolean') throw wrongType(path, 'true or false', value)
    return value
  },
  format: (value) => value,
}

/** Accepts any finite number. */
export const number: Codec<number> = {
  parse(value, path) {
    if (typeof value !== 'number' || !Number.isFinite(value)) {
      throw wrongType(path, 'a number', value)
    }
    return value
  },
  format: (value) => value,
}

/** Returns a codec for an integer within the inclusive bounds. */
export function int(bounds: { readonly min: number; readonly max: number }): Codec<number> {
  const want = `an integer from ${formatBound(bounds.min)} to ${formatBound(bounds.max)}`
  return {
    parse(value, path) {
      if (typeof value !== 'number') throw wrongType(path, want, value)
      if (!Number.isInteger(value) || value < bounds.min || value > bounds.max) {
        throw badField(path, `must be ${want}, but is ${value}`)
      }
      return value === 0 ? 0 : value
    },
    format: (value) => value,
  }
}

/**
 * Formats a minimum or maximum with all of its digits. A double cannot represent 2^63 - 1 or 2^64 -
 * 1, so callers pass these two limits as 2^63 and 2^64.
 */
function formatBound(bound: number): string {
  if (bound === 2 ** 63 || bound === 2 ** 64) return String(BigInt(bound) - 1n)
  return String(Number.isInteger(bound) ? BigInt(bound) : bound)
}

export const uint32: Codec<number> = int({ min: 0, max: 2 ** 32 - 1 })

/**
 * Codecs for Go's int64 and uint64. Above 2^53, JSON.parse rounds a value to the nearest double.
 */
export const int64: Codec<number> = int({ min: -(2 ** 63), max: 2 ** 63 })
export const uint64: Codec<number> = int({ min: 0, max: 2 ** 64 })

/** A duration in nanoseconds, like Go's time.Duration. */
export const durationNs: Codec<number> = int64

/** Encodes bytes as padded base64 (RFC 4648 section 4), as Go does for []byte. */
export const bytes: Codec<Uint8Array> = {
  parse(value, path) {
    const decoded = decodeBase64(content.parse(value, path))
    if (decoded === undefined) throw badField(path, 'must be base64 with padding')
    return decoded
  },
  format: encodeBase64,
}

/** Passes any value through without checking it. */
export const anything: Codec<unknown> = { parse: (value) => value, format: (value) => value }

/** Returns a codec for an array. Null items are rejected. */
export function array<T>(item: Codec<T>, limit: Limit): Codec<readonly T[]> {
  return {
    parse(value, path) {
      if (!Array.isArray(value)) throw wrongType(path, 'an array', value)
      checkCount(path, value.length, limit)
      return value.map((entry, index) => item.parse(entry, itemPath(path, index)))
    },
    format: (value) => value.map(item.format),
  }
}

/**
 * Returns a codec for a map with arbitrary keys, which are written in sorted order. The key
 * `__proto__` is rejected, because some serialization formats cannot carry that key.
 */
export function record<T>(item: Codec<T>, limit: Limit): Codec<Readonly<Record<string, T>>> {
  return {
    parse(value, path) {
      const entries = Object.entries(objectOf(value, path))
      checkCount(path, entries.length, limit)
      return Object.fromEntries(
        entries.map(([key, entry]) => {
          const at = itemPath(path, quote(string.parse(key, path)))
          if (key === '__proto__') throw badField(at, 'this name cannot be used')
          return [key, item.parse(entry, at)]
        }),
      )
    },
    format(value) {
      const entries = Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1))
      return Object.fromEntries(entries.map(([key, entry]) => [key, item.format(entry)]))
    },
  }
}

/** A codec for a map of strings. As in Go, null is parsed as the empty string. */
export const labels: Codec<Readonly<Record<string, string>>> = record(
  {
    parse: (value, path) => (value === null ? '' : content.parse(value, path)),
    format: (value) => value,
  },
  'listItemsMax',
)

export const strings: Codec<readonly string[]> = array(string, 'listItemsMax')
export const contents: Codec<readonly string[]> = array(content, 'listItemsMax')

/** Returns a codec for a string that must be one of `values`. */
export function word<const T extends string>(
  values: readonly T[],
  options: {
    /**
     * The value that an empty string stands for. Without this option, an empty string is rejected.
     */
    readonly empty?: NoInfer<T>
    /** If true, the values are matched case-insensitively. */
    readonly isFolded?: boolean
    /** Returns the error message for an invalid string. */
    readonly refuse: (text: string) => string
  },
): Codec<T> {
  const byText = new Map<string, T>(values.map((value) => [value, value]))
  return {
    parse(value, path) {
      const text = string.parse(value, path)
      if (text === '' && options.empty !== undefined) return options.empty
      const found = byText.get(options.isFolded === true ? text.toLowerCase() : text)
      if (found === undefined) {
        throw new CodedError('bad-request', options.refuse(text), { detail: { path: path.text } })
      }
      return found
    },
    format: (value) => value,
  }
}

/** Wraps a codec with a conversion in each direction. */
export function mapped<From, To>(
  codec: Codec<From>,
  functions: {
    readonly parse: (value: From, path: Path) => To
    readonly format: (value: To) => From
  },
): Codec<To> {
  return {
    parse: (value, path) => functions.parse(codec.parse(value, path), path),
    format: (value) => codec.format(functions.format(value)),
  }
}

/** Returns the codec for an object with the given field table. */
export function object<T extends object>(fields: FieldMap<T>): Codec<T> {
  const rows = Object.entries(fields) as [string, Field<unknown>][]
  const indexOf = new Map(rows.map(([, field], index) => [field.name.toLowerCase(), index]))
  return {
    parse(value, path) {
      const given = pick(objectOf(value, path), indexOf, path)
      const result: Record<string, unknown> = {}
      rows.forEach(([key, field], index) => {
        const parsed = field.parse(given[index], childPath(path, field.name))
        if (parsed !== undefined) result[key] = parsed
      })
      return result as T
    },
    format(value) {
      const source = value as Readonly<Record<string, unknown>>
      const result: Record<string, unknown> = {}
      for (const [key, field] of rows) {
        const formatted = field.format(source[key])
        if (formatted !== undefined) result[field.name] = formatted
      }
      return result
    },
  }
}

/**
 * Returns the values of the known keys. Each value has the same index as its key has in the table
 * of fields. Null counts as absent.
 */
function pick(
  source: Readonly<Record<string, unknown>>,
  indexOf: ReadonlyMap<string, number>,
  path: Path,
): readonly unknown[] {
  const given: unknown[] = []
  for (const [name, value] of Object.entries(source)) {
    const index = indexOf.get(name.toLowerCase())
    if (index === undefined) path.unknown?.push(childPath(path, name).text)
    else if (value !== null) given[index] = value
  }
  return given
}

function objectOf(value: unknown, path: Path): Readonly<Record<string, unknown>> {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) {
    throw wrongType(path, 'an object', value)
  }
  return value as Readonly<Record<string, unknown>>
}

/**
 * Returns an optional field that distinguishes an empty value from an absent value, like a pointer
 * in Go.
 */
export function given<V>(name: string, codec: Codec<V>): Field<V> {
  return {
    name,
    parse: (value, path) => (value === undefined ? undefined : codec.parse(value, path)),
    format: (value) => (value === undefined ? undefined : codec.format(value)),
  }
}

/**
 * Returns an optional field whose zero value ('', 0, false, [], {}) counts as absent, like
 * omitempty in Go.
 */
export function unlessZero<V>(name: string, codec: Codec<V>): Field<V> {
  return {
    name,
    parse(value, path) {
      if (value === undefined) return undefined
      const parsed = codec.parse(value, path)
      return isZero(parsed) ? undefined : parsed
    },
    format: (value) => (value === undefined || isZero(value) ? undefined : codec.format(value)),
  }
}

/**
 * Returns a required field whose default is `zero`. When JSON is written, the field is omitted if
 * its value is zero.
 */
export function omitZero<V>(name: string, codec: Codec<V>, zero: V): Field<V, never> {
  return {
    name,
    parse: (value, path) => (value === undefined ? zero : codec.parse(value, path)),
    format: (value) => (value === undefined || isZero(value) ? undefined : codec.format(value)),
  }
}

/**
 * Returns a field that always has a value and is always written. If the input omits the field, its
 * value is `fallback`.
 */
export function always<V>(name: string, codec: Codec<V>, fallback: V): Field<V, never> {
  return {
    name,
    parse: (value, path) => (value === undefined ? fallback : codec.parse(value, path)),
    format: (value) => codec.format(value ?? fallback),
  }
}

/** Returns an optional field that is written as null when it is absent. */
export function orNull<V>(name: string, codec: Codec<V>): Field<V> {
  const field = given(name, codec)
  return { ...field, format: (value) => field.format(value) ?? null }
}

function isZero(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return !value
  if (value instanceof Uint8Array) return value.length === 0
  return Object.keys(value).length === 0
}

/** Maps each member of a union to its JSON key and its codec. */
type CaseMap<T extends { readonly type: string }> = {
  readonly [Type in T['type']]: {
    readonly name: string
    readonly codec: Codec<Omit<Extract<T, { readonly type: Type }>, 'type'>>
  }
}

/**
 * Returns a codec for a union. In Skep's objects, the field `type` identifies the member of the
 * union. In JSON, the member is identified by which key is present. For example, { type:
 * 'replicated', replicas: 3 } corresponds to { "Replicated": { "Replicas": 3 } }.
 */
export function choice<T extends { readonly type: string }>(
  cases: CaseMap<T>,
  options: {
    /**
     * Returns the value to use when none of the keys is present. The function can also throw an
     * error instead.
     */
    readonly none: (path: Path) => T
    /** The error message for JSON that contains more than one of the keys. */
    readonly several: string
  },
): Codec<T> {
  const rows = Object.entries(cases) as [string, { name: string; codec: Codec<object> }][]
  const indexOf = new Map(rows.map(([, row], index) => [row.name.toLowerCase(), index]))
  return {
    parse(value, path) {
      const found = pick(objectOf(value, path), indexOf, path)
      const [first, second] = rows.flatMap((row, index) =>
        found[index] === undefined ? [] : [{ row, value: found[index] }],
      )
      if (first === undefined) return options.none(path)
      if (second !== undefined) {
        throw new CodedError('bad-request', options.several, { detail: { path: path.text } })
      }
      const [type, { name, codec }] = first.row
      return { type, ...codec.parse(first.value, childPath(path, name)) } as unknown as T
    },
    format(value) {
      const { type, ...rest } = value
      const row = cases[type as T['type']] as unknown as { name: string; codec: Codec<object> }
      return { [row.name]: row.codec.format(rest) }
    },
  }
}

/** Puts a value in double quotes, as Go's %q does for plain text. */
export function quote(value: unknown): string {
  return JSON.stringify(String(value))
}

/** Parses a whole JSON document. `name` is the first component of every path in error messages. */
export function parseAs<T>(
  codec: Codec<T>,
  value: unknown,
  options: { readonly name?: string; readonly unknown?: string[] } = {},
): T {
  return codec.parse(value, rootPath(options.name ?? '', options.unknown))
}
