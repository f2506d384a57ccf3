// Tests when a stack's task stays unscheduled because another service still writes to its data.

import t from 'tap'
import { eachNodeLabel } from '../../../core/object/node-scope.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Service } from '../../../core/object/service.ts'
import type { Task, TaskStatus } from '../../../core/object/task.ts'
import { parseTaskWait } from '../../../core/object/task-wait.ts'
import { writerWaits } from '../../../core/schedule/writer-waits.ts'
import { scaledToZero, sharing, writer } from '../spec/writer-objects.ts'
import { task, viewOf } from '../status/objects.ts'

const [db, old] = [writer('shop_db'), writer('shop_old')]
/** The service `old` after an update that has given up the data. */
const moved = writer('shop_old', { data: [] })
const awaiting = writer('shop_db', { awaitedWriters: [old.id] })
const running = task(old, { runningSinceMs: 10 })
const stopping: Task = { ...running, desiredState: 'shutdown' }
const earlier = (status: Partial<TaskStatus>, of = db): Task =>
  task(of, { runningSinceMs: 1, ...status })
const swarmHold = { swarmId: 'swarm', services: [{ name: 'shop_db', id: 'abc' }] }

const cases: readonly (readonly [string, Service, readonly ClusterObject[], string | undefined])[] =
  [
    ['an imported service waits for Docker Swarm', writer('db', { swarmHold }), [], 'other'],
    ['a task waits for the removal of an awaited writer', awaiting, [old], 'removal'],
    ['the removal of that writer ends the wait', awaiting, [], undefined],
    ['a writer that has given up the data is not awaited', awaiting, [moved], undefined],
    ['a task waits for the task of a removed service', db, [stopping], 'stop'],
    [
      'a task waits for an outdated task that an update has yet to reach',
      db,
      [moved, running],
      'stop',
    ],
    [
      'a task waits for the last task of a service without replicas',
      db,
      [writer('shop_old', scaledToZero), stopping],
      'stop',
    ],
    [
      'a task does not wait for a service that keeps the data',
      db,
      [old, running, { ...stopping, id: 'before' }],
      undefined,
    ],
    [
      'a task does not wait for a running job',
      db,
      [writer('shop_old', { mode: { type: 'global-job' } }), running],
      undefined,
    ],
    [
      'a task does not wait for a task that has ended',
      db,
      [task(old, { state: 'shutdown' })],
      undefined,
    ],
    [
      'a task does not wait for a task without a node',
      db,
      [task(old, { state: 'pending' })],
      undefined,
    ],
    [
      'a task does not wait for the writer of other data',
      writer('shop_db', { data: ['log'] }),
      [stopping],
      undefined,
    ],
    ['a task does not wait for another stack', writer('blog_db'), [stopping], undefined],
    ['a task outside a stack does not wait', writer('db'), [task(writer('old'), {})], undefined],
    ['a task that may share does not wait', writer('shop_db', sharing), [stopping], undefined],
    [
      'a task does not wait for its own service',
      writer('shop_old', scaledToZero),
      [stopping],
      undefined,
    ],
    [
      'a service that runs beside the outdated task does not wait',
      db,
      [moved, running, earlier({ atMs: 1 })],
      undefined,
    ],
    [
      'a service that has run beside the outdated task does not wait',
      db,
      [moved, running, earlier({ state: 'failed', atMs: 11 })],
      undefined,
    ],
    [
      'a run that ended before the outdated task began does not count as sharing',
      db,
      [moved, running, earlier({ state: 'failed', atMs: 10 })],
      'stop',
    ],
    [
      'a run on other data does not count as sharing',
      db,
      [moved, running, earlier({}, writer('shop_db', { data: [] }))],
      'stop',
    ],
    [
      'even a service that has shared waits for a task that is stopping',
      db,
      [moved, stopping, earlier({})],
      'stop',
    ],
  ]

for (const [name, service, objects, want] of cases) {
  t.test(name, async (t) => {
    const pending = task(service, { state: 'pending' })
    const wait = writerWaits(viewOf([service, pending, ...objects]))(pending)
    t.equal(parseTaskWait(wait)?.type, want)
  })
}

t.test('the task of a removed service does not wait', async (t) => {
  t.equal(writerWaits(viewOf([stopping]))(task(db, { state: 'pending' })), undefined)
})

t.test('only the task of a box in a fleet ignores the writers on other nodes', async (t) => {
  const onBox = writer('shop_db', { labels: { [eachNodeLabel]: 'true' } })
  const isWaiting = (service: Service, nodeId: string | undefined): boolean => {
    const view = viewOf([service, { ...stopping, nodeId: 'a' }])
    const pending = { ...task(service, { state: 'pending' }), nodeId }
    return writerWaits(view)(pending) !== undefined
  }
  t.ok(isWaiting(onBox, 'a'))
  t.notOk(isWaiting(onBox, 'b'))
  t.ok(isWaiting(onBox, undefined), 'a task without a node')
  t.ok(isWaiting(db, 'b'), 'an ordinary stack')
})
