// Tests how far a node shifts its next heartbeat toward the leader's slot.

import t from 'tap'
import { heartbeatPauseMs } from '../../../core/dispatch/heartbeat-slot.ts'

const cases = [
  { name: 'in the slot it keeps the period', nowMs: 7_300, want: 1_000 },
  { name: 'a little late it catches up at once', nowMs: 7_330, want: 970 },
  { name: 'much too late it hurries by a tenth', nowMs: 7_800, want: 900 },
  { name: 'a little early it waits', nowMs: 7_296, want: 1_004 },
  { name: 'it never waits longer than a hundredth', nowMs: 7_220, want: 1_010 },
  { name: 'much too early it hurries to the slot before', nowMs: 7_150, want: 900 },
  { name: 'a slot that lies ahead is as good as one behind', nowMs: 330, want: 970 },
] as const

for (const { name, nowMs, want } of cases) {
  t.test(name, async (t) => t.equal(heartbeatPauseMs(nowMs, 5_300, 1_000), want))
}
