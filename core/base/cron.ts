// Parses cron expressions as described in crontab(5), and computes when they fire.
//
//   15 3 * * mon-fri     minute  hour  day of the month  month  day of the week
//   */10 8-17 1,15 * *   each field: *, a value, a range, a list, and steps
//   @daily               and @hourly, @weekly, @monthly, @yearly
//
// As in cron, if both the day of the month and the day of the week are restricted, a day only needs
// to match one of them. Times are in UTC unless the expression starts with a time zone
// (`TZ=Europe/Berlin 15 3 * * *`) or an offset (`TZ=+02:00`).
//
// A daily time still fires exactly once when daylight saving time starts or stops. A skipped time
// is delayed by the length of the clock change, and a repeated time fires on its first occurrence.
// An expression for every hour (`*/10 * * * *`) also fires during the repeated hour.

import { CodedError } from './error.ts'
import { civil } from './time.ts'
import { localToAbsoluteTimes, noZones, wallClock, type ZoneOffset } from './time-zone.ts'

export interface Cron {
  readonly minutes: ReadonlySet<number>
  readonly hours: ReadonlySet<number>
  readonly days: ReadonlySet<number>
  readonly months: ReadonlySet<number>
  /** The days of the week, where 0 is Sunday. */
  readonly weekdays: ReadonlySet<number>
  /** True if a day only needs to match either `days` or `weekdays`. */
  readonly isEitherDay: boolean
  /** The name of a time zone, or a fixed offset in minutes ahead of UTC. */
  readonly zone: string | number
}

interface CronField {
  readonly name: string
  readonly least: number
  readonly most: number
  /** The names of the values, starting with the name for `least`. */
  readonly words?: readonly string[]
}

const months = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec']
const weekdays = ['sun', 'mon', 'tue', 'wed', 'thu', 'fri', 'sat']

const fields: readonly CronField[] = [
  { name: 'minute', least: 0, most: 59 },
  { name: 'hour', least: 0, most: 23 },
  { name: 'day of the month', least: 1, most: 31 },
  { name: 'month', least: 1, most: 12, words: months },
  { name: 'day of the week', least: 0, most: 7, words: weekdays },
]

const nicknames: Readonly<Record<string, string>> = {
  '@yearly': '0 0 1 1 *',
  '@annually': '0 0 1 1 *',
  '@monthly': '0 0 1 * *',
  '@weekly': '0 0 * * 0',
  '@daily': '0 0 * * *',
  '@midnight': '0 0 * * *',
  '@hourly': '0 * * * *',
}

/** The hint that is shown for an invalid time zone. */
export const zoneExamples =
  'use a name such as TZ=Europe/Berlin, or an offset from UTC such as TZ=+02:00'

const dayMs = 86_400_000
/**
 * Limits the search for the next run. The rarest date, 29 February, occurs at least once in eight
 * years.
 */
const daysSearched = 8 * 366 + 1

/**
 * Parses a cron expression. Throws `invalid-argument` with a message that names the invalid field
 * and lists its allowed values.
 */
export function parseCron(text: string): Cron {
  const [, zone, line = ''] = /^(?:(?:CRON_)?TZ=(\S+)\s+)?(.*)$/s.exec(text.trim()) ?? []
  const plain = (line.startsWith('@') ? nicknames[line.toLowerCase()] : undefined) ?? line
  const parts = plain.split(/\s+/)
  if (parts.length !== fields.length) {
    throw invalidCron(text, `expected five fields (minute hour day month weekday), or @daily`)
  }
  const sets = fields.map((field, index) => parseField(text, field, parts[index] ?? ''))
  const [minutes, hours, days, inMonths, onWeekdays] = sets as [
    ...[Set<number>, Set<number>, Set<number>, Set<number>, Set<number>],
  ]
  if (onWeekdays.delete(7)) onWeekdays.add(0)
  const isNarrowed = (index: number): boolean => !(parts[index] ?? '').startsWith('*')
  return {
    minutes,
    hours,
    days,
    months: inMonths,
    weekdays: onWeekdays,
    isEitherDay: isNarrowed(2) && isNarrowed(4),
    zone: zone === undefined ? 0 : parseZone(text, zone),
  }
}

/** Parses a time zone name or offset. Does not check that a named zone exists. */
function parseZone(text: string, zone: string): string | number {
  if (/^(utc|gmt|z)$/i.test(zone)) return 0
  if (/^[a-z][\w+-]*(\/[\w+-]+)*$/i.test(zone)) return zone
  const [, sign, hours = '', minutes = '0'] = /^([+-])(\d\d):?([0-5]\d)?$/.exec(zone) ?? []
  if (sign === undefined || Number(hours) > 14) {
    throw invalidCron(text, `time zone "${zone}": ${zoneExamples}`)
  }
  return (Number(hours) * 60 + Number(minutes)) * (sign === '-' ? -1 : 1)
}

function parseField(text: string, field: CronField, part: string): Set<number> {
  const values = new Set<number>()
  const { name, least, most, words = [] } = field
  const refuse = (): CodedError => {
    const known = words.length === 0 ? '' : `, or ${words[0]} to ${words.at(-1)}`
    return invalidCron(
      text,
      `invalid ${name} "${part}": use ${least} to ${most}${known}, a-b, a,b or */n`,
    )
  }
  const read = (word: string): number => {
    const index = words.indexOf(word.toLowerCase())
    if (index >= 0) return least + index
    const value = /^\d{1,2}$/.test(word) ? Number(word) : Number.NaN
    if (!(value >= least && value <= most)) throw refuse()
    return value
  }
  for (const item of part.split(',')) {
    const [, range = '', from = '', to, step] =
      /^(\*|([^-/]+)(?:-([^-/]+))?)(?:\/(\d{1,2}))?$/.exec(item) ?? []
    if (range === '' || step === '0' || step === '00') throw refuse()
    const first = range === '*' ? least : read(from)
    // A single value with a step starts a range. For example, "5/15" covers the range from 5 to the
    // field's maximum, in steps of 15.
    const last = to !== undefined ? read(to) : range !== '*' && step === undefined ? first : most
    if (last < first) {
      const parts = `${first}-${most},${least}-${last}`
      throw invalidCron(
        text,
        `invalid ${name} "${part}": a range cannot wrap around, so write ${parts}`,
      )
    }
    for (let value = first; value <= last; value += Number(step ?? 1)) values.add(value)
  }
  return values
}

function invalidCron(text: string, why: string): CodedError {
  return new CodedError('invalid-argument', `"${text}" is not a cron expression: ${why}`)
}

/**
 * Returns the first time after `afterMs` at which the expression fires. Returns undefined if the
 * expression never fires (for example, on 30 February), or if `zoneOffset` does not know the
 * expression's time zone.
 */
export function nextTime(
  cron: Cron,
  afterMs: number,
  zoneOffset: ZoneOffset = noZones,
): number | undefined {
  const { zone } = cron
  const offsetMs = typeof zone === 'number' ? zone * 60_000 : zoneOffset(zone, afterMs)
  if (offsetMs === undefined) return undefined
  const offsetAt = (atMs: number): number =>
    typeof zone === 'number' ? offsetMs : (zoneOffset(zone, atMs) ?? offsetMs)
  // Start the search one day early. Yesterday's clock change may have skipped a scheduled time, and
  // that run may still be due.
  const firstDay = Math.floor((afterMs + offsetMs) / dayMs) - 1
  for (let day = firstDay; day <= firstDay + daysSearched; day++) {
    const found = firstOf(cron, { day, afterMs, offsetAt })
    // Check the next day too. A daylight saving change may delay one of this day's runs so much
    // that the next day's first run comes earlier.
    if (found < Infinity) return Math.min(found, firstOf(cron, { day: day + 1, afterMs, offsetAt }))
  }
  return undefined
}

/**
 * Returns the first time after `afterMs` at which the expression fires on the given day in local
 * time. Returns Infinity if there is no such time.
 */
function firstOf(
  cron: Cron,
  at: {
    readonly day: number
    readonly afterMs: number
    readonly offsetAt: (atMs: number) => number
  },
): number {
  if (!fitsDay(cron, at.day)) return Infinity
  const clock = wallClock(at.day, at.offsetAt)
  const isEveryHour = cron.hours.size === 24
  let first = Infinity
  for (const hour of cron.hours) {
    for (const minute of cron.minutes) {
      const times = localToAbsoluteTimes(clock, at.day * dayMs + (hour * 60 + minute) * 60_000)
      for (const atMs of isEveryHour ? times : times.slice(0, 1)) {
        if (atMs > at.afterMs && atMs < first) first = atMs
      }
    }
  }
  return first
}

function fitsDay(cron: Cron, day: number): boolean {
  const date = civil(day)
  if (!cron.months.has(date.month)) return false
  // 1 January 1970 was a Thursday.
  const isWeekday = cron.weekdays.has((((day + 4) % 7) + 7) % 7)
  const isDay = cron.days.has(date.day)
  return cron.isEitherDay ? isDay || isWeekday : isDay && isWeekday
}
