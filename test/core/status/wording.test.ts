// Tests the formatting of ages, times of day and sizes at the boundaries of their units.

import t from 'tap'
import {
  formatAge,
  formatBytes,
  formatClock,
  formatHeadline,
} from '../../../core/status/wording.ts'

t.test('an age has one unit', async (t) => {
  const ages = [-5, 2_000, 89_000, 90_000, 14 * 60_000, 96 * 60_000, 36 * 3_600_000]
  t.same(ages.map(formatAge), ['0 s', '2 s', '89 s', '2 min', '14 min', '2 h', '2 days'])
})

t.test('a size never has four digits before its unit', async (t) => {
  const sizes = [0, 999_499, 999_500, 412e6, 999.5e6, 1.9e9, 9.96e9]
  t.same(sizes.map(formatBytes), ['0 kB', '999 kB', '1 MB', '412 MB', '1.0 GB', '1.9 GB', '10 GB'])
})

t.test(
  "a time of day is local, and includes its date if it could be mistaken for today's",
  async (t) => {
    const atMs = Date.UTC(2026, 10, 11, 23, 58)
    t.equal(formatClock(atMs, { nowMs: atMs + 60_000 }), '23:58')
    t.equal(formatClock(atMs, { nowMs: atMs, utcOffsetMs: 3_600_000 }), '00:58')
    t.equal(formatClock(atMs, { nowMs: atMs + 864e5, utcOffsetMs: 3_600_000 }), '2026-11-12 00:58')
  },
)

t.test('the headline counts the problems', async (t) => {
  t.same([0, 1, 3].map(formatHeadline), ['No problems', '1 problem', '3 problems'])
})
