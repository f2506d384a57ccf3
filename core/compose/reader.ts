// Readers: small functions that check a value of a compose file and bring it to its one normal form.
// They are put together to tables (format.ts), and go on after what is wrong, so that a user sees all
// of it at once.
//
//   { ports: ["80:8080"] }  --reader-->  { ports: [{ mode: ingress, target: 8080, published: 80 ... }] }
//
// A number in quotes is a number: that is how a variable that held one looks.

import { CodedError } from '../base/error.ts'
import { similarNames } from '../base/similar.ts'
import { Numeral } from './numeral.ts'
import { type DocumentPath, type Findings, formatPlace } from './place.ts'

/** Where a reader is, and where it tells what it finds. */
export class Spot {
  readonly place: DocumentPath
  readonly #findings: Findings

  constructor(place: DocumentPath, findings: Findings) {
    this.place = place
    this.#findings = findings
  }

  at(key: string | number): Spot {
    return new Spot([...this.place, key], this.#findings)
  }

  /** "services.web.ports is empty". Returns undefined, which is then read as absence. */
  wrong(message: string): undefined {
    const text = `${formatPlace(this.place)} ${message}`.trim()
    const note = this.#findings.variables.get(formatPlace(this.place)) ?? ''
    this.#findings.problems.push({ place: this.place, message: `${text}${note}` })
    return undefined
  }

  /** "services.web.ports must be a list, not "80"". */
  expected(what: string, value: unknown): undefined {
    return this.wrong(`must be ${what}, not ${shownValue(value)}`)
  }

  warn(message: string): void {
    this.#findings.warnings.push({ place: this.place, message })
  }
}

/** Reads a value; undefined for what is wrong or says nothing. */
export type Reader<T = unknown> = (value: unknown, spot: Spot) => T | undefined

/** What a message says of a value that is none of those wanted. */
function shownValue(value: unknown): string {
  if (value === null || value === undefined) return 'nothing'
  if (value instanceof Numeral) return value.written
  if (typeof value === 'object') return Array.isArray(value) ? 'a list' : 'a mapping'
  if (typeof value !== 'string') return String(value)
  const short =
    value.length > shownCharactersMax ? `${value.slice(0, shownCharactersMax)}...` : value
  const isOdd = /:[\u00a0\u2000-\u200b\u3000]/.test(value)
  return `${JSON.stringify(short)}${isOdd ? ', whose space after the colon is none for YAML: type it again' : ''}`
}

const shownCharactersMax = 80

export const text: Reader<string> = (value, spot) => {
  if (typeof value === 'string') return value
  const written = isNumber(value) || typeof value === 'boolean' ? shownValue(value) : undefined
  if (written === undefined) return spot.expected('a string', value)
  return spot.wrong(`must be a string: put ${written} in quotes`)
}

/** A text that names something: an empty one, mostly of a variable that is not set, names nothing. */
export const nameText: Reader<string> = (value, spot) => {
  const name = text(value, spot)
  return name === '' ? spot.wrong('is empty') : name
}

export function isNumber(value: unknown): value is number | Numeral {
  return typeof value === 'number' || value instanceof Numeral
}

/** A text or number, as text. */
export const scalar: Reader<string> = (value, spot) => {
  if (!isNumber(value)) return text(value, spot)
  if (value instanceof Numeral && /^[-+]?0\w|_/.test(value.written)) {
    const name = formatPlace(spot.place)
    spot.warn(
      `${name}: ${value.written} is the number ${value}; put it in quotes to keep it as it is`,
    )
  }
  return String(value)
}

export const whole: Reader<number> = (value, spot) => {
  const isDigits = isNumber(value) || (typeof value === 'string' && /^[-+]?\d+$/.test(value))
  const number = isDigits ? Number(String(value)) : Number.NaN
  if (Number.isSafeInteger(number)) return number
  const isLarge = Math.abs(number) > Number.MAX_SAFE_INTEGER
  return spot.expected(isLarge ? `at most ${Number.MAX_SAFE_INTEGER}` : 'an integer', value)
}

/** A whole number that is not negative. */
export const count: Reader<number> = (value, spot) => {
  const number = whole(value, spot)
  return number !== undefined && number < 0 ? spot.wrong(`must not be negative: ${number}`) : number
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

/** Passes on whatever stands there. */
export const anything: Reader = (value) => value ?? undefined

/**
 * A text that another function understands, which throws when it does not. With `what`, "a size such
 * as 512M", it may be a number too, and the message says that instead of the function's own.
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
      return spot.wrong(`is invalid: ${error.message}`)
    }
  }
}

/** One of some texts. */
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

/** Names that a user may choose, and how to say which they are. */
export interface Names {
  readonly pattern: RegExp
  readonly allowed: string
}

const anyName: Names = { pattern: /^[\s\S]+$/, allowed: 'it cannot be empty' }

/** A mapping with names that the user chooses, sorted. */
export function named<T>(
  item: Reader<T>,
  { pattern, allowed }: Names = anyName,
): Reader<Readonly<Record<string, T>>> {
  return (value, spot) => {
    if (!isMapping(value)) return spot.expected('a mapping', value)
    const entries = Object.entries(value).flatMap(([key, each]) => {
      if (!pattern.test(key)) {
        spot.at(key).wrong(`is no valid name: ${allowed}`)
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

/** What a table says of its fields besides how they are read. */
export interface TableOptions {
  /** Fields whose zeros and empties say something, and are kept. */
  readonly kept?: readonly string[]
  readonly required?: readonly string[]
  /** Fields that Swarm has no place for, and what to do instead. */
  readonly refused?: Readonly<Record<string, string>>
  /** Other fields are passed over, with a warning: docker does so, and other tools write some. */
  readonly isOpen?: boolean
}

/**
 * A mapping with fields of ours; the result has them in the table's order, without empty ones. Fields x-... may be
 * added anywhere, and are kept as they are, sorted.
 */
export function table(
  fields: Readonly<Record<string, Reader>>,
  options: TableOptions = {},
): Reader<Readonly<Record<string, unknown>>> {
  const { kept = [], required = [], isOpen = false } = options
  return (value, spot) => {
    if (!isMapping(value)) return spot.expected('a mapping', value)
    const extras = Object.entries(value).filter(([key]) => key.startsWith('x-'))
    for (const key of Object.keys(value)) {
      if (Object.hasOwn(fields, key) || key.startsWith('x-')) continue
      const here = spot.at(key)
      if (!isOpen) here.wrong(refusal(key, fields, options))
      // Without the place, so that twenty volumes give one line.
      else here.warn(`ignoring ${spot.place.findLast((part) => typeof part === 'string')}.${key}`)
    }
    for (const key of required) if (value[key] === undefined) spot.wrong(`lacks ${key}`)
    const read = Object.entries(fields).flatMap(([key, reader]) => {
      // `ports:` with nothing behind it says nothing.
      if (!Object.hasOwn(value, key) || value[key] === null) return []
      const field = reader(value[key], spot.at(key))
      return field === undefined || (isZero(field) && !kept.includes(key)) ? [] : [[key, field]]
    })
    return Object.fromEntries([...read, ...extras.toSorted(byName)])
  }
}

/** Reads `name:` with nothing behind it as an empty mapping. */
export function orEmpty<T>(reader: Reader<T>): Reader<T> {
  return (value, spot) => reader(value ?? {}, spot)
}

function refusal(
  key: string,
  fields: Readonly<Record<string, Reader>>,
  { refused = {} }: TableOptions,
): string {
  if (Object.hasOwn(refused, key)) return `is not supported: ${refused[key]}`
  const [similar] = similarNames(key, Object.keys(fields))
  return `is not allowed here${similar === undefined ? '' : `: did you mean ${similar}?`}`
}

/** What says no more than absence does. */
export function isZero(value: unknown): boolean {
  if (Array.isArray(value)) return value.length === 0
  if (typeof value === 'object' && value !== null) return Object.keys(value).length === 0
  return value === undefined || value === null || value === '' || value === 0 || value === false
}
