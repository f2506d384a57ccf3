// Tests when a manager takes its next snapshot. It waits for 10,000 entries, or for as many entries
// as the last snapshot had objects, and waits longer while a large store is growing. Large entries
// cause an earlier snapshot.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import type { Command } from '../../../core/command/command.ts'
import type { ManagerContext } from '../../../core/machine/manager-context.ts'
import { Snapshots } from '../../../core/machine/snapshots.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Entry, Snapshot } from '../../../core/raft/types.ts'
import { Store } from '../../../core/store/store.ts'
import { spec } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const index = 500

function configs(count: number): readonly ClusterObject[] {
  const config = (at: number): unknown => ({ kind: 'config', id: `${at}`, spec: { name: `${at}` } })
  return Array.from({ length: count }, (_, at) => config(at) as ClusterObject)
}

/** Returns the number of entries that are applied between the initial snapshot and the next. */
function entriesUntilNext(
  open: (context: ManagerContext) => Snapshots,
  made: readonly ClusterObject[] = [],
): number {
  const store = new Store()
  let isTaken = false
  const snapshots = open({
    store,
    raft: { snapshotHead: () => ({}) },
    emit: ({ type }: { readonly type: string }) => {
      isTaken ||= type === 'takeSnapshot'
    },
  } as unknown as ManagerContext)
  for (let at = index + 1; !isTaken && at < 100_000; at++) {
    const object = made[at - index - 1]
    store.apply(at, object === undefined ? [] : [{ type: 'put', object }])
    snapshots.takeIfDue(0)
  }
  return store.appliedIndex - index
}

for (const [count, want] of [
  [100, 10_000],
  [12_000, 12_000],
] as const) {
  t.test(`a manager that starts with ${count} objects waits for ${want} entries`, async (t) => {
    const objects = configs(count)
    t.equal(
      entriesUntilNext((context) => new Snapshots(context, { index, objects })),
      want,
    )
  })

  t.test(
    `a manager that receives ${count} objects from its leader waits for ${want} entries`,
    async (t) => {
      const entries = entriesUntilNext((context) => {
        const snapshots = new Snapshots(context)
        snapshots.read({ id: 's', index } as Snapshot)
        snapshots.finishRead('s', count)
        return snapshots
      })
      t.equal(entries, want)
    },
  )
}

t.test(
  'a large, growing store postpones its snapshot for at most as many entries as it has objects',
  async (t) => {
    const objects = configs(42_000)
    const [had, made] = [objects.slice(0, 12_000), objects.slice(12_000)]
    const open = (context: ManagerContext): Snapshots => {
      context.store.restore(index, had)
      return new Snapshots(context, { index, objects: had })
    }
    t.equal(entriesUntilNext(open, made), objects.length)
    t.equal(
      entriesUntilNext(open),
      had.length,
      'a store that is not growing does not postpone its snapshot',
    )
  },
)

t.test('large entries cause a snapshot, unless the operator has set an interval', async (t) => {
  for (const [snapshotInterval, snapshotBytes, want] of [
    [10_000, 1_000, [11, 22, 33]],
    [10_000, 500_000, [20]],
    [20_000, 1_000, []],
  ] as const) {
    const store = new Store()
    const spec = { ...defaultClusterSpec, raft: { ...defaultClusterSpec.raft, snapshotInterval } }
    store.restore(0, [{ kind: 'cluster', id: 'c', spec } as ClusterObject])
    const taken: number[] = []
    const snapshots = new Snapshots({
      store,
      raft: { snapshot: { sizeBytes: snapshotBytes }, snapshotHead: () => ({}) },
      emit: () => taken.push(store.appliedIndex),
    } as unknown as ManagerContext)
    for (let at = 1; at <= 35; at++) {
      store.apply(at, [])
      snapshots.takeIfDue(0, [{ sizeBytes: 100_000 } as Entry])
      if (taken.at(-1) === at) snapshots.saved({ index: at } as Snapshot)
    }
    t.same(taken, want)
  }
})

t.test('a manager counts the size of the entries that it applies', async (t) => {
  const cluster = new SmallCluster()
  const counts = ['a', 'b', 'c'].map((name) => {
    const data = new Uint8Array(400_000)
    cluster.submit({ type: 'config.create', spec: { name, labels: {}, data } })
    return cluster.snapshotCount
  })
  t.same(counts, [0, 0, 1])
})

t.test("a postponed snapshot is not taken while the leader's snapshot is being read", async (t) => {
  const store = new Store()
  const effects: string[] = []
  const emit = ({ type }: { readonly type: string }): void => void effects.push(type)
  const snapshots = new Snapshots({ store, emit } as unknown as ManagerContext)
  store.restore(10_000, configs(10_001))
  snapshots.takeIfDue(0)
  snapshots.read({ id: 's', index: 20_000 } as Snapshot)
  snapshots.takeIfPostponed(60_000)
  t.same(effects, ['readSnapshot'])
})

t.test('a postponed snapshot is taken five seconds after the store stops growing', async (t) => {
  const cluster = new SmallCluster()
  // With its own interval, the cluster takes no earlier snapshot because of the log's size.
  const { version, spec: old } = present(cluster.view.cluster(), 'the cluster')
  const keys = { rotate: {}, freshUnlockKey: new Uint8Array(32), isUnlockKeyRotated: false }
  const raft = { ...old.raft, snapshotInterval: 10_001 }
  cluster.submit({ type: 'cluster.update', version, spec: { ...old, raft }, ...keys })
  const create = (name: string): Command => ({
    type: 'config.create',
    spec: { name, labels: {}, data: Uint8Array.of(1) },
  })
  // These tasks cannot be scheduled. They give the store more objects than log entries.
  const placement = { constraints: ['node.hostname==none'], preferences: [], platforms: [] }
  const mode = { type: 'replicated', replicas: 100 } as const
  cluster.submit({ type: 'service.create', spec: spec('good', { placement }, { mode }) })
  for (let batch = 0; batch < 101; batch++) {
    cluster.submitAtOnce(Array.from({ length: 100 }, (_, at) => create(`c${batch}-${at}`)))
  }
  cluster.advance(4_000)
  cluster.submit(create('last'))
  cluster.advance(4_000)
  t.equal(cluster.snapshotCount, 0)
  cluster.advance(2_500)
  t.equal(cluster.snapshotCount, 1)
})
