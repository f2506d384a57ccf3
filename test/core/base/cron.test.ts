// Tests the parsing of cron expressions and the times at which they fire.

import t from 'tap'
import { nextTime, parseCron } from '../../../core/base/cron.ts'
import { formatTime, parseTime } from '../../../core/base/time.ts'

/** Returns the next `count` times after `after`, in RFC 3339 format. */
function times(line: string, after: string, count: number): string[] {
  const found: string[] = []
  let atMs = parseTime(after) ?? Number.NaN
  while (found.length < count) {
    const next = nextTime(parseCron(line), atMs)
    if (next === undefined) return found
    found.push(formatTime(next))
    atMs = next
  }
  return found
}

t.test('a cron expression fires at the expected times, in order', async (t) => {
  const rows: readonly (readonly [line: string, after: string, want: readonly string[]])[] = [
    ['* * * * *', '2026-12-17T14:30:59.5Z', ['2026-12-17T14:31:00Z', '2026-12-17T14:32:00Z']],
    ['15 3 * * *', '2026-12-31T03:15:00Z', ['2027-01-01T03:15:00Z', '2027-01-02T03:15:00Z']],
    ['*/25 8,20 * * *', '2026-01-01T08:30:00Z', ['2026-01-01T08:50:00Z', '2026-01-01T20:00:00Z']],
    ['5/30 0 * * *', '2026-01-01T00:00:00Z', ['2026-01-01T00:05:00Z', '2026-01-01T00:35:00Z']],
    ['0 9 * * mon-fri', '2026-12-18T09:00:00Z', ['2026-12-21T09:00:00Z', '2026-12-22T09:00:00Z']],
    ['0 0 * * 7', '2026-12-17T00:00:00Z', ['2026-12-20T00:00:00Z', '2026-12-27T00:00:00Z']],
    ['0 0 29 feb *', '2097-01-01T00:00:00Z', ['2104-02-29T00:00:00Z']],
    ['0 0 13 * fri', '2026-12-17T00:00:00Z', ['2026-12-18T00:00:00Z', '2026-12-25T00:00:00Z']],
    ['0 0 */2 * mon', '2026-12-17T00:00:00Z', ['2026-12-21T00:00:00Z', '2027-01-11T00:00:00Z']],
    ['@monthly', '2026-12-17T00:00:00Z', ['2027-01-01T00:00:00Z', '2027-02-01T00:00:00Z']],
    ['TZ=+05:30 0 0 * * *', '2026-12-17T00:00:00Z', ['2026-12-17T18:30:00Z']],
    ['CRON_TZ=-03 0 22 * * *', '2026-12-17T00:59:00Z', ['2026-12-17T01:00:00Z']],
    ['0 0 30 2 *', '2026-12-17T00:00:00Z', []],
  ]
  for (const [line, after, want] of rows) {
    t.same(times(line, after, want.length || 1), want, `${line} after ${after}`)
  }
})

t.test(
  'an invalid cron expression is rejected with the field and its allowed values',
  async (t) => {
    const rows: readonly (readonly [line: string, message: RegExp])[] = [
      ['', /expected five fields/],
      ['0 3 * *', /expected five fields/],
      ['60 * * * *', /invalid minute "60": use 0 to 59, a-b, a,b or \*\/n/],
      ['* 5-3 * * *', /hour "5-3"/],
      ['* * 0 * *', /day of the month "0": use 1 to 31/],
      ['* * * foo *', /month "foo": use 1 to 12, or jan to dec/],
      ['* * * * 1,', /day of the week "1,"/],
      ['*/0 * * * *', /minute/],
      ['TZ=+15:00 0 3 * * *', /time zone "\+15:00": use a name such as TZ=Europe\/Berlin, or an/],
      ['TZ=Europe/ 0 3 * * *', /time zone "Europe\/"/],
    ]
    for (const [line, message] of rows) t.throws(() => parseCron(line), { message }, line)
  },
)
