// When a manager takes its next snapshot: after 10,000 entries, or as many as the last one had objects.

import t from 'tap'
import type { ManagerContext } from '../../../core/machine/manager-context.ts'
import { Snapshots } from '../../../core/machine/snapshots.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Snapshot } from '../../../core/raft/types.ts'
import { Store } from '../../../core/store/store.ts'

const index = 500

function configs(count: number): readonly ClusterObject[] {
  const config = (at: number): unknown => ({ kind: 'config', id: `${at}`, spec: { name: `${at}` } })
  return Array.from({ length: count }, (_, at) => config(at) as ClusterObject)
}

/** How many entries are applied behind that snapshot until the next is taken. */
function entriesUntilNext(open: (context: ManagerContext) => Snapshots): number {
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
    store.apply(at, [])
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
