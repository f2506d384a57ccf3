// Tests the measurement of the main thread's longest pause.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { mainThreadLag, stallKeptMs } from '../../../agent/base/stalls.ts'
import { pauseCheckMs, watchPauses } from '../../../agent/daemon/pauses.ts'
import { manualClock } from '../../support/memory-net.ts'

t.test('a blocking call is reported, both before and after the overdue timer runs', async (t) => {
  const longestMs = watchPauses(systemClock)
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, pauseCheckMs + 210)
  t.ok(longestMs() >= 200, 'before the timer')
  t.ok(mainThreadLag.totalMs(systemClock.steadyMs()) >= 200)
  await systemClock.sleep(1)
  t.ok(longestMs() >= 200, 'after the timer')
  t.ok(mainThreadLag.totalMs(systemClock.steadyMs()) >= 200)
})

t.test('the longest pause is reported for an hour, and then the next longest', async (t) => {
  const timers = manualClock()
  let pausedMs = 0
  const longestMs = watchPauses({ ...timers, steadyMs: () => timers.steadyMs() + pausedMs })
  timers.advance(10_000)
  t.equal(longestMs(), 0)

  for (const lengthMs of [500, 3_000, 100, 700]) {
    pausedMs += lengthMs
    timers.advance(60_000)
  }
  t.equal(longestMs(), 3_000)
  timers.advance(stallKeptMs - 190_000)
  t.equal(longestMs(), 3_000)
  timers.advance(20_000)
  t.equal(longestMs(), 700)
  timers.advance(120_000)
  t.equal(longestMs(), 0)
})
