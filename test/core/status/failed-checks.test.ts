// Tests how the output of a failing health check gets from a task's driver to the user, and that it
// gets nowhere else.

import t from 'tap'
import { textOf } from '../../../core/alert/message.ts'
import { limits } from '../../../core/base/limits.ts'
import { redactTask } from '../../../core/dispatch/redact-task.ts'
import {
  adopt,
  checkFailed,
  exited,
  healthChanged,
  newDriver,
} from '../../../core/machine/task-driver.ts'
import { failedCheckOf } from '../../../core/object/failed-check.ts'
import type { Service } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { conditionRow, serviceRows } from '../../../core/status/overview-rows.ts'
import { manager, minutesAgo, nowMs, service, task, viewOf } from './objects.ts'

const n1 = manager('n1')
const web = service('web')
const failedCheck = { exitCode: 1, output: 'password hunter2 refused' }
const error = 'task: non-zero exit (0): dockerexec: unhealthy container'
const container = { id: 'c1', pid: 7, exitCode: 0 }
const started = { container, ports: [], addresses: [], hasHealthCheck: true }
const starting = adopt(
  newDriver(task(web, { state: 'starting' })),
  { state: 'running', health: 'starting', started },
  0,
)

t.test('any output becomes one short printable line with its beginning and end', async (t) => {
  for (const filler of ['x', '\n', '\0', '\x1b[31m', '\u202e', '\x9b', '😀', 'a😀']) {
    const { output = '' } =
      failedCheckOf({ exitCode: 1, output: `A${filler.repeat(2_000)}Z\n` }) ?? {}
    t.match(output, /^A[^\p{Cc}\p{Bidi_Control}]*Z$/u)
    t.ok(output.length <= limits.checkOutputCharactersMax && output.isWellFormed())
  }
  t.equal(failedCheckOf({ exitCode: 0, output: 'fine' }), undefined)
})

t.test('a starting task reports its container', async (t) => {
  t.match(starting.status, { state: /^starting$/, container })
})

t.test('an output that changes with every check is rarely reported', async (t) => {
  const countReports = (outputAt: (second: number) => string, seconds: number): number => {
    let [driver, count] = [starting, 0]
    for (let second = 0; second < seconds; second++) {
      const next = checkFailed(driver, { exitCode: 1, output: outputAt(second) }, second * 1_000)
      if (next.status !== driver.status) count++
      driver = next
    }
    return count
  }
  t.equal(
    countReports(() => 'refused', 3_600),
    1,
  )
  t.equal(
    countReports((second) => `${second}: refused`, 59),
    1,
  )
  t.equal(
    countReports((second) => (second < 5 ? 'refused' : 'denied'), 6),
    2,
  )
  t.equal(
    countReports((second) => (second < 5 ? 'HTTP 502' : 'HTTP 401'), 61),
    2,
  )
  t.ok(countReports((second) => 'x'.repeat(second), 3_600) < 15)
})

t.test('the output is kept only if the task is stopped as unhealthy', async (t) => {
  const exit = { exitCode: 0, isOomKilled: false }
  const failing = checkFailed(starting, { exitCode: 1, output: 'earlier' }, 1)
  const killed = exited(healthChanged(failing, { health: 'unhealthy', failedCheck }, 2), exit, 3)
  t.match(killed.status, { state: /^failed$/, failedCheck })
  t.equal(killed.status.error, 'task: dockerexec: unhealthy container')
  const healthy = healthChanged(failing, { health: 'healthy' }, 2)
  t.equal(healthy.status.failedCheck, undefined)
  t.equal(checkFailed(healthy, failedCheck, 3), healthy, 'a late result is ignored')
  t.equal(exited(failing, exit, 2).status.failedCheck, undefined)
})

t.test(
  'status and the overview show the output, but alerts and redacted tasks do not',
  async (t) => {
    const on = { nodeId: n1.id }
    const dead = task(
      web,
      { state: 'failed', error, failedCheck },
      { ...on, desiredState: 'shutdown' },
    )
    const next = (failures: number): Task =>
      task(
        web,
        { state: 'ready' },
        { ...on, desiredState: 'ready', startAtMs: nowMs, restarts: { count: failures, failures } },
      )
    const updateStatus = {
      state: 'paused',
      message: 'update paused',
      startedAtMs: minutesAgo(1),
    } as const
    const table: readonly (readonly [Service, ...Task[]])[] = [
      [web, task(web, { state: 'starting', failedCheck }, on)],
      [web, dead, next(1)],
      [web, dead, next(3)],
      [{ ...web, updateStatus }, dead, next(1)],
      [{ ...web, updateStatus }, dead, next(3)],
    ]
    for (const objects of table) {
      const view = viewOf([n1, ...objects])
      const { conditions, transitions } = conditionsOf(view, { nowMs })
      const all = [...conditions, ...transitions]
      t.match(
        JSON.stringify(all.map(conditionRow)),
        'The health check of web.1 exited with code 1: password hunter2',
      )
      t.match(serviceRows(view, objects[0]).tasks[0]?.Error, 'hunter2')
      t.notMatch(all.map(textOf).join(), 'hunter2')
    }
    t.notMatch(JSON.stringify(redactTask(dead)), 'hunter2')
  },
)

t.test('status suggests the logs only if the program has run', async (t) => {
  const commandFor = (error: string): string | undefined => {
    const once = service('once', { restart: { condition: 'none' } })
    const ended = task(
      once,
      { state: 'failed', error },
      { nodeId: n1.id, desiredState: 'shutdown' },
    )
    return conditionsOf(viewOf([n1, once, ended]), { nowMs }).conditions[0]?.command
  }
  t.equal(commandFor('starting container failed: no'), 'agent service ps --no-trunc once')
  t.equal(commandFor('task: non-zero exit (127): exec'), 'agent service ps --no-trunc once')
  t.equal(commandFor('task: non-zero exit (1)'), 'agent service logs --tail 20 once')
})
