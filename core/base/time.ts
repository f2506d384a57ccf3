// Parses and formats times and durations. Internally, times are milliseconds since 1970. As text,
// times use RFC 3339, and durations use Go's syntax with days, weeks and years as further units.

import { CodedError } from './error.ts'

export const nsPerMs = 1_000_000
export const nsPerSecond = 1_000_000_000
export const minuteMs = 60_000
export const hourMs = 60 * minuteMs
export const dayMs = 24 * hourMs
/** A clock that shows a time before 2026-01-01 has not been set. */
export const plausibleMsMin = 1_767_225_600_000

const unitNs: ReadonlyMap<string, number> = new Map([
  ['ns', 1],
  ['us', 1_000],
  ['µs', 1_000],
  ['μs', 1_000],
  ['ms', nsPerMs],
  ['s', nsPerSecond],
  ['m', minuteMs * nsPerMs],
  ['h', hourMs * nsPerMs],
  ['d', dayMs * nsPerMs],
  ['w', 7 * dayMs * nsPerMs],
  ['y', 365 * dayMs * nsPerMs],
])

/**
 * Converts a duration ("1m30s", "1.5h", "7d", "-2ms", "0") to nanoseconds, or returns undefined if
 * the text is invalid. This is the only parser of durations, which a tidy rule enforces.
 */
export function readDuration(text: string): number | undefined {
  let rest = text.replace(/^[-+]/, '')
  if (rest === '0') return 0
  let total = 0
  do {
    const [part = '', number, name = ''] = /^(\d+(?:\.\d*)?|\.\d+)([^\d.]+)/.exec(rest) ?? []
    const ns = unitNs.get(name)
    if (ns === undefined) return undefined
    total += Number(number) * ns
    rest = rest.slice(part.length)
  } while (rest !== '')
  return Number.isFinite(total) ? (text.startsWith('-') ? -1 : 1) * Math.round(total) : undefined
}

/** Works like `readDuration`, but throws `invalid-argument`. */
export function parseDuration(text: string): number {
  const ns = readDuration(text)
  if (ns === undefined) throw new CodedError('invalid-argument', notADuration(text))
  return ns
}

/** Returns the error text for an invalid duration. */
export function notADuration(text: string): string {
  return `${JSON.stringify(text)} is not a duration: write a number and a unit, as in 90s, 1h30m or 7d (the units are ms, s, m for minutes, h, d, w and y)`
}

/**
 * Rewrites a duration with days, weeks or years in hours, for Docker and for released agents. Any
 * other text is returned unchanged.
 */
export function withGoUnits(text: string): string {
  const ns = /[dwy]/.test(text) ? readDuration(text.trim()) : undefined
  return ns === undefined ? text : formatDuration(ns).replace(/h0m0s$/, 'h')
}

/** Formats nanoseconds as Go's Duration.String does: "1m30s", "1.5s", "0s". */
export function formatDuration(ns: number): string {
  if (ns === 0) return '0s'
  if (ns < 0) return `-${formatDuration(-ns)}`
  if (ns < 1_000) return `${ns}ns`
  if (ns < nsPerMs) return `${ns / 1_000}µs`
  if (ns < nsPerSecond) return `${ns / nsPerMs}ms`
  const hours = Math.floor(ns / unit('h'))
  const minutes = Math.floor((ns % unit('h')) / unit('m'))
  const seconds = ((ns % unit('m')) / nsPerSecond).toFixed(9).replace(/\.?0+$/, '')
  if (hours > 0) return `${hours}h${minutes}m${seconds}s`
  return minutes > 0 ? `${minutes}m${seconds}s` : `${seconds}s`
}

function unit(name: 'h' | 'm'): number {
  return unitNs.get(name) ?? 0
}

/**
 * The start of the year 1 and the end of the year 9999. RFC 3339 allows only four digits for the
 * year, and clients cannot parse longer years.
 */
const [timeMsMin, timeMsMax] = [-62_135_596_800_000, 253_402_300_799_999]

/**
 * Formats milliseconds as an RFC 3339 time in UTC, as Go does. A time outside the years 1 to 9999
 * is clamped.
 */
export function formatTime(ms: number): string {
  const shownMs = Math.min(timeMsMax, Math.max(timeMsMin, ms))
  const days = Math.floor(shownMs / 86_400_000)
  const { year, month, day } = civil(days)
  const rest = shownMs - days * 86_400_000
  const two = (value: number): string => String(Math.floor(value)).padStart(2, '0')
  const clock = `${two(rest / 3_600_000)}:${two((rest / 60_000) % 60)}:${two((rest / 1000) % 60)}`
  const fraction = Math.floor(rest % 1000)
  const decimals = fraction === 0 ? '' : `.${String(fraction).padStart(3, '0').replace(/0+$/, '')}`
  return `${String(year).padStart(4, '0')}-${two(month)}-${two(day)}T${clock}${decimals}Z`
}

/** Formats a time for messages, as in "2027-03-20 05:24:09 UTC". Text must be an RFC 3339 time in UTC. */
export function formatUtc(time: number | string, unit: 'second' | 'minute' = 'second'): string {
  const text = typeof time === 'number' ? formatTime(time) : time
  return `${text.slice(0, unit === 'second' ? 19 : 16).replace('T', ' ')} UTC`
}

/** Formats the UTC date, as in "2027-03-20". */
export function formatDay(ms: number): string {
  return formatTime(ms).slice(0, 10)
}

/** Converts days since 1970-01-01 to a Gregorian date (Howard Hinnant's civil_from_days). */
export function civil(days: number): { year: number; month: number; day: number } {
  const shifted = days + 719_468
  const era = Math.floor(shifted / 146_097)
  const dayOfEra = shifted - era * 146_097
  const yearOfEra = Math.floor(
    (dayOfEra -
      Math.floor(dayOfEra / 1_460) +
      Math.floor(dayOfEra / 36_524) -
      Math.floor(dayOfEra / 146_096)) /
      365,
  )
  const dayOfYear =
    dayOfEra - (365 * yearOfEra + Math.floor(yearOfEra / 4) - Math.floor(yearOfEra / 100))
  const monthShifted = Math.floor((5 * dayOfYear + 2) / 153)
  const day = dayOfYear - Math.floor((153 * monthShifted + 2) / 5) + 1
  const month = monthShifted < 10 ? monthShifted + 3 : monthShifted - 9
  return { year: yearOfEra + era * 400 + (month <= 2 ? 1 : 0), month, day }
}

/**
 * Parses an RFC 3339 time into whole milliseconds since 1970. Returns undefined if the text is
 * invalid.
 */
export function parseTime(text: string): number | undefined {
  const parts =
    /^(\d{4})-(\d\d)-(\d\d)[Tt](\d\d):(\d\d):(\d\d)(?:\.(\d+))?(?:[Zz]|([+-])(\d\d):(\d\d))$/.exec(
      text,
    )
  if (parts === null) return undefined
  const [year, month, day, hour, minute, second] = parts.slice(1, 7).map(Number)
  if (year === undefined || month === undefined || day === undefined) return undefined
  if (hour === undefined || minute === undefined || second === undefined) return undefined
  const days = daysOf({ year, month, day })
  const date = civil(days)
  if (date.month !== month || date.day !== day) return undefined
  if (hour > 23 || minute > 59 || second > 59) return undefined
  const fraction = Number((parts[7] ?? '').padEnd(3, '0').slice(0, 3))
  const zone = (Number(parts[9] ?? 0) * 60 + Number(parts[10] ?? 0)) * (parts[8] === '-' ? -1 : 1)
  return days * 86_400_000 + (hour * 60 + minute - zone) * 60_000 + second * 1_000 + fraction
}

/** Converts a Gregorian date to days since 1970-01-01 (Howard Hinnant's days_from_civil). */
function daysOf(date: { year: number; month: number; day: number }): number {
  const year = date.month <= 2 ? date.year - 1 : date.year
  const era = Math.floor(year / 400)
  const yearOfEra = year - era * 400
  const monthShifted = date.month + (date.month > 2 ? -3 : 9)
  const dayOfYear = Math.floor((153 * monthShifted + 2) / 5) + date.day - 1
  const dayOfEra = yearOfEra * 365 + Math.floor(yearOfEra / 4) - Math.floor(yearOfEra / 100)
  return era * 146_097 + dayOfEra + dayOfYear - 719_468
}

/**
 * Formats an approximate duration, such as "Less than a second", "5 seconds", "About an hour" or "3
 * weeks".
 */
export function formatHumanDuration(ms: number): string {
  const seconds = Math.trunc(ms / 1000)
  if (seconds < 1) return 'Less than a second'
  if (seconds === 1) return '1 second'
  if (seconds < 60) return `${seconds} seconds`
  const minutes = Math.trunc(ms / 60_000)
  if (minutes === 1) return 'About a minute'
  if (minutes < 60) return `${minutes} minutes`
  const hours = Math.trunc(ms / 3_600_000 + 0.5)
  if (hours === 1) return 'About an hour'
  if (hours < 48) return `${hours} hours`
  if (hours < 24 * 7 * 2) return `${Math.trunc(hours / 24)} days`
  if (hours < 24 * 30 * 2) return `${Math.trunc(hours / 24 / 7)} weeks`
  if (hours < 24 * 365 * 2) return `${Math.trunc(hours / 24 / 30)} months`
  return `${Math.trunc(Math.trunc(ms / 3_600_000) / 24 / 365)} years`
}
