// Tests the rate limit of the log of failed requests.

import t from 'tap'
import { FailureLog, quote } from '../../../net/web/failure-log.ts'

function open() {
  const lines: string[] = []
  const log = new FailureLog((_level, _event, fields = {}) => {
    lines.push(`${fields.service} ${fields.reason} ${fields.suppressed ?? '-'}`)
  })
  const add = (reason: string, { service = 'shop', nowMs = 0 } = {}): void => {
    const place = { service, task: undefined, node: undefined }
    log.add({ event: 'hosts.request-failed', ...place, status: 502, reason }, nowMs)
  }
  return { lines, log, add }
}

t.test('a repeated failure is logged once, and its count follows after the period', async (t) => {
  const { lines, log, add } = open()
  for (let count = 0; count < 1_000; count++) add('reset')
  log.expire(9_999)
  t.strictSame(lines, ['shop reset -'])
  log.expire(10_000)
  add('reset', { nowMs: 10_001 })
  log.flush()
  t.strictSame(lines, ['shop reset -', 'shop reset 999', 'shop reset -'])
})

t.test('a flood of varying reasons hides neither another kind nor another service', async (t) => {
  const { lines, log, add } = open()
  for (let count = 0; count < 1_000; count++) add(`bad line ${quote(`"${count}`)}`)
  t.equal(lines.splice(0).length, 10)
  add('reset')
  add('bad line "x"', { service: 'blog' })
  log.flush()
  t.strictSame(lines, ['shop reset -', 'blog bad line "x" -', 'shop bad line "\\x2210" 990'])
})

t.test('quoted data is short and printable', async (t) => {
  t.equal(quote('a\r\n\x1b\xff"\\'), '"a\\x0d\\x0a\\x1b\\xff\\x22\\x5c"')
  t.equal(quote('a'.repeat(60_000)), `"${'a'.repeat(120)}..."`)
})
