// Tests how far a node shifts its next heartbeat toward the leader's slot.

import t from 'tap'
import { heartbeatPauseMs } from '../../../core/dispatch/heartbeat-slot.ts'

const cases = [
  { name: 'a node in the slot keeps its period', nowMs: 7_300, want: 1_000 },
  { name: 'a slightly late node catches up in one step', nowMs: 7_330, want: 970 },
  { name: 'a very late node shortens its interval by a tenth', nowMs: 7_800, want: 900 },
  { name: 'a slightly early node waits for the slot', nowMs: 7_296, want: 1_004 },
  {
    name: 'a node never lengthens its interval by more than a hundredth',
    nowMs: 7_220,
    want: 1_010,
  },
  { name: 'a very early node moves toward the previous slot', nowMs: 7_150, want: 900 },
  { name: 'a future slot gives the same result as a past one', nowMs: 330, want: 970 },
] as const

for (const { name, nowMs, want } of cases) {
  t.test(name, async (t) => t.equal(heartbeatPauseMs(nowMs, 5_300, 1_000), want))
}
