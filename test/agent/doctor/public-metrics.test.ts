// Tests which values of --metrics-addr cause a note in `agent status`.

import t from 'tap'
import { findPublicMetrics } from '../../../agent/doctor/public-metrics.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { manager, nowMs, viewOf } from '../../core/status/objects.ts'

const home = ['127.0.0.1', '::1', 'fe80::1', '192.168.1.11', '2001:db8::1']
const cases = [
  ['203.0.113.7', home, true],
  ['192.168.1.11', home, false],
  ['100.64.0.1', home, false],
  ['0.0.0.0', home, false],
  ['0.0.0.0', [...home, '203.0.113.7'], true],
  ['::', home, true],
] as const

t.test('only metrics that listen on a public address are noted', async (t) => {
  for (const [host, own, isNoted] of cases) {
    const findings = findPublicMetrics({ host, port: 9323 }, () => own)
    const notes = notesOf(viewOf([manager('n1', { says: { findings } })]), { nowMs })
    t.equal(/^The metrics of n1 have no authentication/.test(notes.join()), isNoted, host)
  }
})
