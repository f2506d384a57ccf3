// Defines readers, which are small functions that validate a value of a Compose file and convert it
// to its normal form. format.ts combines them into tables. A reader continues after an error, so
// that the user sees all problems at once.
//
//   { ports: ["80:8080"] }  --reader-->  { ports: [{ mode: ingress, target: 8080, published: 80 ... }] }
//
// A quoted number is accepted as a number, because interpolating a variable always produces a
// string.

import { CodedError } from '../base/error.ts'
import { similarNames } from '../base/similar.ts'
import { Numeral } from './numeral.ts'
import { type DocumentPath, type Findings, formatPlace } from './place.ts'
import { mayHoldPassword } from './private-places.ts'

/**
 * Holds the current path in the Compose document during validation, and collects the problems and
 * warnings that are found.
 */
export class Cursor {
  readonly place: DocumentPath
  readonly #findings: Findings

  constructor(place: DocumentPath, findings: Findings) {
    this.place = place
    this.#findings = findings
  }

  at(key: string | number): Cursor {
    return new Cursor([...this.place, key], this.#findings)
  }

  /**
   * Records a problem such as "services.web.ports is empty". Returns undefined, so the value is
   * treated as absent.
   */
  reject(message: string): undefined {
    const text = `${formatPlace(this.place)} ${message}`.trim()
    const note = this.#findings.variables.get(formatPlace(this.place)) ?? ''
    this.#findings.problems.push({ place: this.place, message: `${text}${note}` })
    return undefined
  }

  /** Records a type mismatch such as `services.web.ports must be a list, not "80"`. */
  expected(what: string, value: unknown): undefined {
    return this.reject(`must be ${what}, not ${shownValue(value, this.place)}`)
  }

  warn(message: string): void {
    this.#findings.warnings.push({ place: this.place, message })
  }
}

/** Validates and normalizes a value. Returns undefined if the value is invalid or empty. */
export type Reader<T = unknown> = (value: unknown, spot: Cursor) => T | undefined

/** Describes an unexpected value for an error message. */
function shownValue(value: unknown, place: DocumentPath): string {
  if (value === null || value === undefined) return 'nothing'
  const isHidden = mayHoldPassword(place)
  if (isHidden && isNumber(value)) return 'a number'
  if (value instanceof Numeral) return value.written
  if (typeof value === 'object') return Array.isArray(value) ? 'a list' : 'a mapping'
  if (typeof value !== 'string') return String(value)
  const short =
    value.length > shownCharactersMax ? `${value.slice(0, shownCharactersMax)}...` : value
  const isOdd = /:[\u00a0\u2000-\u200b\u3000]/.test(value)
  return `${isHidden ? 'a string' : JSON.stringify(short)}${isOdd ? ' (the colon is followed by a special space character; replace it with a normal space)' : ''}`
}

const shownCharactersMax = 80

export const text: Reader<string> = (value, spot) => {
  if (typeof value === 'string') return value
  if (!isNumber(value) && typeof value !== 'boolean') return spot.expected('a string', value)
  return spot.reject(`must be a string: put ${shownValue(value, spot.place)} in quotes`)
}

/** Reads a name and rejects an empty string, which usually comes from an unset variable. */
export const nameText: Reader<string> = (value, spot) => {
  const name = text(value, spot)
  return name === '' ? spot.reject('is empty') : name
}

export function isNumber(value: unknown): value is number | Numeral {
  return typeof value === 'number' || value instanceof Numeral
}

/** Reads a string or a number, and returns it as a string. */
export const scalar: Reader<string> = (value, spot) => {
  if (!isNumber(value)) return text(value, spot)
  if (value instanceof Numeral && /^[-+]?0\w|_/.test(value.written)) {
    const name = formatPlace(spot.place)
    const reading = mayHoldPassword(spot.place)
      ? 'the value is read as a number'
      : `${value.written} is read as the number ${value}`
    spot.warn(`${name}: ${reading}; put it in quotes to keep it as written`)
  }
  return String(value)
}

export const integer: Reader<number> = (value, spot) => {
  const isDigits = isNumber(value) || (typeof value === 'string' && /^[-+]?\d+$/.test(value))
  const number = isDigits ? Number(String(value)) : Number.NaN
  if (Number.isSafeInteger(number)) return number
  const isLarge = Math.abs(number) > Number.MAX_SAFE_INTEGER
  return spot.expected(isLarge ? `at most ${Number.MAX_SAFE_INTEGER}` : 'an integer', value)
}

/** Reads a non-negative integer. */
export const count: Reader<number> = (value, spot) => {
  const number = integer(value, spot)
  return number !== undefined && number < 0
    ? spot.reject(`must not be negative: ${number}`)
    : number
}

export const fraction: Reader<number> = (value, spot) => {
  const isDigits = typeof value === 'string' && /^[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?$/i.test(value)
  return isDigits || isNumber(value) ? Number(String(value)) : spot.expected('a number', value)
}

const switches: Readonly<Record<string, boolean>> = {
  y: true,
  yes: true,
  true: true,
  on: true,
  n: false,
  no: false,
  false: false,
  off: false,
}

export const flag: Reader<boolean> = (value, spot) => {
  const lower = typeof value === 'string' ? value.toLowerCase() : ''
  const read = Object.hasOwn(switches, lower) ? switches[lower] : value
  return typeof read === 'boolean' ? read : spot.expected('true or false', value)
}

/** Accepts any value unchanged. */
export const anything: Reader = (value) => value ?? undefined

/**
 * Creates a reader from a parse function that throws on invalid text. `what` describes the expected
 * value, for example "a size such as 512M". If `what` is given, the reader also accepts numbers,
 * and uses `what` instead of the function's error message.
 */
export function parsed<T>(parse: (text: string) => T, what?: string): Reader<T> {
  const read = what === undefined ? text : scalar
  return (value, spot) => {
    const string = read(value, spot)
    if (string === undefined) return undefined
    try {
      return parse(string)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      if (what !== undefined) return spot.expected(what, value)
      return spot.reject(`is invalid: ${error.message}`)
    }
  }
}

/** Creates a reader that accepts only the given strings. */
export function choice(...choices: readonly string[]): Reader<string> {
  return (value, spot) => {
    if (typeof value === 'string' && choices.includes(value)) return value
    return spot.expected(`one of ${choices.map((one) => JSON.stringify(one)).join(', ')}`, value)
  }
}

export function list<T>(item: Reader<T>): Reader<readonly T[]> {
  return (value, spot) => {
    if (!Array.isArray(value)) return spot.expected('a list', value)
    return value
      .map((each, index) => item(each, spot.at(index)))
      .filter((each) => each !== undefined)
  }
}

export function isMapping(value: unknown): value is Readonly<Record<string, unknown>> {
  const isObject = typeof value === 'object' && value !== null && !Array.isArray(value)
  return isObject && !(value instanceof Numeral)
}

/** The pattern that user-chosen names must match, and a description of it for error messages. */
export interface Names {
  readonly pattern: RegExp
  readonly allowed: string
}

const anyName: Names = { pattern: /^[\s\S]+$/, allowed: 'the name cannot be empty' }

/**
 * Creates a reader for a mapping whose keys are chosen by the user. The result is sorted by key.
 */
export function named<T>(
  item: Reader<T>,
  { pattern, allowed }: Names = anyName,
): Reader<Readonly<Record<string, T>>> {
  return (value, spot) => {
    if (!isMapping(value)) return spot.expected('a mapping', value)
    const entries = Object.entries(value).flatMap(([key, each]) => {
      if (!pattern.test(key)) {
        spot.at(key).reject(`is not a valid name: ${allowed}`)
        return []
      }
      const read = item(each, spot.at(key))
      return read === undefined ? [] : [[key, read] as const]
    })
    return Object.fromEntries(entries.toSorted(byName))
  }
}

function byName([one]: readonly [string, unknown], [other]: readonly [string, unknown]): number {
  return one < other ? -1 : 1
}

/** Options that control how `table` treats the fields of a mapping. */
export interface TableOptions {
  /**
   * The fields that are kept even if they are zero, false or empty, because those values are
   * meaningful.
   */
  readonly kept?: readonly string[]
  readonly required?: readonly string[]
  /**
   * Maps each unsupported field to an alternative. The error message for the field suggests that
   * alternative.
   */
  readonly refused?: Readonly<Record<string, string>>
  /**
   * Whether unknown fields cause a warning instead of an error. This is set for mappings in which
   * Docker ignores unknown fields, because other tools write such fields there.
   */
  readonly isOpen?: boolean
}

/**
 * Creates a reader for a mapping with a fixed set of fields. The result omits empty fields, and has
 * the other fields in the order in which they are defined. Extension fields (x-...) are allowed
 * anywhere. They are sorted, and their values are kept unchanged.
 */
export function table(
  fields: Readonly<Record<string, Reader>>,
  options: TableOptions = {},
): Reader<Readonly<Record<string, unknown>>> {
  const { kept = [], required = [], isOpen = false } = options
  return (value, spot) => {
    if (!isMapping(value)) return spot.expected('a mapping', value)
    const extras = Object.entries(value).filter(
      ([key]) => key.startsWith('x-') && !Object.hasOwn(fields, key),
    )
    for (const key of Object.keys(value)) {
      if (Object.hasOwn(fields, key) || key.startsWith('x-')) continue
      const here = spot.at(key)
      if (!isOpen) here.reject(unknownKeyMessage(key, fields, options))
      // The message omits the full path, so that identical warnings can be merged. For example, the
      // same option on twenty volumes produces only one warning.
      else here.warn(`ignoring ${spot.place.findLast((part) => typeof part === 'string')}.${key}`)
    }
    for (const key of required)
      if (value[key] === undefined) spot.reject(`is missing the required key ${key}`)
    const read = Object.entries(fields).flatMap(([key, reader]) => {
      // A key without a value, such as `ports:`, is treated as absent.
      if (!Object.hasOwn(value, key) || value[key] === null) return []
      const field = reader(value[key], spot.at(key))
      return field === undefined || (isZero(field) && !kept.includes(key)) ? [] : [[key, field]]
    })
    return Object.fromEntries([...read, ...extras.toSorted(byName)])
  }
}

/** Wraps a reader so that a key without a value is read as an empty mapping. */
export function orEmpty<T>(reader: Reader<T>): Reader<T> {
  return (value, spot) => reader(value ?? {}, spot)
}

function unknownKeyMessage(
  key: string,
  fields: Readonly<Record<string, Reader>>,
  { refused = {} }: TableOptions,
): string {
  if (Object.hasOwn(refused, key)) return `is not supported: ${refused[key]}`
  const [similar] = similarNames(key, Object.keys(fields))
  return `is not allowed here${similar === undefined ? '' : `: did you mean ${similar}?`}`
}

/** Reports whether a value is empty, zero or false, and therefore equivalent to an absent value. */
export function isZero(value: unknown): boolean {
  if (Array.isArray(value)) return value.length === 0
  if (typeof value === 'object' && value !== null) return Object.keys(value).length === 0
  return value === undefined || value === null || value === '' || value === 0 || value === false
}
