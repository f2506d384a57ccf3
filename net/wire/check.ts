// Schemas that turn a decoded message of type `unknown` into a typed value. Unknown fields are ignored, so that a newer
// peer can add fields. A field that is missing or invalid causes a bad-request error that names the field.
//
//   const readPort = struct<Port>('port', {
//     name: optional(shown(256)),
//     number: count(1, 65_535),
//   })

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { asId, idLength, isId } from '../../core/base/id.ts'
import { sanitizeText } from '../../core/base/text.ts'

/** Validates a value and returns it as type `T`. Error messages refer to the value as `name`. */
export type Schema<T> = (value: unknown, name: string) => T

/**
 * A schema that already knows the name to use in error messages. It therefore takes only the value,
 * which is usually a whole message.
 */
export type Reader<T> = (value: unknown) => T

/**
 * One schema for every key of `T`. The compiler rejects a shape that omits a key, even an optional
 * one. It also rejects a shape that disagrees with `T` about which keys are optional.
 */
export type Shape<T> = { readonly [K in keyof T]-?: Schema<T[K]> } & {
  readonly [K in keyof T as object extends Pick<T, K> ? K : never]-?: OptionalMark
}

interface OptionalMark {
  readonly isOptional: true
}

/** A record whose values have not been validated. */
export type Fields = Readonly<Record<string, unknown>>

/** JavaScript dates are limited to 100 million days before or after 1970 (ECMA-262, 21.4.1.1). */
const timeMsMax = 8.64e15
/** No schema may allow a longer list. The longest ones are in the index of a backup repository. */
const listItemsMax = 1 << 24

/**
 * Returns a schema for an object with the fields that `shape` lists. The validated object has its
 * keys in the same order as `shape`. A key is omitted if its schema returns undefined.
 */
export function struct<T>(name: string, shape: Shape<T>): Reader<T> {
  const rows = Object.entries<Schema<unknown>>(shape)
  return (value) => {
    const fields = readFields(value, name)
    const result: Record<string, unknown> = {}
    for (const [key, schema] of rows) {
      const item = schema(fields[key], key)
      if (item !== undefined) result[key] = item
    }
    return result as T
  }
}

/**
 * Returns a schema for a discriminated union. The object's `type` field selects the shape against
 * which it is validated.
 */
export function union<T extends { readonly type: string }>(
  name: string,
  shapes: { readonly [Variant in T as Variant['type']]: Shape<Omit<Variant, 'type'>> },
): Reader<T> {
  const variants = Object.entries<Shape<Fields>>(shapes)
  const type = oneOf(...variants.map(([word]) => word))
  const readers = new Map(variants.map(([word, shape]) => [word, struct(name, { type, ...shape })]))
  const readType = field(name, 'type', type)
  return (value) => readers.get(readType(value))?.(value) as T
}

/**
 * Returns a schema that reads only the field `key` of an object. The result is the value of that
 * field.
 */
export function field<T>(name: string, key: string, schema: Schema<T>): Reader<T> {
  return (value) => schema(readFields(value, name)[key], key)
}

/** A field that may be absent. Null does not count as absent. */
export function optional<T>(schema: Schema<T>): Schema<T | undefined> & OptionalMark {
  return Object.assign(withDefault<T | undefined>(schema, undefined), { isOptional: true } as const)
}

/** A field that has the value `fallback` if it is absent. */
export function withDefault<T>(schema: Schema<T>, fallback: T): Schema<T> {
  return (value, name) => (value === undefined ? fallback : schema(value, name))
}

/**
 * A list of at most `max` items. Error messages refer to an item as `itemName`, which defaults to
 * the name of the list.
 */
export function list<T>(item: Schema<T>, max: number, itemName?: string): Schema<readonly T[]> {
  assert(max <= listItemsMax, 'a list has a real limit')
  return (value, name) => {
    if (!Array.isArray(value)) throw wrongType(name, 'a list', value)
    if (value.length > max) {
      throw invalid(name, `has ${value.length} items, at most ${max} are allowed`)
    }
    return value.map((each) => item(each, itemName ?? name))
  }
}

/**
 * Passes a validated value to `convert`, which may transform the value or throw. If the argument is
 * a `Reader`, the result is also a `Reader`.
 */
export function refine<Arguments extends readonly unknown[], T, U>(
  schema: (...input: Arguments) => T,
  convert: (value: T) => U,
): (...input: Arguments) => U {
  return (...input) => convert(schema(...input))
}

/**
 * Validates with the schema, but returns the original value including its unknown fields. Parts of
 * `T` that the schema does not cover stay unchecked, so use this only for data that a manager has
 * produced.
 */
export function trusted<T>(schema: Schema<unknown>): Schema<T> {
  return (value, name) => {
    schema(value, name)
    return value as T
  }
}

/** A schema that accepts any value. The caller validates the value later or passes it on. */
export function anything(value: unknown): unknown {
  return value
}

/** A schema that accepts any plain object, without validating its fields. */
export function readFields(value: unknown, name: string): Fields {
  const isRecord = typeof value === 'object' && value !== null && !Array.isArray(value)
  if (!isRecord || value instanceof Uint8Array) throw wrongType(name, 'a record', value)
  return value as Fields
}

/** A string of at most `charactersMax` characters. */
export function text(charactersMax: number): Schema<string> {
  return (value, name) => {
    if (typeof value !== 'string') throw wrongType(name, 'a string', value)
    if (value.length <= charactersMax) return value
    throw invalid(name, `has ${value.length} characters, at most ${charactersMax} are allowed`)
  }
}

/** A string for display. It is truncated instead of rejected, and control characters become spaces. */
export function shown(charactersMax: number): Schema<string> {
  return refine(text(Number.MAX_SAFE_INTEGER), (value) => sanitizeText(value, charactersMax))
}

const idText = text(idLength)

/** The ID of an object, such as a node or a task. */
export function id<Id extends string>(value: unknown, name: string): Id {
  const found = idText(value, name)
  if (!isId(found)) throw invalid(name, 'is not an ID')
  return asId<Id>(found)
}

/** An integer from `min` to `max`, inclusive. */
export function count(min = 0, max = Number.MAX_SAFE_INTEGER): Schema<number> {
  return (value, name) => {
    if (typeof value !== 'number' || !Number.isSafeInteger(value)) {
      throw wrongType(name, 'a whole number', value)
    }
    if (value < min || value > max) throw invalid(name, `is ${value}, must be ${min} to ${max}`)
    return value
  }
}

/** Milliseconds since 1970, within the range of a `Date`. */
export function timeMs(value: unknown, name: string): number {
  if (typeof value === 'number' && Math.abs(value) <= timeMsMax) return value
  throw wrongType(name, 'a time in milliseconds', value)
}

/** A boolean. */
export function flag(value: unknown, name: string): boolean {
  if (typeof value !== 'boolean') throw wrongType(name, 'true or false', value)
  return value
}

/** A byte string with an exact or a maximum length. */
export function bytes(length: number | { readonly max: number }): Schema<Uint8Array> {
  return (value, name) => {
    if (!(value instanceof Uint8Array)) throw wrongType(name, 'bytes', value)
    const isExact = typeof length === 'number'
    if (isExact ? value.length === length : value.length <= length.max) return value
    const expected = isExact ? length : `at most ${length.max}`
    throw invalid(name, `has ${value.length} bytes, must be ${expected}`)
  }
}

/** One of the given strings. */
export function oneOf<const T extends string>(...words: readonly T[]): Schema<T> {
  return (value, name) => {
    const found = words.find((word) => word === value)
    if (found === undefined) throw wrongType(name, `one of ${words.join(', ')}`, value)
    return found
  }
}

/**
 * Returns the error for an invalid field. `problem` is the text that follows "field NAME" in the
 * error message.
 */
export function invalid(name: string, problem: string): CodedError {
  return new CodedError('bad-request', `field ${name} ${problem}`)
}

function wrongType(name: string, expected: string, value: unknown): CodedError {
  const actual = Array.isArray(value) ? 'a list' : value === null ? 'null' : typeof value
  return invalid(name, `must be ${expected}, is ${actual}`)
}

// The functions below read one field at a time. They exist for raft-messages.ts, which must be fast
// because it runs for every write to the cluster. raft-messages.ts builds its results as object
// literals. Use `struct` for other messages.

export function readText(fields: Fields, name: string, charactersMax: number): string {
  return text(charactersMax)(fields[name], name)
}

const anyCount = count()

export function readCount(fields: Fields, name: string): number {
  return anyCount(fields[name], name)
}

export function readFlag(fields: Fields, name: string): boolean {
  return flag(fields[name], name)
}

export function readBytes(
  fields: Fields,
  name: string,
  length: { readonly max: number },
): Uint8Array {
  return bytes(length)(fields[name], name)
}

export function readWord<const T extends string>(
  fields: Fields,
  name: string,
  words: readonly T[],
): T {
  return oneOf(...words)(fields[name], name)
}

export function readList<T>(
  fields: Fields,
  name: string,
  options: { readonly max: number; readonly item: Reader<T> },
): readonly T[] {
  return list(options.item, options.max)(fields[name], name)
}

export function readOptional<T>(fields: Fields, name: string, read: () => T): T | undefined {
  return fields[name] === undefined ? undefined : read()
}
