// Tests the pace of rolling updates, and what each failure action does to the tasks that are
// running. test/e2e/services/updates.test.ts checks that updates lose no requests.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import type { ServiceId } from '../../../core/base/id.ts'
import type { ServiceSpec, UpdateConfig } from '../../../core/object/service.ts'
import {
  create,
  leastRunning,
  open,
  places,
  running,
  service,
  spec,
  update,
} from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

function replicated(image: string, config: Partial<UpdateConfig> = {}): ServiceSpec {
  const mode = { type: 'replicated', replicas: 3 } as const
  return spec(image, {}, { mode, update: { parallelism: 1, ...config } })
}

function runningIds(cluster: SmallCluster, id: ServiceId): readonly string[] {
  return running(cluster, id)
    .map((task) => task.id)
    .sort()
}

/** Starts a cluster that runs three healthy replicas. */
function openWeb(): { cluster: SmallCluster; id: ServiceId; before: readonly string[] } {
  const cluster = open()
  const id = create(cluster, replicated('good'))
  cluster.advance(10_000)
  return { cluster, id, before: runningIds(cluster, id) }
}

t.test('the update delay separates the steps of an update', async (t) => {
  const { cluster, id } = openWeb()
  update(cluster, id, replicated('good:2', { delayNs: 2e9, monitorNs: 0.5e9 }))
  cluster.advance(30_000)
  t.equal(service(cluster, id).updateStatus?.state, 'completed')
  t.same(places(cluster, id), ['good:2@n1', 'good:2@n1', 'good:2@n1'])
  const starts = running(cluster, id)
    .map(({ status }) => status.atMs)
    .sort((a, b) => a - b)
  const gaps = starts.slice(1).map((atMs, index) => atMs - (starts[index] ?? 0))
  for (const gap of gaps) t.ok(gap >= 2_000 && gap < 4_000, `two steps are ${gap} ms apart`)
})

t.test('a return to the running spec ends a paused update without a new one', async (t) => {
  const { cluster, id, before } = openWeb()
  update(cluster, id, replicated('broken'))
  cluster.advance(10_000)
  t.equal(service(cluster, id).updateStatus?.state, 'paused')
  update(cluster, id, replicated('good'))
  t.equal(service(cluster, id).updateStatus, undefined)
  cluster.advance(60_000)
  t.equal(service(cluster, id).updateStatus, undefined)
  t.same(runningIds(cluster, id), before)
})

t.test('an update to a missing image is rolled back without stopping a task', async (t) => {
  const { cluster, id, before } = openWeb()
  update(cluster, id, replicated('broken', { failureAction: 'rollback' }))
  t.equal(leastRunning(cluster, id, 30_000), 3)
  const { spec: restored, updateStatus } = service(cluster, id)
  t.equal(updateStatus?.state, 'rollback_completed')
  t.equal(updateStatus?.message, 'rollback completed')
  t.equal(restored.task.container.image, 'good')
  t.same(runningIds(cluster, id), before)
})

t.test('an update that continues tries a missing image in every slot', async (t) => {
  const { cluster, id, before } = openWeb()
  update(cluster, id, replicated('broken', { failureAction: 'continue' }))
  t.equal(leastRunning(cluster, id, 30_000), 3)
  const rejected = cluster.view
    .tasksOfService(id)
    .filter((task) => task.status.state === 'rejected' && task.spec.container.image === 'broken')
  t.same([...new Set(rejected.map(({ slot }) => slot))].sort(), [1, 2, 3])
  t.equal(service(cluster, id).updateStatus?.state, 'completed')
  t.same(runningIds(cluster, id), before)
})

t.test('an early exit pauses the update at its first slot, until it is rolled back', async (t) => {
  const { cluster, id, before } = openWeb()
  // Without a delay, the next task would be replaced as soon as the first task runs.
  const crashing = replicated('crash:500', { delayNs: 3e9, monitorNs: 3e9 })
  update(cluster, id, crashing)
  cluster.advance(60_000)
  const { version, updateStatus } = service(cluster, id)
  t.equal(updateStatus?.state, 'paused')
  t.match(
    updateStatus?.message,
    /^update paused due to failure or early termination of task \w{25}: task: non-zero exit \(1\)$/,
  )
  const kept = runningIds(cluster, id).filter((each) => before.includes(each))
  t.equal(kept.length, 2, 'the other tasks were not touched')

  cluster.submit({ type: 'service.update', id, version, spec: crashing, rollback: true })
  cluster.advance(30_000)
  t.equal(service(cluster, id).updateStatus?.state, 'rollback_completed')
  t.equal(service(cluster, id).updateStatus?.message, 'rollback completed')
  t.same(places(cluster, id), ['good@n1', 'good@n1', 'good@n1'])
})

t.test('with a task history limit of 1, updates leave one task in each slot', async (t) => {
  const { cluster, id } = openWeb()
  const { version, spec: settings } = present(cluster.view.cluster(), 'the cluster')
  cluster.submit({
    type: 'cluster.update',
    version,
    rotate: {},
    isUnlockKeyRotated: false,
    spec: { ...settings, orchestration: { taskHistoryLimit: 1 } },
    freshUnlockKey: new Uint8Array(32),
  })
  for (const image of ['good:2', 'good:3', 'good:4']) {
    update(cluster, id, replicated(image, { parallelism: 0 }))
    cluster.advance(10_000)
    t.equal(service(cluster, id).updateStatus?.state, 'completed', image)
    t.same(places(cluster, id), Array(3).fill(`${image}@n1`))
    t.equal(cluster.view.tasksOfService(id).length, 3, image)
  }
})
