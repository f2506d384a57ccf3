// Implements the built-in functions of Go templates, as used in `{{len .X}}` and `{{printf "%5d"
// .Y}}`.

import { CodedError } from '../base/error.ts'
import { formatGo, isMap, isNil, typeName } from './go-print.ts'
import { sprintf } from './go-printf.ts'
import { decodeGoText, encodeGoText } from './go-text.ts'

/** A function that templates can call. It throws a CodedError with Go's error message. */
export type TemplateFunction = (...values: readonly unknown[]) => unknown

/** The functions that short-circuit, and therefore do not evaluate all of their arguments. */
export const lazyFunctions = ['and', 'or']

/** Go's built-in template functions, except for those in `lazyFunctions`. */
export const baseFunctions: Readonly<Record<string, TemplateFunction>> = {
  print: (...values) => printed(values, ''),
  println: (...values) => `${values.map(formatGo).join(' ')}\n`,
  printf: (format, ...values) => sprintf(String(format), values),
  not: (value) => !isTrue(value),
  len: (value) => lengthOf(value),
  index: (value, ...keys) => keys.reduce(indexOne, value),
  slice: (value, from = 0, to) => sliced(value, Number(from), to),
  eq: (one, ...others) => others.some((other) => isSame(one, other)),
  ne: (one, other) => !isSame(one, other),
  lt: (one, other) => compare(one, other) < 0,
  le: (one, other) => compare(one, other) <= 0,
  gt: (one, other) => compare(one, other) > 0,
  ge: (one, other) => compare(one, other) >= 0,
  html: (...values) => printed(values, '').replace(/[\0&<>"']/g, (one) => entities[one] ?? one),
  js: (...values) => escapeScript(printed(values, '')),
  urlquery: (...values) => escapeQuery(printed(values, '')),
}

const entities: Readonly<Record<string, string>> = {
  '\0': '\ufffd',
  '&': '&amp;',
  '<': '&lt;',
  '>': '&gt;',
  '"': '&#34;',
  "'": '&#39;',
}

/** Escapes characters that could terminate a JavaScript string or the enclosing script element. */
function escapeScript(text: string): string {
  return text.replace(/[\\'"<>&=]|[^\P{C}\p{Cs}\x7f]|[^\P{Z} ]/gu, escapeForScript)
}

function escapeForScript(letter: string): string {
  if (/[\\'"]/.test(letter)) return `\\${letter}`
  const code = letter.codePointAt(0) ?? 0
  return `\\u${code.toString(16).toUpperCase().padStart(4, '0')}`
}

/** Escapes text like Go's url.QueryEscape. */
function escapeQuery(text: string): string {
  const escaped = Array.from(encodeGoText(text), (byte) => {
    const letter = String.fromCharCode(byte)
    if (/[\w.~-]/.test(letter)) return letter
    return byte === 0x20 ? '+' : `%${byte.toString(16).toUpperCase().padStart(2, '0')}`
  })
  return escaped.join('')
}

/**
 * Joins values like Go's fmt.Sprint, which adds a space between two values if neither is a string.
 */
function printed(values: readonly unknown[], start: string): string {
  return values.reduce<string>((text, value, at) => {
    const isApart = at > 0 && typeof value !== 'string' && typeof values[at - 1] !== 'string'
    return text + (isApart ? ' ' : '') + formatGo(value)
  }, start)
}

function lengthOf(value: unknown): number {
  if (typeof value === 'string') return encodeGoText(value).length
  if (Array.isArray(value)) return value.length
  if (isMap(value)) return Object.keys(value).length
  throw invalid(isNil(value) ? 'len of nil pointer' : `len of type ${typeName(value)}`)
}

function indexOne(value: unknown, key: unknown): unknown {
  if (Array.isArray(value)) {
    if (typeof key !== 'number')
      throw invalid(`cannot index slice/array with type ${typeName(key)}`)
    if (key < 0 || key >= value.length) throw invalid(`index out of range: ${key}`)
    return value[key]
  }
  if (isMap(value)) return Object.hasOwn(value, String(key)) ? value[String(key)] : ''
  if (isNil(value)) throw invalid('index of untyped nil')
  if (typeof value === 'string' && typeof key === 'number') {
    const byte = encodeGoText(value)[key]
    if (byte === undefined) throw invalid(`index out of range: ${key}`)
    return byte
  }
  throw invalid(`can't index item of type ${typeName(value)}`)
}

function sliced(value: unknown, from: number, to: unknown): unknown {
  const isText = typeof value === 'string'
  if (!isText && !Array.isArray(value)) throw invalid(`can't slice item of type ${typeName(value)}`)
  const items = isText ? encodeGoText(value) : value
  const end = typeof to === 'number' ? to : items.length
  const outside = [from, end].find((index) => index < 0 || index > items.length)
  if (outside !== undefined) throw invalid(`index out of range: ${outside}`)
  if (from > end) throw invalid(`invalid slice index: ${from} > ${end}`)
  return isText ? decodeGoText(encodeGoText(value).subarray(from, end)) : value.slice(from, end)
}

function isSame(one: unknown, other: unknown): boolean {
  if (isNil(one) || isNil(other)) return isNil(one) && isNil(other)
  if (typeof one === 'object' || typeof other === 'object') {
    throw invalid('non-comparable type: only basic values can be compared')
  }
  if (typeof one !== typeof other) throw invalid('incompatible types for comparison')
  return one === other
}

function compare(one: unknown, other: unknown): number {
  if (typeof one === 'number' && typeof other === 'number') return one - other
  if (typeof one === 'string' && typeof other === 'string') {
    return one < other ? -1 : one > other ? 1 : 0
  }
  throw invalid('incompatible types for comparison')
}

/** Reports whether a value counts as true in a template's `if`. */
export function isTrue(value: unknown): boolean {
  if (isNil(value) || value === false || value === 0 || value === '') return false
  if (Array.isArray(value)) return value.length > 0
  return isMap(value) ? Object.keys(value).length > 0 : true
}

function invalid(message: string): CodedError {
  return new CodedError('invalid-argument', message)
}
