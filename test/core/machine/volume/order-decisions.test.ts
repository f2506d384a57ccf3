// Tests how the run of an order continues after a failure, a newer order, a step and a round.

import t from 'tap'
import { CodedError } from '../../../../core/base/error.ts'
import type { NodeId, VolumeGroupId } from '../../../../core/base/id.ts'
import {
  claimObstacle,
  decideAfterRound,
  decideUpdate,
  hasCompleteCopy,
  planFailure,
  primaryToAsk,
  promotionObstacle,
} from '../../../../core/machine/volume/order-decisions.ts'
import type { VolumeRecord } from '../../../../core/machine/volume/order-steps.ts'
import type { Task } from '../../../../core/object/task.ts'
import type { DataIdentity } from '../../../../core/object/volume/data-identity.ts'
import type {
  BackupOrder,
  CopyOrder,
  DropOrder,
  GroupOrder,
  PrimaryOrder,
} from '../../../../core/object/volume/storage-order.ts'

const [id, otherId] = ['group', 'other'] as [VolumeGroupId, VolumeGroupId]
const [n1, n2, n3] = ['n1', 'n2', 'n3'] as [NodeId, NodeId, NodeId]
const epoch = 2
const key = { id, epoch, names: ['data', 'log'] }
const copy: CopyOrder = { ...key, type: 'copy', primaryId: n1, tasks: [], isPromoting: false }
const promote: CopyOrder = { ...copy, isPromoting: true }
const drop: DropOrder = { ...key, type: 'drop' }
const primary: PrimaryOrder = {
  ...key,
  type: 'primary',
  copyIds: [n2],
  intervalMs: 1,
  pause: { type: 'stop' },
  backups: [],
}
const moveTo = (toNodeId: NodeId): PrimaryOrder => ({
  ...primary,
  move: { toNodeId, isFlushing: true },
})

const error = 'it broke'
const [fault, refusal] = [new CodedError('unavailable', error), new CodedError('forbidden', error)]
const retry = (afterMs: number) => ({ type: 'retry', afterMs })
const failed = (nodeId: NodeId, { isRefused = false, isUrgent = false } = {}) => ({
  report: { type: 'copy-failed', id, epoch, nodeId, error, isRefused },
  isUrgent,
})
const abandoned = { report: { type: 'sealed', id, epoch, error }, isUrgent: true }
const stop = { type: 'stop' }

const failures = [
  ['a primary reports a fault for its copy', primary, fault, 1, [failed(n2)], retry(500)],
  ["a primary's refusal is not blamed on its copy", primary, refusal, 1, [failed(n2)], retry(500)],
  [
    'a fault is urgent only for the destination of a move',
    moveTo(n3),
    fault,
    1,
    [failed(n2), failed(n3, { isUrgent: true })],
    retry(500),
  ],
  [
    "a primary's refusal ends its move",
    moveTo(n3),
    refusal,
    1,
    [failed(n2), failed(n3, { isRefused: true, isUrgent: true })],
    retry(500),
  ],
  [
    'a move to a copy is reported once',
    moveTo(n2),
    fault,
    1,
    [failed(n2, { isUrgent: true })],
    retry(500),
  ],
  ['a copy never gives up after faults', copy, fault, 4, [], retry(4_000)],
  ['a copy that refuses waits for the next round', copy, refusal, 1, [], stop],
  ['a full disk is a refusal', copy, new CodedError('disk-full', error), 1, [], stop],
  ['a missing feature is a refusal', copy, new CodedError('not-supported', error), 1, [], stop],
  ['a bug is not a refusal', copy, new TypeError(error), 1, [], retry(500)],
  ['a promotion survives three faults', promote, fault, 3, [], retry(2_000)],
  ['the fourth fault abandons a promotion', promote, fault, 4, [abandoned], retry(4_000)],
  ['an abandoned promotion repeats its report', promote, fault, 5, [abandoned], retry(8_000)],
  ['a refusal abandons a promotion immediately', promote, refusal, 1, [abandoned], retry(500)],
  ['a drop is retried even after a refusal', drop, refusal, 1, [], retry(500)],
  ['the wait never exceeds 30 seconds', drop, fault, 2_000, [], retry(30_000)],
] as const

for (const [name, order, cause, count, reports, next] of failures) {
  t.test(name, async (t) => {
    t.strictSame(planFailure(order, { cause, count }), { reports, next })
  })
}

const identity: DataIdentity = { id: 'a', epoch: 1, nodeId: n1 }
const knowing = (change: Partial<DataIdentity>): PrimaryOrder => ({
  ...primary,
  identities: [
    { name: 'data', identity },
    { name: 'log', identity: { ...identity, ...change } },
  ],
})
const running = (image: string, taskId = 'task'): CopyOrder => ({
  ...copy,
  tasks: [{ id: taskId, spec: { container: { image } } } as Task],
})

const updates: readonly (readonly [string, GroupOrder, GroupOrder, string])[] = [
  ['an equal order keeps the run', drop, { ...drop }, 'adopt'],
  ['a new epoch replaces the run', copy, { ...copy, epoch: 3 }, 'replace'],
  ['a promotion replaces the run', copy, promote, 'replace'],
  ['another role replaces the run', copy, primary, 'replace'],
  ['a move replaces the run', primary, moveTo(n2), 'replace'],
  ['a copy that begins to count keeps its run', copy, { ...copy, isCounted: true }, 'adopt'],
  ['a copy that is ahead keeps its run', copy, { ...copy, isAhead: true }, 'adopt'],
  [
    'a new backup keeps the run',
    primary,
    { ...primary, backups: [{ name: 'data' } as BackupOrder] },
    'adopt',
  ],
  ['a first identity keeps the run', primary, knowing({}), 'adopt'],
  [
    'an identity with a new writer keeps the run',
    knowing({}),
    knowing({ epoch: 2, nodeId: n2 }),
    'adopt',
  ],
  ['the round that follows a restore continues', knowing({}), knowing({ epoch: 2 }), 'adopt'],
  [
    'a new task with the same image pulls nothing',
    running('db:1'),
    running('db:1', 'next'),
    'adopt',
  ],
  ['a new image is pulled within the run', running('db:1'), running('db:2'), 'adopt-and-pull'],
]

for (const [name, before, after, want] of updates) {
  t.test(name, async (t) => {
    const held = (order: GroupOrder) => ({ order, isRestored: false })
    t.equal(decideUpdate(held(before), held(after)), want)
  })
}

t.test('a restored order gets a new run when a manager confirms it', async (t) => {
  const restored = { order: drop, isRestored: true }
  t.equal(decideUpdate(restored, { order: drop, isRestored: false }), 'replace')
  t.equal(decideUpdate(restored, restored), 'adopt')
})

t.test("only a complete copy or a former primary's own files can be promoted", async (t) => {
  for (const [state, isOriginal, want] of [
    ['complete', false, undefined],
    ['complete', true, undefined],
    ['modified', false, 'the copy of data and log was modified by another program'],
    ['modified', true, undefined],
    ['incomplete', false, 'the copy of data and log is incomplete'],
    ['incomplete', true, 'the copy of data and log is incomplete'],
  ] as const) {
    t.equal(promotionObstacle(promote, { state, isOriginal }), want, `${state} ${isOriginal}`)
  }
})

t.test('a volume that has got files since the plan does not become a copy', async (t) => {
  const obstacle = 'the destination already has other data in data'
  const contents = ['absent', 'empty', 'filled', 'foreign'] as const
  t.strictSame(
    contents.map((content) => claimObstacle('data', content)),
    [undefined, undefined, obstacle, obstacle],
  )
})

const complete: VolumeRecord = { groupId: id, epoch, state: 'complete' }

for (const [name, primaryId, peerId, want] of [
  ['a drop asks the primary that its order names', n1, n2, n1],
  ["the drop of a released leader asks the record's peer", undefined, n2, n2],
  ['a drop that knows no primary asks no node', undefined, undefined, undefined],
  ['a node does not confirm its own drop', n3, n2, undefined],
] as const) {
  t.test(name, async (t) => {
    const volume = { name: 'data', content: 'filled', record: { ...complete, peerId } } as const
    t.equal(primaryToAsk({ ...drop, primaryId }, volume, n3), want)
  })
}

for (const [name, record, want] of [
  ['a copy is complete if all of its volumes are', complete, true],
  ['one volume without a record makes a copy incomplete', undefined, false],
  ['one partial volume makes a copy incomplete', { ...complete, state: 'partial' }, false],
  [
    'the volume of another group does not complete a copy',
    { ...complete, groupId: otherId },
    false,
  ],
] as const) {
  t.test(name, async (t) => {
    const records = new Map<string, VolumeRecord>([['data', complete]])
    if (record !== undefined) records.set('log', record)
    t.equal(hasCompleteCopy(copy, records), want)
  })
}

for (const [name, wasComplete, isReceived, isComplete, want] of [
  ['a first round does not date the copy', false, true, true, 'wait'],
  ['a failed first round waits for the next one', false, false, false, 'wait'],
  ['a later round dates the copy', true, true, true, 'record-age'],
  ['a failed round leaves a complete copy and its age alone', true, false, true, 'wait'],
  ['a copy that has refused a round is set aside immediately', true, false, false, 'plan-again'],
] as const) {
  t.test(name, async (t) => {
    t.equal(decideAfterRound({ wasComplete, isComplete, isReceived }), want)
  })
}

t.test('a lost copy starts a new round once', async (t) => {
  const held = (...refillIds: string[]) => ({ order: { type: 'primary', names: [], refillIds } })
  t.equal(decideUpdate(held(), held('n2')), 'replace')
  t.equal(decideUpdate(held('n2'), held('n2')), 'adopt')
  t.equal(decideUpdate(held('n2'), held()), 'adopt')
})
