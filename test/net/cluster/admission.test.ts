// Tests admission control under a flood of connections, and the limit on handshakes per event loop
// iteration.

import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { Backoff } from '../../../net/base/backoff.ts'
import { admissionLimits, createAdmission } from '../../../net/cluster/admission.ts'
import { manualClock } from '../../support/memory-net.ts'

/**
 * Returns how many of 40 legitimate handshakes are served during a flood of 2,000 connections per
 * second.
 */
async function servedBeside(crowd: (count: number) => string): Promise<number> {
  let nowMs = 0
  const timers = new Set<{ readonly atMs: number; readonly callback: () => void }>()
  const admission = createAdmission({
    steadyMs: () => nowMs,
    after: (ms, callback) => {
      const timer = { atMs: nowMs + ms, callback }
      timers.add(timer)
      return () => void timers.delete(timer)
    },
  })
  let served = 0
  for (let came = 0; nowMs < 4_000; nowMs++) {
    for (let two = 0; two < 2; two++) {
      const silent = admission.enter(crowd(came++), () => {})
      silent.turn().catch(() => {})
    }
    if (nowMs % 100 === 0) {
      const pending = admission.enter('2001:db8:1::7', () => {})
      pending.turn().then(
        () => {
          served++
          pending.leave()
        },
        () => {},
      )
    }
    for (const timer of [...timers]) {
      if (timer.atMs > nowMs) continue
      timers.delete(timer)
      timer.callback()
    }
    await Promise.resolve()
  }
  return served
}

t.test('a flood from one source does not lock out other sources', async (t) => {
  const hex = (count: number): string => (count & 0xffff).toString(16)
  const crowds = {
    'one IPv4 address': () => '203.0.113.7',
    'addresses of one host': (count: number) => `2001:db8:2::${hex(count)}`,
    "one customer's networks": (count: number) => `2001:db8:3:${hex(count)}::1`,
  }
  for (const [name, crowd] of Object.entries(crowds)) {
    const served = await servedBeside(crowd)
    t.ok(served >= 36, `${name}: ${served} of 40 others are served`)
  }
})

t.test(
  'a slow machine computes at most one burst of handshakes per event loop iteration',
  async (t) => {
    let nowMs = 0
    const timers: (() => void)[] = []
    const clock = {
      steadyMs: () => nowMs,
      after: (_ms: number, callback: () => void) => {
        timers.push(callback)
        return () => {}
      },
    }
    const admission = createAdmission(clock)
    const { handshakesBurst } = admissionLimits
    let served = 0
    for (let count = 0; count < 100; count++) {
      const pending = admission.enter('10.0.0.1', () => {})
      void pending.turn().then(() => {
        served++
        nowMs += 20
      })
    }
    const seen: number[] = []
    for (let turns = 0; turns < 4; turns++) {
      await turn()
      seen.push(served)
      for (const callback of timers.splice(0)) callback()
    }
    t.same(seen, [handshakesBurst, 2 * handshakesBurst, 100, 100])
    t.equal(timers.length, 0, 'no timer remains after all handshakes are served')
  },
)

t.test('a thousand distant nodes behind one address all complete their handshakes', async (t) => {
  const clock = manualClock()
  const admission = createAdmission(clock)
  let connected = 0
  const dial = (backoff: Backoff): void => {
    let isEvicted = false
    const pending = admission.enter('192.0.2.1', () => {
      isEvicted = true
      clock.after(backoff.nextMs(), () => dial(backoff))
    })
    const finish = (): void => {
      pending.leave()
      if (!isEvicted) connected++
    }
    pending.turn().then(
      () => clock.after(600, finish),
      () => undefined,
    )
  }
  for (let node = 0; node < 1_000; node++) {
    dial(new Backoff({ firstMs: 100, maxMs: 5_000 }, { randomBytes: () => Uint8Array.of(node) }))
  }
  for (; clock.steadyMs() < 15_000; await turn()) clock.advance(10)
  t.ok(admission.evicted() > 0)
  t.equal(connected, 1_000)
})
