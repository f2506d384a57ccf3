// Tests the schedule of early health checks in virtual time.

import t from 'tap'
import { repeatEarly } from '../../../agent/containers/early-checks.ts'
import type { HealthConfig } from '../../../core/object/service.ts'

async function timesOf(health: HealthConfig, readyAtMs = Infinity): Promise<readonly number[]> {
  const times: number[] = []
  let nowMs = 0
  const sleep = async (ms: number): Promise<void> => {
    nowMs += ms
  }
  const check = async (): Promise<boolean> => {
    times.push(nowMs)
    return nowMs >= readyAtMs
  }
  const { signal } = new AbortController()
  await repeatEarly(health, check, { clock: { sleep, steadyMs: () => nowMs }, signal })
  return times
}

t.test('the checks back off, and end with the first success', async (t) => {
  t.same(await timesOf({}, 600), [100, 200, 300, 400, 500, 625])
})

t.test('a container that never passes gets a limited number of checks', async (t) => {
  const times = await timesOf({ intervalNs: 3600e9 })
  t.equal(times.length, 30)
  t.ok(Math.max(...times) < 150_000)
  t.ok(Math.max(...(await timesOf({ intervalNs: 2e9 }))) < 10_000)
})

t.test('a start interval or a short interval leaves only the regular checks', async (t) => {
  t.same(await timesOf({ startIntervalNs: 10e9 }), [])
  t.same(await timesOf({ intervalNs: 100e6 }), [])
})
