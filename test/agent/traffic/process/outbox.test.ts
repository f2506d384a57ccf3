// Tests what a traffic process keeps while its agent is away.

import t from 'tap'
import { Outbox } from '../../../../agent/traffic/process/outbox.ts'

t.test('every access log line is either delivered with its true age or counted', async (t) => {
  const outbox = new Outbox()
  const batch = { upstream: 'web', lines: [{ ageMs: 5, text: 'x'.repeat(200) }], dropped: 1 }
  for (let sent = 0; sent < 20_000; sent++) outbox.add({ type: 'access', batch }, 1_000)
  const batches = outbox.take(4_000).flatMap((one) => (one.type === 'access' ? [one.batch] : []))
  const lines = batches.flatMap((one) => one.lines)
  t.ok(lines.length > 1_000 && lines.length < 20_000, `${lines.length} lines were kept`)
  t.same(new Set(lines.map(({ ageMs }) => ageMs)), new Set([3_005]))
  t.equal(lines.length + batches.reduce((sum, { dropped }) => sum + dropped, 0), 40_000)
  t.ok(outbox.isEmpty)
  outbox.add({ type: 'access', batch }, 0)
  t.same(outbox.take(0), [{ type: 'access', batch }])
})
