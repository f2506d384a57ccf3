// Tests the formatting of numbers, times and image names.

import t from 'tap'
import {
  formatByteRate,
  formatPercent,
  formatRate,
  formatTimeOfDay,
  shortImage,
  versionOf,
} from '../../../../agent/web-ui/browser/words.ts'

t.test("times of day are in the cluster's zone, and have all their digits", async (t) => {
  const clock = { nowMs: 0, utcOffsetMs: 5.5 * 3_600_000 }
  t.same(
    [0, 500, 61_007.9].map((atMs) => formatTimeOfDay(atMs, clock, 'milliseconds')),
    ['05:30:00.000', '05:30:00.500', '05:31:01.007'],
  )
  t.equal(formatTimeOfDay(0, clock, 'minutes'), '05:30')
})

t.test('small values are not rounded to zero', async (t) => {
  t.same([0, 0.003, 0.46, 1.12].map(formatPercent), ['0 %', '0.3 %', '46 %', '112 %'])
  t.same([0, 0.24, 9.96, 38.4].map(formatRate), ['0/s', '0.2/s', '10/s', '38/s'])
  t.same([12, 999.6, 2e6].map(formatByteRate), ['12 B/s', '1 kB/s', '2 MB/s'])
})

t.test('a registry port is not mistaken for a tag, nor a user name for a registry', async (t) => {
  const digest = `@sha256:${'ab'.repeat(32)}`
  t.same(['r:5000/web', `r:5000/web:2.4${digest}`, `web${digest}`].map(versionOf), [
    'latest',
    '2.4',
    'abababababab',
  ])
  t.same(['r.example/shop/web:1', 'valkey/valkey:8.1', 'pg:17.2'].map(shortImage), [
    'shop/web:1',
    'valkey/valkey:8.1',
    'pg:17.2',
  ])
})
