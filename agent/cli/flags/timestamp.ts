// Parses times on the command line. A time is a duration ("42m" means 42 minutes ago), a full or
// partial RFC 3339 date, or a Unix timestamp.

import { notADuration, nsPerMs, readDuration } from '../../../core/base/time.ts'
import { invalid } from './invalid.ts'

const form =
  /^(\d{4})-(\d\d)-(\d\d)(?:T(\d\d)(?::(\d\d)(?::(\d\d)(?:\.(\d{1,9}))?)?)?)?(Z|[-+]\d\d:\d\d)?$/i

/**
 * Converts a time to the API's format, which is Unix seconds with an optional fraction. Throws
 * `invalid-argument`.
 */
export function parseTimestamp(text: string, nowMs: number): string {
  const ago = text === '0' ? undefined : readDuration(text)
  if (ago !== undefined) return String(Math.floor((nowMs - ago / nsPerMs) / 1000))
  const parts = form.exec(text)
  if (parts !== null) {
    const [, year, month, day, hour = '00', minute = '00', second = '00', fraction = ''] = parts
    const zone = parts[8] ?? localZone(text)
    const ms = Date.parse(
      `${year}-${month}-${day}T${hour}:${minute}:${second}${zone.toUpperCase()}`,
    )
    if (!Number.isNaN(ms)) return `${Math.floor(ms / 1000)}.${fraction.padEnd(9, '0')}`
  }
  if (/^\d+(\.\d+)?$/.test(text)) return text
  if (/^[\d.]+[a-z]/i.test(text)) throw invalid(notADuration(text))
  throw invalid(`failed to parse value as time or duration: ${JSON.stringify(text)}`)
}

/**
 * Returns this machine's UTC offset on the given date. The offset is used for times that have no
 * zone.
 */
function localZone(text: string): string {
  const minutes = -new Date(`${text.slice(0, 10)}T12:00:00`).getTimezoneOffset()
  const [hours, rest] = [Math.trunc(Math.abs(minutes) / 60), Math.abs(minutes) % 60]
  const two = (value: number): string => String(value).padStart(2, '0')
  return `${minutes < 0 ? '-' : '+'}${two(hours)}:${two(rest)}`
}
