// Formats times in --format templates. Go describes a time layout by writing out a reference date,
// as in `{{.CreatedAt.Format "2006-01-02"}}`.

import { makeStruct, type Struct } from '../../../core/template/go-print.ts'

const months = [
  ...['January', 'February', 'March', 'April', 'May', 'June', 'July', 'August', 'September'],
  ...['October', 'November', 'December'],
]
const days = ['Sunday', 'Monday', 'Tuesday', 'Wednesday', 'Thursday', 'Friday', 'Saturday']

/**
 * Matches the elements of a Go time layout. Where two elements share a prefix, the longer element
 * comes first.
 */
const parts =
  /January|Jan|Monday|Mon|MST|2006|-07:00|-0700|-07|Z07:00|Z0700|[.,](?:0+|9+)(?!\d)|0[1-6]|15|PM|pm|_2|[1-5]/g

/** Formats an RFC 3339 time according to a Go time layout. */
function formatTimeAs(time: string, layout: string): string {
  const { year, month, day, hour, minute, second, fraction, zone, weekday } = partsOf(time)
  const two = (number: number): string => String(number).padStart(2, '0')
  const hour12 = hour % 12 || 12
  const colonless = zone.replace(':', '')
  const texts: Readonly<Record<string, string>> = {
    2006: String(year).padStart(4, '0'),
    '06': two(year % 100),
    January: months[month - 1] ?? '',
    Jan: (months[month - 1] ?? '').slice(0, 3),
    '01': two(month),
    1: String(month),
    '02': two(day),
    2: String(day),
    _2: String(day).padStart(2),
    Monday: weekday,
    Mon: weekday.slice(0, 3),
    15: two(hour),
    '03': two(hour12),
    3: String(hour12),
    '04': two(minute),
    4: String(minute),
    '05': two(second),
    5: String(second),
    PM: hour < 12 ? 'AM' : 'PM',
    pm: hour < 12 ? 'am' : 'pm',
    MST: zone === '+00:00' ? 'UTC' : colonless,
    '-07:00': zone,
    '-0700': colonless,
    '-07': zone.slice(0, 3),
    'Z07:00': zone === '+00:00' ? 'Z' : zone,
    Z0700: zone === '+00:00' ? 'Z' : colonless,
  }
  return layout.replace(parts, (part) => {
    const text = texts[part]
    if (text !== undefined) return text
    const digits = fraction.padEnd(9, '0').slice(0, part.length - 1)
    if (part[1] === '0') return `${part[0]}${digits}`
    const short = digits.replace(/0+$/, '')
    return short === '' ? '' : `${part[0]}${short}`
  })
}

function partsOf(time: string) {
  const [, year, month, day, hour, minute, second, fraction = '', zone = 'Z'] =
    /^(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)(?:\.(\d+))?(Z|[-+]\d\d:\d\d)$/.exec(time) ?? []
  const date = new Date(`${year}-${month}-${day}T00:00:00Z`)
  return {
    year: Number(year ?? 1),
    month: Number(month ?? 1),
    day: Number(day ?? 1),
    hour: Number(hour ?? 0),
    minute: Number(minute ?? 0),
    second: Number(second ?? 0),
    fraction,
    zone: zone === 'Z' ? '+00:00' : zone,
    weekday: days[date.getUTCDay()] ?? 'Monday',
  }
}

/** Converts an RFC 3339 time to a struct that behaves like Go's time.Time in templates. */
export function makeTime(time: string): Struct {
  const { year, month, day, hour, minute, second, weekday } = partsOf(time)
  const ms = Date.parse(time)
  const fields = {
    Unix: Math.floor(ms / 1000),
    UnixMilli: ms,
    Year: year,
    Month: months[month - 1],
    Day: day,
    Hour: hour,
    Minute: minute,
    Second: second,
    Weekday: weekday,
    IsZero: time.startsWith('0001-01-01T00:00:00'),
    String: formatGoTime(time),
  }
  const methods = { Format: (layout: string) => formatTimeAs(time, layout) }
  return { ...makeStruct('time.Time', fields, methods), text: formatGoTime(time), json: time }
}

/** Formats an RFC 3339 time as Go prints it by default: "2026-11-22 14:21:23.8183 +0000 UTC". */
export function formatGoTime(time: string): string {
  const isTime = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[-+]\d\d:\d\d)$/.test(time)
  return isTime ? formatTimeAs(time, '2006-01-02 15:04:05.999999999 -0700 MST') : time
}
