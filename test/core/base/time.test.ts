// Tests the parsing and formatting of RFC 3339 times and Go durations.

import t from 'tap'
import {
  formatDuration,
  formatTime,
  formatUtc,
  notADuration,
  parseDuration,
  parseTime,
  withGoUnits,
} from '../../../core/base/time.ts'
import { fc } from '../../support/fast-check.ts'

t.test('times are parsed according to RFC 3339', async (t) => {
  const cases: readonly (readonly [string, number | undefined])[] = [
    ['1970-01-01T00:00:00Z', 0],
    ['2026-11-22T14:25:05.027228343Z', 1_795_357_505_027],
    ['2026-11-22T15:25:05.027+01:00', 1_795_357_505_027],
    ['2026-11-22T13:55:05.0279-00:30', 1_795_357_505_027],
    ['0001-01-01T00:00:00Z', -62_135_596_800_000],
    ['2024-02-29T00:00:00z', 1_709_164_800_000],
    ['2023-02-29T00:00:00Z', undefined],
    ['2023-13-01T00:00:00Z', undefined],
    ['2023-01-01T24:00:00Z', undefined],
    ['2023-01-01T00:00:60Z', undefined],
    ['2023-01-01 00:00:00Z', undefined],
    ['2023-01-01T00:00:00', undefined],
    ['', undefined],
  ]
  for (const [text, want] of cases) t.equal(parseTime(text), want, text)
})

t.test('any time in the years 1 to 9999 survives a round trip', async (t) => {
  fc.assert(
    fc.property(fc.integer({ min: -62_135_596_800_000, max: 253_402_300_799_999 }), (ms) => {
      const text = formatTime(ms)
      return parseTime(text) === ms && Date.parse(text) === ms
    }),
    { numRuns: 300 },
  )
  t.pass()
})

t.test('a time outside the years 1 to 9999 is clamped', async (t) => {
  for (const ms of [1e300, 253_402_300_800_000]) {
    t.equal(formatTime(ms), '9999-12-31T23:59:59.999Z')
  }
  t.equal(formatTime(-1e300), '0001-01-01T00:00:00Z')
})

t.test('a time in a message is cut to the second or to the minute', async (t) => {
  t.equal(formatUtc(Date.UTC(2027, 2, 20, 5, 24, 9, 999)), '2027-03-20 05:24:09 UTC')
  t.equal(formatUtc('2027-03-20T05:24:59.123456789Z', 'minute'), '2027-03-20 05:24 UTC')
})

t.test('durations print as Go prints them', async (t) => {
  const cases: readonly (readonly [number, string])[] = [
    [0, '0s'],
    [1, '1ns'],
    [1_500, '1.5µs'],
    [1_500_000, '1.5ms'],
    [1_500_000_000, '1.5s'],
    [90_000_000_000, '1m30s'],
    [3_600_000_000_000, '1h0m0s'],
    [3_600_000_000_001, '1h0m0.000000001s'],
    [-10_000_000_000, '-10s'],
  ]
  for (const [ns, want] of cases) {
    t.equal(formatDuration(ns), want)
    t.equal(parseDuration(want), ns)
  }
})

t.test('a duration may have days, weeks and years, which convert to hours', async (t) => {
  const cases = { '1d': '24h', '1.5d': '36h', '2w': '336h', '1y': '8760h', '1d30m': '24h30m0s' }
  for (const [text, hours] of Object.entries(cases)) {
    t.equal(withGoUnits(text), hours)
    t.equal(parseDuration(text), parseDuration(hours))
  }
  for (const text of ['90m', 'yesterday', '']) t.equal(withGoUnits(text), text)
})

t.test('every invalid duration gets the same error, which names the units', async (t) => {
  t.match(notADuration('6mo'), /^"6mo" is not a duration: .*m for minutes, h, d, w and y/)
  for (const text of ['', '5', 'd', '6mo', '1h5', '1 d', '1constructor', `${'9'.repeat(400)}s`]) {
    t.throws(() => parseDuration(text), { message: notADuration(text) }, text.slice(0, 20))
  }
})
