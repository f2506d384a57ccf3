// Tests the labels skep.health and skep.restart, from a task's driver to the cluster's status.

import t from 'tap'
import {
  adopt,
  healthChanged,
  isServing,
  newDriver,
  nextStep,
} from '../../../core/machine/task-driver.ts'
import type { TaskStatus } from '../../../core/object/task.ts'
import { decideRestart } from '../../../core/schedule/restart-policy.ts'
import { isAwaitingHealth, isUnhealthy } from '../../../core/spec/lifecycle-labels.ts'
import { isSameHostAccess } from '../../../core/spec/same-task.ts'
import { nowMs, service, task } from './objects.ts'

const web = service('web')
const container = { id: 'c1', pid: 7, exitCode: 0 }
const started = { container, ports: [], addresses: [], hasHealthCheck: true }

t.test(
  'a task whose health is only reported serves immediately and is never stopped',
  async (t) => {
    const assigned = {
      ...task(web, { state: 'starting' }),
      serviceLabels: { 'skep.health': 'report' },
    }
    const starting = adopt(
      newDriver(assigned),
      { state: 'running', health: 'starting', started },
      0,
    )
    const failedCheck = { exitCode: 1, output: 'refused' }
    const sick = healthChanged(starting, { health: 'unhealthy', failedCheck }, 1)
    const well = healthChanged(sick, { health: 'healthy' }, 2)
    const adopted = adopt(
      newDriver(assigned),
      { state: 'running', health: 'unhealthy', started },
      3,
    )
    const all = [starting, sick, well, adopted]
    t.ok(all.every((driver) => isServing(driver) && nextStep(driver).type === 'none'))
    t.strictSame(
      all.map(({ status }) => isAwaitingHealth(status.message)),
      [true, true, false, true],
    )
    t.strictSame(all.map(isUnhealthy), [false, true, false, true])
    t.strictSame([sick.status.failedCheck, well.status.failedCheck], [failedCheck, undefined])
  },
)

t.test('a task that runs once is replaced only if its program was not the cause', async (t) => {
  const cases: readonly (readonly [Pick<TaskStatus, 'state' | 'cause'>, boolean])[] = [
    [{ state: 'complete' }, false],
    [{ state: 'failed' }, false],
    [{ state: 'failed', cause: 'machine' }, true],
    [{ state: 'orphaned' }, true],
    [{ state: 'rejected' }, true],
  ]
  for (const [status, isAllowed] of cases) {
    const ended = task(web, status)
    const spec = { ...ended.spec, restart: { condition: 'on-failure', maxAttempts: 1 } } as const
    const once = { ...ended, spec, serviceLabels: { 'skep.restart': 'interrupted' } }
    t.equal(decideRestart(once, nowMs).isAllowed, isAllowed, JSON.stringify(status))
  }
})

t.test('only a label that changes the behaviour requires new tasks', async (t) => {
  t.notOk(isSameHostAccess({}, { 'skep.health': 'report' }))
  t.notOk(isSameHostAccess({}, { 'skep.restart': 'interrupted' }))
  t.ok(isSameHostAccess({}, { 'skep.health': 'enforce', 'skep.restart': 'policy' }))
})
