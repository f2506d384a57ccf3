// Parses and formats the resource amounts of flags and Compose files, such as "512m" of memory or "0.5" CPUs.

import { CodedError } from './error.ts'

const powers: Readonly<Record<string, number>> = { k: 1, m: 2, g: 3, t: 4, p: 5 }

/**
 * Parses a size such as "64m", "1.5GiB" or "1024" into bytes, using powers of 1024. Throws
 * `invalid-argument`.
 */
export function parseMemoryBytes(text: string): number {
  const invalid = (what: string): CodedError => new CodedError('invalid-argument', what)
  const at = Math.max(...[...'01234567890. '].map((digit) => text.lastIndexOf(digit)))
  if (at < 0) throw invalid(`invalid size: '${text}'`)
  const number = text[at] === ' ' ? text.slice(0, at) : text.slice(0, at + 1)
  const suffix = text.slice(at + 1).toLowerCase()
  if (!/^[-+]?(\d+\.?\d*|\.\d+)$/.test(number)) {
    throw invalid(`strconv.ParseFloat: parsing ${JSON.stringify(number)}: invalid syntax`)
  }
  const size = Number(number)
  if (size < 0) throw invalid(`invalid size: '${text}'`)
  if (suffix === '' || suffix === 'b') return Math.trunc(size)
  const power = powers[suffix.charAt(0)]
  if (power === undefined || !/^.(b|ib)?$/.test(suffix))
    throw invalid(`invalid suffix: '${suffix}'`)
  return Math.trunc(size * 1024 ** power)
}

/** Formats a size without rounding, in the largest unit that divides it: "64MiB", "1536MiB", "1000B". */
export function formatMemoryBytes(bytes: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  const power = units.findLastIndex((_unit, at) => bytes % 1024 ** at === 0)
  return power > 0 && bytes > 0 ? `${bytes / 1024 ** power}${units[power]}` : `${bytes}B`
}

/**
 * Parses a decimal or a fraction into units of 10^-9 CPUs. Rejects values that are too precise,
 * such as "1/3".
 */
export function parseNanoCpus(text: string): number {
  const parts = /^([-+]?)(\d*)(?:\.(\d*))?(?:[eE]([-+]?\d+))?(?:\/(\d+))?$/.exec(text)
  const [, sign = '', whole = '', decimals = '', exponent = '0', divisor = '1'] = parts ?? []
  if (parts === null || whole + decimals === '' || Number(divisor) === 0) {
    throw new CodedError('invalid-argument', `failed to parse ${text} as a rational number`)
  }
  const shift = 9 + Number(exponent) - decimals.length
  const digits = BigInt(whole + decimals)
  const [top, bottom] =
    shift >= 0
      ? [digits * 10n ** BigInt(Math.min(shift, 40)), BigInt(divisor)]
      : [digits, BigInt(divisor) * 10n ** BigInt(Math.min(-shift, 40))]
  if (top % bottom !== 0n) throw new CodedError('invalid-argument', 'value is too precise')
  return Number(top / bottom) * (sign === '-' ? -1 : 1)
}
