// Computes time zone offsets. Named zones use the ICU data built into Node, so the results do not
// depend on the machine's zone files.

import type { ZoneOffset } from '../../core/base/time-zone.ts'

/**
 * Caches a formatter for each lower-case zone name, because creating a formatter is slow. The cache
 * needs no limit, because there are only about 600 zones.
 */
const formats = new Map<string, Intl.DateTimeFormat>()

/** Returns a zone's offset from UTC in milliseconds, or undefined for an unknown zone. */
export const zoneOffset: ZoneOffset = (zone, atMs) => {
  const text = formatOf(zone)?.format(atMs)
  if (text === undefined) return undefined
  // The text looks like "1/1/1970, GMT", "..., GMT+05:45" or "..., GMT-00:44:30".
  const [, sign, hours = 0, minutes = 0, seconds = 0] =
    /GMT(?:([+-])(\d+):(\d+)(?::(\d+))?)?$/.exec(text) ?? []
  const ms = ((Number(hours) * 60 + Number(minutes)) * 60 + Number(seconds)) * 1000
  return sign === '-' ? -ms : ms
}

/** Returns this machine's offset from UTC in milliseconds. */
export function localOffsetMs(atMs: number): number {
  return 0 - new Date(atMs).getTimezoneOffset() * 60_000
}

function formatOf(zone: string): Intl.DateTimeFormat | undefined {
  const key = zone.toLowerCase()
  const known = formats.get(key)
  if (known !== undefined) return known
  try {
    const format = new Intl.DateTimeFormat('en-US', { timeZone: zone, timeZoneName: 'longOffset' })
    formats.set(key, format)
    return format
  } catch (error) {
    if (error instanceof RangeError) return undefined
    throw error
  }
}
