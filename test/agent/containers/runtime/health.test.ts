// Tests which failures of a health check count against the container.

import { PassThrough } from 'node:stream'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { HealthChecks } from '../../../../agent/containers/runtime/health.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const health = { test: ['CMD', 'true'], intervalNs: 1e6, retries: 1 }
const container = { config: { id: 'c', health }, state: { status: 'running' } }

const refusedFork = async () => ({
  output: new PassThrough(),
  killAll: () => undefined,
  ended: Promise.resolve({ exitCode: 126, error: 'cannot fork', errno: 'EAGAIN' }),
})
const rejectWith = (code: string) => () => Promise.reject(Object.assign(new Error(code), { code }))

for (const [what, exec, isAtLimit, expected] of [
  ['the machine has no processes', refusedFork, false, 'starting'],
  ['the agent has no descriptors', rejectWith('EMFILE'), false, 'starting'],
  ['the container has reached its own limit', refusedFork, true, 'unhealthy'],
  ['the program is missing', rejectWith('ENOENT'), false, 'unhealthy'],
] as const) {
  t.test(`a check that cannot start because ${what} leaves the status ${expected}`, async (t) => {
    const directory = scratchDirectory(t)
    const judged = Promise.withResolvers<void>()
    const checks = new HealthChecks({
      containers: { exec, directoryOf: () => directory },
      clock: systemClock,
      isAtProcessLimit: () => isAtLimit,
      onShortage: judged.resolve,
      onChange: judged.resolve,
    })
    t.teardown(() => checks.close())
    checks.watch(container, { isAdopted: false })
    await judged.promise
    t.equal(checks.statusOf('c'), expected)
  })
}
