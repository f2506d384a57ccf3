// When a manager takes its next snapshot: after 10,000 entries, or as many as there are objects.

import t from 'tap'
import type { ManagerContext } from '../../../core/machine/manager-context.ts'
import { Snapshots } from '../../../core/machine/snapshots.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Snapshot } from '../../../core/raft/types.ts'
import type { Change } from '../../../core/store/change.ts'
import { Store } from '../../../core/store/store.ts'

const index = 500

function configs(count: number): readonly ClusterObject[] {
  const config = (at: number): unknown => ({ kind: 'config', id: `${at}`, spec: { name: `${at}` } })
  return Array.from({ length: count }, (_, at) => config(at) as ClusterObject)
}

/** How many entries are applied behind that snapshot until the next is taken. */
function entriesUntilNext(
  open: (context: ManagerContext) => Snapshots,
  changesAt: (entry: number) => readonly Change[] = () => [],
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
    store.apply(at, changesAt(at - index))
    snapshots.takeIfDue()
  }
  return store.appliedIndex - index
}

for (const [count, want] of [
  [100, 10_000],
  [12_000, 12_000],
] as const) {
  t.test(`started from ${count} objects, it waits for ${want} entries`, async (t) => {
    const objects = configs(count)
    t.equal(
      entriesUntilNext((context) => new Snapshots(context, { index, objects })),
      want,
    )
  })

  t.test(`and so it does when its leader has sent ${count}`, async (t) => {
    const entries = entriesUntilNext((context) => {
      const snapshots = new Snapshots(context)
      snapshots.read({ id: 's', index } as Snapshot)
      snapshots.finishRead('s', count)
      return snapshots
    })
    t.equal(entries, want)
  })
}

t.test('a large store that grows waits for as many other entries as it had objects', async (t) => {
  const objects = configs(42_000)
  const [had, made] = [objects.slice(0, 12_000), objects.slice(12_000)]
  const entries = entriesUntilNext(
    (context) => {
      context.store.restore(index, had)
      return new Snapshots(context, { index, objects: had })
    },
    (entry) => made.slice(entry - 1, entry).map((object) => ({ type: 'put', object })),
  )
  t.equal(entries, made.length + had.length)
})
