// Tests rebalancing in virtual time. Tasks move to a new node one at a time, and only on request.

import t from 'tap'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { SmallCluster } from './support/small-cluster.ts'

function create(cluster: SmallCluster, labels: ServiceSpec['labels']): ServiceId {
  const task = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
  const mode = { type: 'replicated', replicas: 6 } as const
  const spec = { name: 'web', labels, mode, task, update: { parallelism: 1, delayNs: 2e9 } }
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
}

/** How many tasks run on each node. */
function counts(cluster: SmallCluster, id: ServiceId): Record<string, number> {
  const running = cluster.view
    .tasksOfService(id)
    .filter(({ status, desiredState }) => status.state === 'running' && desiredState === 'running')
  const on = (node: string): number => running.filter(({ nodeId }) => nodeId === node).length
  return { n1: on('n1'), n2: on('n2') }
}

t.test('a new node gets tasks of a service with rebalancing enabled', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, { 'skep.rebalance': 'true' })
  cluster.advance(10_000)
  cluster.startWorker('n2')
  cluster.advance(20_000)
  t.same(
    counts(cluster, id),
    { n1: 6, n2: 0 },
    'no task moves until the node has been up for a while',
  )
  cluster.advance(11_500)
  t.same(counts(cluster, id), { n1: 5, n2: 1 }, 'tasks move one at a time')
  cluster.advance(60_000)
  t.same(counts(cluster, id), { n1: 3, n2: 3 })
  const starts = cluster.worker('n1').startCount + cluster.worker('n2').startCount
  t.equal(starts, 9, 'no more tasks are moved than necessary')
})

t.test('other services are rebalanced only on request, once per request', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, {})
  cluster.advance(10_000)
  cluster.startWorker('n2')
  cluster.advance(60_000)
  t.same(counts(cluster, id), { n1: 6, n2: 0 })
  cluster.submit({ type: 'service.rebalance', id })
  cluster.advance(30_000)
  t.same(counts(cluster, id), { n1: 3, n2: 3 })
  t.equal(cluster.view.get('service', id)?.isRebalancing, undefined)
})
