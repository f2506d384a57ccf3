// Tests when a node keeps a task from starting with its volumes.

import t from 'tap'
import { newDriver, type TaskDriver } from '../../../../core/machine/task-driver.ts'
import {
  lastWriter,
  missingVolume,
  reportedVolumes,
  reservedVolume,
  suspendUsers,
  withVolumesOf,
} from '../../../../core/machine/volume/task-volumes.ts'
import type { Task } from '../../../../core/object/task.ts'
import { sharing, writer } from '../../spec/writer-objects.ts'
import { task } from '../../status/objects.ts'

const [db, other] = [writer('db'), writer('other')]
const user = (of = db, claim = {}, more: Partial<Task> = {}): Task =>
  task(of, {}, { volumes: [{ name: 'data', isNew: false, ...claim }], ...more })
const running = (of: Task, more: Partial<TaskDriver> = {}): TaskDriver => ({
  ...newDriver(of),
  started: { container: { id: 'c' } },
  ...more,
})
const toEnd = { desiredState: 'shutdown' } as const
const reader = writer('db', {
  container: { mounts: [{ type: 'volume', source: 'data', target: '/x', readOnly: true }] },
})

for (const [name, next, driver, isWaiting] of [
  [
    'a task waits for a stopping writer of any service',
    user(),
    running(user(other, {}, toEnd)),
    true,
  ],
  [
    'a task waits for an unassigned writer',
    user(),
    running(user(other), { isUnassigned: true }),
    true,
  ],
  [
    'a task waits for a writer that has lost its lease',
    user(),
    running(user(other), { isFenced: true }),
    true,
  ],
  [
    'a task waits for a writer that is being started',
    user(),
    { ...newDriver(user()), operation: 'start' },
    true,
  ],
  ['a task waits for its predecessor even if that is still wanted', user(), running(user()), true],
  [
    'a reader does not wait for a predecessor that is still wanted',
    user(reader),
    running(user()),
    false,
  ],
  [
    'a task does not wait for a replica that keeps running',
    user(),
    running(user(db, {}, { slot: 2 })),
    false,
  ],
  ['a task does not wait for a service that keeps running', user(), running(user(other)), false],
  ['a task does not wait for a predecessor without a container', user(), newDriver(user()), false],
  [
    'a task does not wait for a reader',
    user(),
    running(user(db, { isReadOnly: true }, toEnd)),
    false,
  ],
  [
    'a task does not wait for the writer of another volume',
    user(),
    running(user(db, { name: 'log' }, toEnd)),
    false,
  ],
  [
    'a task that may share does not wait',
    user(writer('db', sharing)),
    running(user(db, {}, toEnd)),
    false,
  ],
] as const) {
  t.test(name, async (t) => {
    t.equal(lastWriter(newDriver(next), [driver])?.type, isWaiting ? 'stop' : undefined)
  })
}

t.test('a task does not wait for itself', async (t) => {
  const driver = running(user())
  t.equal(lastWriter(driver, [driver]), undefined)
})

const lost = (name: string) => [{ name, loss: 'unmounted' }]

for (const [name, isNew, listed, isWaiting] of [
  [
    'a task starts with a volume that exists',
    false,
    { names: ['data'], data: [{ name: 'data' }] },
    false,
  ],
  ['a task starts with a network volume', false, { remote: ['data'] }, false],
  [
    'a task waits for a volume that has lost its data',
    false,
    { names: ['data'], data: lost('data') },
    true,
  ],
  [
    'the loss of another volume delays no task',
    false,
    { names: ['data'], data: lost('log') },
    false,
  ],
  ['an existing volume is not created again', false, {}, true],
  ['a new volume is created on an empty node', true, {}, false],
  [
    'a new volume is not created if the node has had it',
    true,
    { names: ['log'], missing: ['data'] },
    true,
  ],
  ['a new volume is not created while all volumes are missing', true, { missing: ['log'] }, true],
  [
    'a new volume is created while only some volumes are missing',
    true,
    { names: ['www'], missing: ['log'] },
    false,
  ],
] as const) {
  t.test(name, async (t) => {
    const wait = missingVolume(user(db, { isNew }), { names: [], missing: [], ...listed })
    t.equal(wait?.type, isWaiting ? 'missing-volume' : undefined)
  })
}

const reservation = { name: 'data', reason: 'it is a copy' }

t.test('a task waits only for the reservations of its own volumes', async (t) => {
  t.strictSame(reservedVolume(user(), [reservation]), { type: 'reserved-volume', ...reservation })
  t.equal(reservedVolume(user(), [{ ...reservation, name: 'log' }]), undefined)
})

t.test('only a stopping reservation suspends tasks, and each running user once', async (t) => {
  const active = running(user())
  const unrelated = running(task(writer('log', { data: ['log'] }), {}))
  const drivers = [active, unrelated, newDriver(user()), running(user(), { isSuspended: true })]
  t.strictSame(suspendUsers(drivers, [reservation]), [])
  t.strictSame(suspendUsers(drivers, [{ ...reservation, isStopping: true }]), [
    { ...active, isSuspended: true },
  ])
})

t.test('a volume that a task has created is listed once', async (t) => {
  const listed = withVolumesOf({ names: ['log'], missing: [] }, user())
  t.strictSame(listed.names, ['log', 'data'])
  t.equal(withVolumesOf(listed, user()), listed)
})

t.test('a removed volume is reported again only after a task has created it', async (t) => {
  const listed = { names: ['a', 'b'], missing: [], givenUp: ['a', 'b'] }
  t.strictSame(reportedVolumes(listed), { names: [], present: [], remote: [] })
  t.strictSame(reportedVolumes(withVolumesOf(listed, { volumes: [{ name: 'a' }] })).names, ['a'])
})

t.test('a volume that the engine has deleted is reported until it exists again', async (t) => {
  const { data } = reportedVolumes({ names: ['a'], missing: [], deleted: ['a', 'b'] })
  t.strictSame(data, [{ name: 'b', loss: 'missing' }])
})
