// Tests that the system clock avoids needless work in an idle agent and still detects a suspend.

import os from 'node:os'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'

t.test(
  'callbacks deferred by a timer run in order, without another event loop iteration',
  async (t) => {
    const order: string[] = []
    systemClock.after(1, () => {
      setImmediate(() => order.push('loop'))
      systemClock.nextTurn(() => order.push('next turn'))
      systemClock.soon(() => {
        order.push('first')
        systemClock.soon(() => order.push('third'))
      })
      systemClock.soon(() => order.push('second'))
      order.push('timer')
    })
    while (order.length < 6) await systemClock.sleep(1)
    t.same(order, ['timer', 'first', 'second', 'third', 'loop', 'next turn'])
  },
)

t.test(
  'a cancelled timer does not keep the process alive, even if cancelled late or twice',
  async (t) => {
    const countTimers = (): number =>
      process.getActiveResourcesInfo().filter((name) => name === 'Timeout').length
    const before = countTimers()
    let calls = 0
    const early = systemClock.after(1, () => calls++)
    const within = systemClock.after(1, () => within())
    const late = systemClock.after(1, () => {})
    early()
    await systemClock.sleep(5)
    for (const cancel of [early, within, late]) cancel()
    await new Promise((resolve) => setImmediate(resolve))
    t.same({ calls, timers: countTimers() }, { calls: 0, timers: before })
  },
)

t.test(
  'the uptime is read only after the wall clock jumps, as it does across a suspend',
  async (t) => {
    const [{ uptime }, { now }] = [os, Date]
    t.teardown(() => {
      os.uptime = uptime
      Date.now = now
    })
    const hourMs = 3_600_000
    let [sleptMs, setMs, reads] = [0, 0, 0]
    Date.now = () => now() + sleptMs + setMs
    os.uptime = () => {
      reads++
      return uptime() + sleptMs / 1000
    }
    const startMs = systemClock.bootMs()
    const hours = (): number => Math.round((systemClock.bootMs() - startMs) / hourMs)
    for (let call = 0; call < 1_000; call++) hours()
    t.ok(reads < 100, `${reads} reads`)
    sleptMs = hourMs
    t.equal(hours(), 1, 'suspended time is counted')
    setMs = -5 * hourMs
    t.equal(hours(), 1, 'setting the wall clock has no effect')
  },
)
