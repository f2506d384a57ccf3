// Parses numeric and boolean flag values with the rules and error messages of Go's strconv package.

import { CodedError } from '../../../core/base/error.ts'
import { nsPerSecond, parseDuration } from '../../../core/base/time.ts'

/**
 * The base and bit size of an integer. Base 0 means that the number's prefix determines the base.
 */
export interface NumberForm {
  readonly base: 0 | 8 | 10
  readonly bits: 16 | 32 | 64
}

/**
 * Parses a non-negative integer. Throws errors such as `strconv.ParseUint: parsing "x": invalid
 * syntax`.
 */
export function parseUint(text: string, form: NumberForm): number {
  const value = wholeNumber(text, form.base)
  if (value === undefined) throw failed('ParseUint', text, 'invalid syntax')
  if (value >= 1n << BigInt(form.bits)) throw failed('ParseUint', text, 'value out of range')
  return Number(value)
}

/** Parses an integer with an optional sign. */
export function parseInt64(text: string, form: NumberForm): number {
  const magnitude = wholeNumber(text.replace(/^[-+]/, ''), form.base)
  if (magnitude === undefined) throw failed('ParseInt', text, 'invalid syntax')
  const value = text.startsWith('-') ? -magnitude : magnitude
  const bound = 1n << BigInt(form.bits - 1)
  if (value >= bound || value < -bound) throw failed('ParseInt', text, 'value out of range')
  return Number(value)
}

const anyBase = { base: 0, bits: 64 } as const
/**
 * Parses the non-negative integer of a flag such as --replicas. The prefixes 0x, 0o and 0b select
 * the base.
 */
export const readUint = (text: string): number => parseUint(text, anyBase)
/** Works like `readUint`, but allows a sign. */
export const readInt = (text: string): number => parseInt64(text, anyBase)

/** Parses a flag for which Docker takes whole seconds. It accepts a duration too, and rounds up. */
export function readSeconds(text: string): number {
  const isInteger = wholeNumber(text.replace(/^[-+]/, ''), 0) !== undefined
  return isInteger ? readInt(text) : Math.ceil(parseDuration(text) / nsPerSecond)
}

function wholeNumber(text: string, base: 0 | 8 | 10): bigint | undefined {
  if (base === 10) return /^\d+$/.test(text) ? BigInt(text) : undefined
  if (base === 8) return /^[0-7]+$/.test(text) ? BigInt(`0o${text}`) : undefined
  const plain = /^[0-9a-zA-Z]+(_[0-9a-zA-Z]+)*$/.test(text) ? text.replaceAll('_', '') : ''
  if (/^0[xX][0-9a-fA-F]+$|^0[bB][01]+$|^0[oO][0-7]+$/.test(plain)) return BigInt(plain)
  if (/^0[0-7]+$/.test(plain)) return BigInt(`0o${plain.slice(1)}`)
  return /^(0|[1-9]\d*)$/.test(plain) ? BigInt(plain) : undefined
}

/** Parses a decimal floating-point number. */
export function parseFloat32(text: string): number {
  if (!/^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?$/.test(text)) {
    throw failed('ParseFloat', text, 'invalid syntax')
  }
  return Number(text)
}

const switches: Readonly<Record<string, boolean>> = {
  '1': true,
  t: true,
  T: true,
  TRUE: true,
  true: true,
  True: true,
  '0': false,
  f: false,
  F: false,
  FALSE: false,
  false: false,
  False: false,
}

/** Parses a boolean such as true, false, 1, 0, t or f. */
export function parseBool(text: string): boolean {
  const value = Object.hasOwn(switches, text) ? switches[text] : undefined
  if (value === undefined) throw failed('ParseBool', text, 'invalid syntax')
  return value
}

/** `detail.why` lets a caller write its own sentence. */
function failed(name: string, text: string, why: string): CodedError {
  const message = `strconv.${name}: parsing ${JSON.stringify(text)}: ${why}`
  return new CodedError('invalid-argument', message, { detail: { why } })
}
