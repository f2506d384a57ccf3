// Compares the built-in time zone rules with the system's, and tests cron schedules across clock
// changes.

import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import t from 'tap'
import { zoneOffset } from '../../../agent/base/time-zones.ts'
import { nextTime, parseCron } from '../../../core/base/cron.ts'
import { formatTime, parseTime } from '../../../core/base/time.ts'

const dayMs = 86_400_000
const zones = [
  ...['Europe/Berlin', 'Europe/Dublin', 'America/New_York', 'America/Havana', 'America/Nuuk'],
  ...['Australia/Lord_Howe', 'Asia/Kathmandu', 'Africa/Casablanca', 'Africa/Cairo'],
  ...['Pacific/Apia', 'Pacific/Chatham', 'Asia/Pyongyang', 'America/Caracas', 'Etc/GMT+12'],
]

function at(text: string): number {
  return parseTime(text) ?? Number.NaN
}

/** Returns the times at which a cron expression fires between `from` and `to`. */
function timesOf(line: string, from: string, to: string): string[] {
  const cron = parseCron(line)
  const found: string[] = []
  let next = nextTime(cron, at(from), zoneOffset)
  while (next !== undefined && next < at(to)) {
    found.push(formatTime(next))
    next = nextTime(cron, next, zoneOffset)
  }
  return found
}

const lack = existsSync('/usr/share/zoneinfo/Europe/Berlin') ? false : 'no tzdata here'

t.test("zone offsets match the system's from 2007 to 2025", { skip: lack }, async (t) => {
  const times: number[] = []
  for (let ms = at('2007-01-01T00:59:59Z'); ms < at('2026-01-01T00:00:00Z'); ms += 7 * 3_600_000) {
    times.push(ms)
  }
  const input = times.map((ms) => `@${ms / 1000}`).join('\n')
  for (const zone of zones) {
    const env = { ...process.env, TZ: zone }
    const options = { input, env, maxBuffer: 2 ** 26, encoding: 'utf8' } as const
    const offsets = execFileSync('date', ['--file', '-', '+%:::z'], options).trim().split('\n')
    const wrong = times.filter((ms, index) => {
      const [, sign, hours, minutes = 0] =
        /^([+-])(\d+)(?::(\d+))?$/.exec(offsets[index] ?? '') ?? []
      const minutesAhead = (Number(hours) * 60 + Number(minutes)) * (sign === '-' ? -1 : 1)
      return zoneOffset(zone, ms) !== minutesAhead * 60_000 + 0
    })
    t.same(wrong.slice(0, 3).map(formatTime), [], zone)
  }
})

t.test('zone names are case-insensitive, and an unknown zone has no offset', async (t) => {
  t.equal(zoneOffset('europe/berlin', 0), 3_600_000)
  t.equal(zoneOffset('Africa/Monrovia', 0), -2_670_000)
  t.equal(zoneOffset('Europe/Berln', 0), undefined)
})

t.test('a daily schedule fires once a day, even across clock changes', async (t) => {
  const rows: readonly (readonly [
    line: string,
    from: string,
    to: string,
    want: readonly string[],
  ])[] = [
    // Local 2:30 is skipped in March, at 1:00 UTC, and occurs twice in October.
    [
      ...(['TZ=Europe/Berlin 30 2 * * *', '2027-03-27T00:00:00Z', '2027-03-30T00:00:00Z'] as const),
      ['2027-03-27T01:30:00Z', '2027-03-28T01:30:00Z', '2027-03-29T00:30:00Z'],
    ],
    [
      ...(['TZ=Europe/Berlin 30 2 * * *', '2027-10-30T00:00:00Z', '2027-11-02T00:00:00Z'] as const),
      ['2027-10-30T00:30:00Z', '2027-10-31T00:30:00Z', '2027-11-01T01:30:00Z'],
    ],
    [
      ...(['CRON_TZ=America/New_York 30 1 * * *', '2026-11-01T00:00:00Z'] as const),
      ...(['2026-11-03T00:00:00Z', ['2026-11-01T05:30:00Z', '2026-11-02T06:30:00Z']] as const),
    ],
    // An hourly schedule fires in every elapsed hour, including the repeated hour.
    [
      ...(['TZ=America/New_York 0 * * * *', '2026-11-01T04:30:00Z'] as const),
      ...(['2026-11-01T07:30:00Z'] as const),
      ['2026-11-01T05:00:00Z', '2026-11-01T06:00:00Z', '2026-11-01T07:00:00Z'],
    ],
    // This zone shifts by half an hour: from 2:00 to 2:30, and back from 2:00 to 1:30.
    [
      ...(['TZ=Australia/Lord_Howe 15 2 * * *', '2026-10-02T16:00:00Z'] as const),
      ...(['2026-10-05T00:00:00Z', ['2026-10-03T15:45:00Z', '2026-10-04T15:15:00Z']] as const),
    ],
    [
      ...(['TZ=Australia/Lord_Howe 45 1 * * *', '2027-04-02T16:00:00Z'] as const),
      ...(['2027-04-04T16:00:00Z', ['2027-04-03T14:45:00Z', '2027-04-04T15:15:00Z']] as const),
    ],
    [
      ...(['TZ=Asia/Kathmandu 0 0 * * *', '2026-01-01T00:00:00Z', '2026-01-02T00:00:00Z'] as const),
      ['2026-01-01T18:15:00Z'],
    ],
    // This zone suspends summer time for Ramadan, from 15 February to 22 March.
    [
      ...(['TZ=Africa/Casablanca 30 2 * * *', '2026-02-14T00:00:00Z'] as const),
      ...(['2026-02-17T00:00:00Z'] as const),
      ['2026-02-14T01:30:00Z', '2026-02-15T01:30:00Z', '2026-02-16T02:30:00Z'],
    ],
    [
      ...(['TZ=Africa/Casablanca 30 2 * * *', '2026-03-21T00:00:00Z'] as const),
      ...(['2026-03-24T00:00:00Z'] as const),
      ['2026-03-21T02:30:00Z', '2026-03-22T02:30:00Z', '2026-03-23T01:30:00Z'],
    ],
    // This zone skipped 30 December 2011, so that day's run happens on the 31st.
    [
      ...(['TZ=Pacific/Apia 0 3 * * *', '2011-12-29T00:00:00Z', '2012-01-01T00:00:00Z'] as const),
      ['2011-12-29T13:00:00Z', '2011-12-30T13:00:00Z', '2011-12-31T13:00:00Z'],
    ],
    [
      ...(['TZ=Pacific/Apia 0 3 30 12 *', '2011-12-29T00:00:00Z', '2012-01-01T00:00:00Z'] as const),
      ['2011-12-30T13:00:00Z'],
    ],
    // Clocks move forward late in the evening, so the skipped run falls on the next UTC day.
    [
      ...(['TZ=America/Nuuk 59 22 * * *', '2026-03-28T00:00:00Z', '2026-03-30T03:00:00Z'] as const),
      ['2026-03-28T00:59:00Z', '2026-03-29T00:59:00Z', '2026-03-29T23:59:00Z'],
    ],
  ]
  for (const [line, from, to, want] of rows)
    t.same(timesOf(line, from, to), want, `${line}, ${from}`)
})

t.test(
  'in every tested zone, a daily schedule fires 365 times a year at its local time',
  async (t) => {
    for (const zone of zones) {
      for (const [hour, minute] of [
        [0, 0],
        [2, 30],
      ] as const) {
        const line = `TZ=${zone} ${minute} ${hour} * * *`
        const times = timesOf(line, '2026-01-01T12:00:01Z', '2027-01-01T12:00:01Z')
        t.equal(times.length, 365, line)
        const odd = times.filter((text) => {
          const localMs = at(text) + (zoneOffset(zone, at(text)) ?? 0)
          return localMs % dayMs !== (hour * 60 + minute) * 60_000
        })
        t.ok(odd.length <= 2, `${line}: ${odd}`)
      }
    }
  },
)
