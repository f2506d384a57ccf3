// Tests the failure boundaries of the manager state machine in virtual time. The bugs are injected
// below the parts, in the writes to a draft. test/e2e/cluster/failure-boundaries.test.ts makes each
// part of a real agent throw.

import t, { type Test } from 'tap'
import { bugRetryMs } from '../../../core/base/bugs.ts'
import { OverlayTable } from '../../../core/dispatch/overlay-table.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { Layer } from '../../../core/store/layer.ts'
import { Store } from '../../../core/store/store.ts'
import { create, places, running, service, spec } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

function open(...hostnames: readonly string[]) {
  const subjects = new Set<string>()
  const bugs = { report: (subject: string) => void subjects.add(subject) }
  const cluster = new SmallCluster({ bugs })
  for (const hostname of hostnames) cluster.startWorker(hostname)
  cluster.advance(1_000)
  return { cluster, subjects, bugs }
}

/** Makes a method throw if `isHit` accepts its first argument. Returns a function that repairs it. */
function inject<T>(t: Test, [prototype, name]: [object, string], isHit: (first: T) => boolean) {
  const original = Reflect.get(prototype, name)
  Reflect.set(prototype, name, function (this: unknown, ...args: [T]) {
    if (isHit(args[0])) throw new TypeError('injected')
    return original.apply(this, args)
  })
  const repair = (): void => void Reflect.set(prototype, name, original)
  t.teardown(repair)
  return repair
}

const writes: [object, string] = [Layer.prototype, 'put']

t.test('the changes of a failed pass are undone, and the pass is repeated', async (t) => {
  const { cluster, subjects } = open('n2')
  const isHit = (object: ClusterObject) => object.kind === 'task' && object.slot === 3
  const repair = inject(t, writes, isHit)
  const odd = create(cluster, spec('good', {}, { mode: { type: 'replicated', replicas: 3 } }))
  const other = create(cluster, spec('good', {}, { name: 'other' }))
  cluster.advance(60_000)
  t.strictSame(cluster.view.tasksOfService(odd), [], 'the first two tasks were undone')
  t.equal(running(cluster, other).length, 1)
  t.strictSame([...subjects], ['the reconciliation of service web'])
  repair()
  cluster.advance(bugRetryMs + 1_000)
  t.equal(running(cluster, odd).length, 3)
})

t.test('a task report that cannot be recorded is kept until it can', async (t) => {
  const { cluster } = open()
  const isHit = (object: ClusterObject) =>
    object.kind === 'task' && object.status.state === 'running'
  const repair = inject(t, writes, isHit)
  const id = create(cluster, spec('good'))
  cluster.advance(60_000)
  t.equal(running(cluster, id).length, 0)
  repair()
  cluster.advance(bugRetryMs)
  t.equal(running(cluster, id).length, 1)
})

t.test('a leased task is not replaced while the loss of its node cannot be recorded', async (t) => {
  const { cluster, subjects } = open('n2')
  const labels = { 'skep.on-disconnect': 'stop' }
  const id = create(
    cluster,
    spec('good', {}, { labels, mode: { type: 'replicated', replicas: 2 } }),
  )
  cluster.advance(1_000)
  const isHit = (object: ClusterObject) => object.kind === 'node' && object.status.state === 'down'
  const repair = inject(t, writes, isHit)
  cluster.cut('n2')
  cluster.advance(120_000)
  t.strictSame(places(cluster, id), ['good@n1', 'good@n2'])
  t.strictSame([...subjects], ['the state of node n2'])
  repair()
  cluster.advance(60_000)
  t.strictSame(places(cluster, id), ['good@n1', 'good@n1'])
})

t.test('a task on a lost node does not count as running while its controllers fail', async (t) => {
  const { cluster } = open('n2')
  const id = create(cluster, spec('good', {}, { mode: { type: 'replicated', replicas: 2 } }))
  cluster.advance(1_000)
  inject(t, writes, (object: ClusterObject) => object.kind === 'task')
  cluster.cut('n2')
  cluster.advance(60_000)
  t.match(countTasks(cluster.view, service(cluster, id)), { running: 1, desired: 2 })
})

t.test('nodes get complete assignments after a change could not be sent', async (t) => {
  const { cluster, subjects } = open('n2')
  inject(t, [OverlayTable.prototype, 'take'], () => true)
  const id = create(cluster, spec('good', {}, { mode: { type: 'global' } }))
  cluster.advance(3 * bugRetryMs)
  t.strictSame(places(cluster, id), ['good@n1', 'good@n2'])
  t.strictSame([...subjects], ['the assignments of nodes'])
})

t.test('an exception in the store passes through all boundaries', async (t) => {
  for (const method of ['propose', 'apply']) {
    const { cluster, subjects } = open()
    const repair = inject(t, [Store.prototype, method], () => true)
    t.throws(() => create(cluster, spec('good')), { name: 'TypeError' }, method)
    t.equal(subjects.size, 0)
    repair()
  }
})

t.test('a status check that throws hides no other problem', async (t) => {
  const { cluster, bugs } = open('n2')
  const odd = create(cluster, spec('good'))
  create(cluster, spec('crash:100', {}, { name: 'other' }))
  cluster.advance(60_000)
  const tasksOfService = (id: typeof odd) => {
    if (id === odd) throw new TypeError('injected')
    return cluster.view.tasksOfService(id)
  }
  const status = conditionsOf({ ...cluster.view, tasksOfService }, { nowMs: cluster.nowMs, bugs })
  t.strictSame(
    status.conditions.map(({ kind, subject }) => `${kind}: ${subject}`),
    ['task-fails: other.1', 'bug: the status check of service web'],
  )
  t.ok(status.uncheckedKinds?.includes('task-fails'))
})

t.test('a command whose changes cannot be encoded fails before it reaches the log', async (t) => {
  const { cluster, subjects } = open()
  const { entryCount } = cluster
  for (const value of [Object, 'half \ud800', new Map(), JSON.parse('{"__proto__":1}')]) {
    const command = { type: 'service.create', spec: spec('good'), registryAuth: value } as const
    t.throws(() => cluster.submit(command), { code: 'internal' })
  }
  t.equal(cluster.entryCount, entryCount)
  t.strictSame([...subjects], ['the command service.create'])
})
