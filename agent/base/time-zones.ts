// Time zones: the rules that came with Node (ICU), so that they are those of this executable, not of the machine.

import type { ZoneOffset } from '../../core/base/time-zone.ts'

/** Zone in lower case -> what knows its clocks. Making one takes long; there are some 600 zones. */
const formats = new Map<string, Intl.DateTimeFormat>()

/** How far ahead of UTC the clocks of a zone are. */
export const zoneOffset: ZoneOffset = (zone, atMs) => {
  const text = formatOf(zone)?.format(atMs)
  if (text === undefined) return undefined
  // "1/1/1970, GMT", "..., GMT+05:45", "..., GMT-00:44:30"
  const [, sign, hours = 0, minutes = 0, seconds = 0] =
    /GMT(?:([+-])(\d+):(\d+)(?::(\d+))?)?$/.exec(text) ?? []
  const ms = ((Number(hours) * 60 + Number(minutes)) * 60 + Number(seconds)) * 1000
  return sign === '-' ? -ms : ms
}

/** How far ahead of UTC the clocks of this machine are. */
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
