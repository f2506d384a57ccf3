// Tests that adding a node to a large cluster is cheap for the leader, by counting the objects that
// the leader reads.

import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import { asId, type NetworkId, type NodeId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { Liveness } from '../../../core/dispatch/liveness.ts'
import { applyOverlay, emptyOverlay, type OverlayState } from '../../../core/dispatch/overlay.ts'
import { OverlayTable } from '../../../core/dispatch/overlay-table.ts'
import type { Attachment } from '../../../core/object/attachment.ts'
import type { Node } from '../../../core/object/node.ts'
import type { Service } from '../../../core/object/service.ts'
import type { Change } from '../../../core/store/change.ts'
import { Store } from '../../../core/store/store.ts'
import { SmallCluster } from './support/small-cluster.ts'

t.test('a join and its session do not make the leader iterate over all nodes', async (t) => {
  const cluster = new SmallCluster()
  cluster.startWorker('first')
  cluster.advance(100)
  const other = cluster.view.get('node', 'first') as Node
  const { memberId, description } = other
  let visits = 0
  const counted = (value: unknown): PropertyDescriptor => ({
    get: () => {
      visits++
      return value
    },
  })
  Object.defineProperties(other, { memberId: counted(memberId), description: counted(description) })
  cluster.startWorker('second')
  cluster.advance(100)
  t.equal(cluster.view.get('node', 'second')?.status.state, 'ready')
  t.equal(visits, 0)
})

t.test(
  'a global service in a large cluster is reconciled once for nodes that join together',
  async (t) => {
    const cluster = new SmallCluster()
    for (let at = 0; at < 100; at++) cluster.startWorker(`old${at}`)
    const task = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
    const spec = { name: 'all', labels: {}, mode: { type: 'global' }, task } as const
    cluster.submit({ type: 'service.create', spec })
    cluster.advance(2_000)
    for (let at = 0; at < 5; at++) {
      cluster.startWorker(`new${at}`)
      cluster.advance(1)
    }
    cluster.advance(110)
    const made = cluster.view.all('task').filter(({ nodeId }) => nodeId?.startsWith('new'))
    t.equal(made.length, 5)
    t.equal(new Set(made.map(({ createdAtMs }) => createdAtMs)).size, 1)
  },
)

t.test('a new leader reads the published ports once for all sessions', async (t) => {
  const cluster = new SmallCluster()
  const task = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
  const spec = { name: 'web', labels: {}, mode: { type: 'replicated', replicas: 0 }, task } as const
  const { id } = cluster.submit({ type: 'service.create', spec })
  const service = cluster.view.get('service', id) as Service
  const { endpoint } = service
  let reads = 0
  const get = (): unknown => {
    reads++
    return endpoint
  }
  Object.defineProperty(service, 'endpoint', { get })
  const readsWith = (count: number): number => {
    for (let at = 0; at < count; at++) cluster.startWorker(`w${at}`)
    cluster.advance(100)
    reads = 0
    cluster.changeLeader()
    return reads
  }
  t.equal(readsWith(2), readsWith(20))
})

t.test('a new session does not recompute the grace periods of other nodes', async (t) => {
  const lookedAt = (count: number): number => {
    let graces = 0
    const graceHeartbeats = (): number => {
      graces++
      return 3
    }
    const liveness = new Liveness({ heartbeatMs: () => 1_000, graceHeartbeats })
    const ids = Array.from({ length: count }, (_, at) => asId<NodeId>(`n${at}`))
    liveness.begin(ids, 0)
    liveness.wakeAtMs(0)
    graces = 0
    liveness.open(asId<NodeId>('new'), { incarnation: '1' }, 10)
    liveness.judge(10)
    return graces
  }
  t.equal(lookedAt(100), lookedAt(1))
})

t.test(
  'incremental updates match a new overlay table as nodes are added, changed and removed',
  async (t) => {
    const cluster = new SmallCluster()
    const ipam = { driver: { name: 'default', options: {} }, configs: [] }
    const flags = { ipv6: false, internal: false, attachable: true, ingress: false }
    const networks = ['a', 'b', 'c'].map((name) => {
      const spec = { name, labels: {}, driver: { name: 'overlay', options: {} }, ...flags, ipam }
      return asId<NetworkId>(cluster.submit({ type: 'network.create', spec }).id)
    })
    const [manager] = cluster.view.all('node') as [Node]
    const store = new Store()
    store.restore(1, [...cluster.view.all('cluster'), ...cluster.view.all('network')])
    const table = new OverlayTable(store.committed)
    const known = new Map<NodeId, OverlayState>()
    const random = numberedRandom(3)
    const draw = (count: number): number => random.uint32() % count
    const drawEntry = (): readonly Change[] => {
      const [nodeId, id] = [asId<NodeId>(`n${draw(8)}`), `a${draw(10)}`]
      const spec = { ...manager.spec, role: draw(5) === 0 ? 'manager' : 'worker' } as const
      const status = { state: draw(4) === 0 ? 'down' : 'ready', address: '10.0.0.9' } as const
      const place = { networkId: networks[draw(3)], addresses: [`10.9.0.${draw(200)}/24`] }
      const attachment = { kind: 'attachment', id, nodeId, ...place, aliases: [], name: id }
      const put = { type: 'put', object: { ...manager, id: nodeId, spec, status } } as const
      const own = store.committed.all('attachment').filter((each) => each.nodeId === nodeId)
      const entries: readonly (readonly Change[])[] = [
        [put],
        [
          ...(store.committed.get('node', nodeId) === undefined ? [put] : []),
          { type: 'put', object: attachment as unknown as Attachment },
        ],
        [{ type: 'remove', kind: 'attachment', id }],
        [...own, put.object].map(({ kind, id }) => ({ type: 'remove', kind, id })),
      ]
      return entries[draw(7) % 4] ?? []
    }
    let told = 0
    for (let index = 0; index < 1_000; index++) {
      const apply = () => store.apply(store.appliedIndex + 1, drawEntry())
      const changes = table.take(Array.from({ length: 1 + draw(3) }, apply).flat())
      const fresh = new OverlayTable(store.committed)
      for (const id of known.keys())
        if (store.committed.get('node', id) === undefined) known.delete(id)
      for (const { id } of store.committed.all('node')) {
        const [had, change] = [known.get(id), changes.get(id)]
        if (had === undefined) known.set(id, applyOverlay(emptyOverlay, table.open(id), true))
        else if (change !== undefined) known.set(id, applyOverlay(had, change, false))
        told += change?.nodes.length ?? 0
        const [is, want] = [
          known.get(id)?.nodes,
          applyOverlay(emptyOverlay, fresh.open(id), true).nodes,
        ]
        if (!isDeepStrictEqual(is, want)) t.same(is, want, `${id} after step ${index}`)
      }
    }
    t.ok(told > 500, `${told} node updates were sent`)
  },
)

t.test('only the new leader of a large cluster waits longer for the last node', async (t) => {
  for (const [count, state] of [
    [5, 'down'],
    [60, 'ready'],
  ] as const) {
    const cluster = new SmallCluster()
    for (let at = 0; at < count; at++) cluster.startWorker(`w${at}`)
    cluster.advance(2_000)
    cluster.cut('w0')
    cluster.advance(1_000)
    cluster.changeLeader()
    cluster.advance(4_000)
    t.equal(cluster.view.get('node', 'w0')?.status.state, state)
    cluster.advance(6_000)
    t.equal(cluster.view.get('node', 'w0')?.status.state, 'down')
  }
})

t.test(
  'a node of a large cluster may be silent for longer while it starts a global task',
  async (t) => {
    const task = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
    for (const [what, count, mode, startMs, state] of [
      ['a starting task', 12, { type: 'global' }, 0, 'ready'],
      ['a running task', 12, { type: 'global' }, 5_000, 'down'],
      ['a task that can move', 12, { type: 'replicated', replicas: 13 }, 0, 'down'],
      ['a small cluster', 5, { type: 'global' }, 0, 'down'],
    ] as const) {
      const cluster = new SmallCluster()
      for (let at = 0; at < count; at++) cluster.startWorker(`w${at}`)
      cluster.advance(100)
      cluster.submit({ type: 'service.create', spec: { name: 'web', labels: {}, mode, task } })
      cluster.advance(startMs)
      cluster.cut('w0')
      cluster.advance(5_000)
      t.equal(cluster.view.get('node', 'w0')?.status.state, state, what)
      cluster.advance(12_000)
      t.equal(cluster.view.get('node', 'w0')?.status.state, 'down', what)
    }
  },
)
