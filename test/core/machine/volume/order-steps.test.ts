// Tests which steps a node takes for each combination of order, record and content.

import t from 'tap'
import type { NodeId, VolumeGroupId } from '../../../../core/base/id.ts'
import {
  type LocalVolume,
  nextRecord,
  planOrder,
  planRestored,
  planUnordered,
  type StorageStep,
  type VolumeRecord,
} from '../../../../core/machine/volume/order-steps.ts'
import type { GroupOrder } from '../../../../core/object/volume/storage-order.ts'

const [id, otherId] = ['group', 'other'] as [VolumeGroupId, VolumeGroupId]
const [n1, n2] = ['n1', 'n2'] as [NodeId, NodeId]
const key = { id, epoch: 2, names: ['data'] }
const copy: GroupOrder = { ...key, type: 'copy', primaryId: n1, tasks: [], isPromoting: false }
const promote: GroupOrder = { ...copy, isPromoting: true }
const drop: GroupOrder = { ...key, type: 'drop' }
const pause = { type: 'stop' } as const
const primary: GroupOrder = {
  ...key,
  type: 'primary',
  copyIds: [],
  intervalMs: 1,
  pause,
  backups: [],
}
const flush: GroupOrder = { ...primary, move: { toNodeId: n1, isFlushing: true } }

function volume(
  record: (Partial<VolumeRecord> & Pick<VolumeRecord, 'state'>) | undefined,
  content: LocalVolume['content'] = 'filled',
): LocalVolume {
  const common = { groupId: id, epoch: 1, peerId: n1, hadFiles: true }
  const drop = { copy: {}, primary: {}, suffix: 'before' }
  return { name: 'data', content, drop, record: record && { ...common, ...record } }
}

/** Lists the steps that have an effect. */
function outline(steps: readonly StorageStep[]): string {
  const word = (step: StorageStep): string => {
    if (step.type === 'save') return step.record?.state ?? 'forget'
    if (step.type !== 'report') return step.type
    return 'error' in step.report ? 'report-error' : `report-${step.report.type}`
  }
  return steps
    .filter((step) => !('names' in step) || step.names.length > 0)
    .map(word)
    .join(' ')
}

const setAside = 'reserve set-aside partial reset-rounds receive'
const cases: readonly (readonly [string, GroupOrder, LocalVolume, string])[] = [
  [
    'a new copy is claimed',
    copy,
    volume(undefined, 'absent'),
    'claim reserve partial reset-rounds receive',
  ],
  ['a partial copy is resumed', copy, volume({ state: 'partial' }), 'reserve partial receive'],
  ['files without a record are not overwritten', copy, volume(undefined), 'refuse'],
  [
    'the data of another group is not overwritten',
    copy,
    volume({ state: 'writing', groupId: otherId }),
    'refuse',
  ],
  [
    'a copy of another group is not overwritten',
    copy,
    volume({ state: 'complete', groupId: otherId }),
    'refuse',
  ],
  [
    'an emptied copy is no longer complete',
    copy,
    volume({ state: 'complete' }, 'empty'),
    'reserve partial reset-rounds receive',
  ],
  [
    'a flushed primary becomes a complete copy',
    copy,
    volume({ state: 'flushed' }),
    'reserve complete receive',
  ],
  ['unflushed data is set aside', copy, volume({ state: 'writing' }), setAside],
  [
    'a flush to another node does not count',
    copy,
    volume({ state: 'flushed', peerId: n2 }),
    setAside,
  ],
  [
    'a flush of an abandoned move does not count',
    { ...copy, epoch: 3 },
    volume({ state: 'flushed' }),
    setAside,
  ],
  [
    'a former primary with an unmounted disk is no copy',
    copy,
    volume({ state: 'writing' }, 'absent'),
    'refuse',
  ],
  [
    'a complete copy is sealed',
    promote,
    volume({ state: 'complete' }),
    'reserve finish-round sealed report-sealed',
  ],
  ['a partial copy is not promoted', promote, volume({ state: 'partial' }), 'report-error'],
  [
    'an emptied copy is not promoted',
    promote,
    volume({ state: 'complete' }, 'empty'),
    'report-error',
  ],
  ['files without a record are not promoted', promote, volume(undefined), 'report-error'],
  [
    'the record precedes the first write',
    primary,
    volume({ state: 'sealed' }),
    'reset-rounds writing identify release send',
  ],
  [
    'no task starts with a partial copy',
    primary,
    { ...volume({ state: 'partial', groupId: otherId }), isOwnData: false },
    'mark-moved reset-rounds writing identify release send',
  ],
  [
    'no task starts with the emptied directory of a former primary',
    primary,
    { ...volume({ state: 'partial', groupId: otherId }, 'empty'), isOwnData: true },
    'mark-moved reset-rounds writing identify release send',
  ],
  [
    'a new volume that has taken the name of a partial copy is used',
    primary,
    volume({ state: 'partial', groupId: otherId }),
    'reset-rounds writing identify release send',
  ],
  [
    'a backup that was restored in place of a partial copy is used',
    primary,
    { ...volume({ state: 'partial', groupId: otherId }), isOwnData: true },
    'reset-rounds writing identify release send',
  ],
  [
    'a flush follows the reservation',
    flush,
    volume({ state: 'writing' }),
    'writing reserve flush flushed report-flushed',
  ],
  ['a flush is not undone', flush, volume({ state: 'flushed', epoch: 2 }), 'report-flushed'],
  [
    'a copy is dropped',
    drop,
    volume({ state: 'complete' }),
    'reserve partial remove reset-rounds release forget report-dropped',
  ],
  [
    'a drop sets unflushed data aside',
    drop,
    volume({ state: 'writing' }),
    'reserve set-aside partial remove reset-rounds release forget report-dropped',
  ],
  [
    'a copy is set aside if its primary does not confirm the data',
    drop,
    { ...volume({ state: 'complete' }), drop: { copy: {}, primary: undefined, suffix: 'before' } },
    'reserve partial set-aside partial remove reset-rounds release forget report-dropped',
  ],
  [
    'files that have replaced a copy are not overwritten',
    copy,
    volume({ state: 'complete' }, 'foreign'),
    'refuse',
  ],
  [
    'a copy that is newer than the new primary is set aside',
    { ...copy, isAhead: true },
    volume({ state: 'complete', peerId: n2 }),
    setAside,
  ],
  [
    'an interrupted step that sets a copy aside is finished',
    copy,
    volume({ state: 'partial', aside: { suffix: 'before', cause: 'shrunk' } }),
    setAside,
  ],
  [
    'a new machine tells the managers that it lacks the copy',
    { ...copy, isCounted: true },
    volume(undefined, 'absent'),
    'report-dropped claim reserve partial reset-rounds receive',
  ],
  [
    'a directory that has moved away is marked as outdated',
    drop,
    { ...volume({ state: 'flushed' }), isHostDirectory: true },
    'reserve mark-moved reset-rounds release forget report-dropped',
  ],
  [
    'a drop waits for a disk that is not mounted',
    drop,
    { ...volume({ state: 'writing' }, 'foreign'), isUnmounted: true },
    'refuse',
  ],
  ['a drop keeps files without a record', drop, volume(undefined), 'reset-rounds report-dropped'],
]

t.test('the steps of an order depend on the record and the content', async (t) => {
  for (const [name, order, local, steps] of cases) {
    t.equal(outline(planOrder(order, [local])), steps, name)
  }
})

t.test('an order of an older epoch is followed only if it keeps the role', async (t) => {
  const plans = (record: Parameters<typeof volume>[0]): readonly string[] =>
    [copy, promote, drop, primary, flush].map((order) =>
      outline(planOrder(order, [volume(record && { ...record, epoch: 7 })])),
    )
  const refused = ['refuse', 'report-error', 'report-dropped', 'refuse', 'refuse']
  t.same(plans({ state: 'complete', peerId: n2 }), refused)
  t.same(plans({ state: 'flushed' }), refused)
  t.same(plans({ state: 'complete' }), refused.with(0, 'reserve complete receive'))
  t.same(
    plans({ state: 'writing' }),
    refused.with(1, 'reserve finish-round report-sealed').with(3, 'writing identify release send'),
  )
})

t.test('a stored order only resumes the rounds of the recorded role', async (t) => {
  const plan = (order: GroupOrder, state: VolumeRecord['state']): string =>
    outline(planRestored(order, [volume({ state, epoch: 2 })]))
  t.equal(plan(primary, 'writing'), 'identify send')
  t.equal(plan(copy, 'complete'), 'reserve complete receive')
  t.equal(plan(primary, 'flushed'), '')
  t.equal(plan(copy, 'writing'), '')
  t.equal(plan(drop, 'complete'), '')
})

t.test('a copy without an order stays reserved until its volume is removed', async (t) => {
  t.equal(outline(planUnordered(volume({ state: 'partial' }))), '')
  t.equal(outline(planUnordered(volume({ state: 'complete' }))), '')
  t.equal(outline(planUnordered(volume({ state: 'complete' }, 'absent'))), 'release forget')
  t.equal(outline(planUnordered(volume({ state: 'sealed' }))), 'release forget')
})

t.test('a former primary without an order keeps its record', async (t) => {
  t.equal(outline(planUnordered(volume({ state: 'flushed' }))), '')
  t.equal(outline(planUnordered(volume({ state: 'writing' }))), '')
})

t.test('a host directory is deleted only if it has never been more than a copy', async (t) => {
  const isDeleted = (...states: readonly VolumeRecord['state'][]): boolean => {
    let record: VolumeRecord | undefined
    for (const state of states) record = nextRecord(record, { groupId: id, epoch: 1, state })
    const steps = planOrder(drop, [{ ...volume(undefined), record, isHostDirectory: true }])
    return outline(steps).includes('remove')
  }
  t.ok(isDeleted('partial', 'complete'))
  t.notOk(isDeleted('writing', 'flushed'))
  t.notOk(isDeleted('writing', 'flushed', 'complete', 'partial', 'complete'))
})

t.test('only a lost primary takes an unrecorded volume for its own data', async (t) => {
  const [lost, added] = [volume({ state: 'writing' }), { ...volume(undefined), name: 'added' }]
  const order = { ...copy, names: ['data', 'added'], isAhead: true }
  const plan = (...volumes: LocalVolume[]): string => outline(planOrder(order, volumes))
  t.equal(plan(lost, added), 'reserve set-aside set-aside partial reset-rounds receive')
  t.equal(plan(lost, { ...added, content: 'absent' }), `claim ${setAside}`)
  t.equal(plan(lost, { ...added, isHostDirectory: true }), 'refuse')
  t.equal(plan(lost, volume({ state: 'writing', groupId: otherId })), 'refuse')
  t.equal(plan(volume({ state: 'writing', groupId: otherId }), added), 'refuse')
  for (const state of ['complete', 'flushed'] as const)
    t.equal(plan(volume({ state }), added), 'refuse')
  t.equal(outline(planOrder({ ...order, isAhead: false }, [lost, added])), 'refuse')
})
