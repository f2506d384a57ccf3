// Tests what the tasks of a service report while its restart policy delays or forbids a restart.

import t from 'tap'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { create, open, spec } from './support/one-service.ts'

t.test('a task that keeps failing reports a delay that grows from its restart delay', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('crash:100', { restart: { condition: 'any', delayNs: 2e9 } }))
  const reports = new Set<string | undefined>()
  let tasksMax = 0
  for (let passedMs = 0; passedMs < 60_000; passedMs += 100) {
    cluster.advance(100)
    const tasks = cluster.view.tasksOfService(id)
    tasksMax = Math.max(tasksMax, tasks.length)
    for (const { desiredState, status } of tasks) {
      if (desiredState === 'ready' && status.state === 'ready') reports.add(status.error)
    }
  }
  t.same(
    [...reports],
    ['2s', '4s', '8s', '16s', '32s'].map(
      (delay, index) =>
        `task: non-zero exit (1); failed ${index + 2} times in a row; restarting after ${delay}`,
    ),
  )
  t.ok(tasksMax <= 6, `at most five old tasks are kept, and there were ${tasksMax} tasks`)
})

t.test('tasks that may not be restarted again stay shut down with their results', async (t) => {
  const failed = 'shutdown/failed task: non-zero exit (1)'
  const rows = [
    { image: 'crash:100', restart: { condition: 'none' }, want: [failed] },
    { image: 'done:100', restart: { condition: 'on-failure' }, want: ['shutdown/complete'] },
    {
      image: 'crash:100',
      restart: { condition: 'any', maxAttempts: 2, delayNs: 50e6 },
      want: [failed, failed, failed],
    },
  ] as const
  for (const { image, restart, want } of rows) {
    const cluster = open()
    const id = create(cluster, spec(image, { restart }))
    cluster.advance(100_000)
    const results = cluster.view
      .tasksOfService(id)
      .map(({ desiredState, status }) => `${desiredState}/${status.state} ${status.error ?? ''}`)
    t.same(
      results.map((line) => line.trim()),
      want,
      JSON.stringify(restart),
    )
  }
})

t.test('one failed run is a problem if a long delay follows it', async (t) => {
  for (const [delayNs, expected] of [
    [86_400e9, [/^\w+\.1 has failed in its last run: /]],
    [30e9, []],
  ]) {
    const cluster = open()
    create(cluster, spec('crash:100', { restart: { delayNs } }))
    cluster.advance(10_000)
    const failures = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
      .conditions.filter(({ kind }) => kind === 'task-fails')
      .map(({ message }) => message)
    t.equal(failures.length, expected.length)
    t.match(failures, expected)
  }
})

t.test(
  'a server with a long restart delay does not count as completed while it cannot start',
  async (t) => {
    const cluster = open()
    const id = create(cluster, spec('good', { restart: { delayNs: 60e9 } }))
    cluster.advance(120_000)
    cluster.isDiskFull = () => true
    cluster.restart('n1', { isReboot: true, cause: 'machine' })
    cluster.advance(20_000)
    t.same(countTasks(cluster.view, cluster.view.get('service', id)), {
      running: 0,
      desired: 1,
      completed: 0,
    })
  },
)
