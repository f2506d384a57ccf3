// Tests which backups expire, and which backup is the latest.

import t from 'tap'
import { asId, type NodeId } from '../../../../core/base/id.ts'
import { dayMs, hourMs, minuteMs } from '../../../../core/base/time.ts'
import { withPredecessor } from '../../../../core/object/volume/data-identity.ts'
import {
  type Backup,
  backupBeforeShrink,
  compareBackups,
  expiredOf,
  isOfNeighbour,
  latestOf,
  nextStamp,
} from '../../../../core/object/volume/retention.ts'
import { defaultRetention, parseRetention } from '../../../../core/object/volume/storage-labels.ts'

const own = { clusterId: 'a', id: 'data', epoch: 1, nodeId: asId<NodeId>('n1') }
const moved = { ...own, epoch: 2, nodeId: asId<NodeId>('n2') }
const replaced = { ...own, id: 'new' }
const otherSite = { ...own, clusterId: 'b', id: 'other' }
const startMs = Date.parse('2027-01-04T00:00Z')
const small = { weightBytes: 10 }

type Fields = Partial<Parameters<typeof nextStamp>[1]>

/** The ID of each backup is its number, starting at 0. `undefined` stands for an untagged backup. */
function repositoryOf(...initial: readonly (Fields | undefined)[]) {
  let [count, bootMs] = [0, 0]
  const backups: Backup[] = []
  const add = (fields: Fields | undefined, gapMs = minuteMs): void => {
    bootMs += gapMs
    const usual = { origin: own, weightBytes: 1e6, bootId: 'boot', isStream: false }
    const next = { ...usual, bootMs, timeMs: startMs + bootMs, ...fields }
    const stamp = fields && { stamp: nextStamp(backups, next) }
    backups.push({ id: `${count++}`, timeMs: next.timeMs, isStream: next.isStream, ...stamp })
  }
  /** Applies a retention, and returns the remaining numbers. */
  const expire = (keep = defaultRetention, by = own, isConfirmed = true): number[] => {
    const expired = expiredOf(backups, { keep: parseRetention(keep), own: by, isConfirmed })
    for (const { backup } of expired) backups.splice(backups.indexOf(backup), 1)
    return backups.map(({ id }) => Number(id))
  }
  for (const fields of initial) add(fields)
  return { backups, add, expire, shrink: () => backupBeforeShrink(backups, backups.at(-1))?.id }
}

t.test('a count keeps the newest backup of that many periods, and then the oldest', async (t) => {
  const dated = ['2025-12-31T22', '2025-12-31T23', '2026-11-30T03', '2026-12-19T03']
    .concat('2026-12-20T23', '2026-12-21T00', '2026-12-21T03')
    .map((time) => ({ timeMs: Date.parse(`${time}:00Z`) }))
  const cases = {
    '2': [5, 6],
    '3h': [4, 5, 6],
    '4d': [2, 3, 4, 6],
    '3w': [2, 4, 6],
    '2 2m': [2, 5, 6],
    '2y': [1, 6],
    '3y': [0, 1, 6],
  }
  for (const [keep, kept] of Object.entries(cases)) {
    t.same(repositoryOf(...dated).expire(keep), kept, keep)
  }
})

t.test('the default retention covers 48 hours of a schedule of every minute', async (t) => {
  const { add, expire } = repositoryOf()
  const count = 72 * 60
  for (let at = 0; at < count; at++) {
    add({})
    expire()
  }
  const ages = expire().map((at) => count - 1 - at)
  t.ok(ages.length <= 100, `${ages.length} backups are kept`)
  t.equal(ages.filter((age) => age < 48).length, 48)
  t.equal(new Set(ages.map((age) => Math.floor(age / 60)).filter((hour) => hour <= 48)).size, 49)
})

t.test('a jump of the date expires no recent backup, and decides no order', async (t) => {
  for (const jumpMs of [9 * hourMs, 3650 * dayMs, -3650 * dayMs]) {
    for (const bootId of ['boot', 'next']) {
      const wrong = { ...small, timeMs: startMs + jumpMs, bootId }
      const { backups, add, expire } = repositoryOf({}, {}, {}, small, wrong)
      t.same(expire(), [0, 1, 2, 3, 4])
      add(small)
      t.match(latestOf(backups, own), [{ id: '5' }])
      t.same(expire('1'), [2, 3, 5])
    }
  }
})

t.test('a retention covers one origin, and earlier epochs only when confirmed', async (t) => {
  const others = [otherSite, replaced, { ...own, clusterId: 'b' }].map((origin) => ({ origin }))
  const { expire } = repositoryOf(undefined, ...others, {}, { origin: moved }, {})
  t.same(expire('1', moved, false), [0, 1, 2, 3, 4, 5, 6])
  t.same(expire('1', own), [0, 1, 2, 3, 5, 6], 'an outdated node keeps the newer epoch')
  t.same(expire('1', moved), [0, 1, 2, 3, 5])
})

t.test('the backup before a shrink is kept for a week, and reported until accepted', async (t) => {
  const { add, expire, shrink } = repositoryOf({}, {}, small, small)
  t.equal(shrink(), '1')
  add({ ...small, isShrinkAccepted: true })
  add(small, 6 * dayMs)
  t.same([expire('1'), shrink()], [[1, 2, 5], undefined])
  add(small, dayMs)
  t.same(expire('1'), [6])
  t.equal(repositoryOf({}, small, {}).shrink(), undefined, 'the data has returned')
  t.equal(repositoryOf({}, { ...small, isStream: true }).shrink(), undefined, 'a dump is smaller')
})

t.test("a former writer's last backup stays for a week if it may hold other data", async (t) => {
  const wiped = { origin: { ...own, wipeCount: 1 } }
  const cases = [
    ['the same data', {}, { origin: moved }, false],
    ['a wipe on the former writer', wiped, { origin: moved }, true],
    ['a wipe on each writer', wiped, { origin: { ...moved, wipeCount: 1 } }, true],
    ['a shrink on the new writer', {}, { ...small, origin: moved }, true],
  ] as const
  for (const [name, former, present, isKept] of cases) {
    const { add, expire } = repositoryOf(present)
    add(present, 30 * dayMs)
    add(former)
    add(present, 6 * dayMs)
    t.same(expire('1', moved), isKept ? [2, 3] : [3], name)
    add(present, dayMs)
    t.same(expire('1', moved), [4], `${name}, after a week`)
  }
})

t.test("a former writer's clock does not end its successor's protections", async (t) => {
  const { add, expire } = repositoryOf({})
  const successor = { origin: moved, bootId: 'other' }
  add(successor, 8 * dayMs)
  add({ ...successor, ...small })
  add({})
  add({ ...successor, ...small })
  t.ok(expire('1', moved).includes(1))
})

t.test("a former writer's file backup ages while only dumps follow", async (t) => {
  const origin = { ...moved, wipeCount: 1 }
  const { add, expire } = repositoryOf({ origin: { ...own, wipeCount: 1 } }, { origin })
  add({ origin, isStream: true }, 8 * dayMs)
  t.same(expire('1', moved), [1, 2])
})

t.test('a volume that empties all the time keeps only its largest backups', async (t) => {
  const cycles = Array.from({ length: 100 }, () => [small, {}]).flat()
  t.match(repositoryOf({ weightBytes: 1e9 }, ...cycles).expire('1'), { 0: 0, length: 49 })
})

t.test('the latest backup belongs to the data of the cluster that asks', async (t) => {
  const fresh = { ...own, clusterId: 'c', id: 'fresh' }
  const rebuilt = { origin: { ...moved, clusterId: 'b' } }
  const [other, dump] = [{ origin: otherSite }, { isStream: true }]
  const emptyDump = { ...dump, ...small, origin: replaced }
  const cases = [
    ['only untagged backups', [undefined, undefined], own, [1]],
    ['a later untagged backup', [{}, undefined], own, [0]],
    ['another site', [{}, other], own, [0]],
    ['a larger site that continues', [other, small, other], own, [1]],
    ['an outdated node', [{}, { origin: moved }, {}], moved, [1]],
    ['a rival in the same epoch', [{}, { origin: { ...moved, epoch: 1 } }], own, [0]],
    ['a state from before a move', [{}, { origin: moved }], own, [1]],
    ['only backups from after a move', [{ origin: moved }], own, [0]],
    ['a clone of the cluster', [{}, { origin: moved }, {}], own, [2, 1]],
    ['an unknown identity', [{}, other], { clusterId: 'a' }, [0]],
    ['accepted files', [{}, other], replaced, [0]],
    ['a dump of accepted files', [dump, emptyDump], replaced, [0]],
    ['an intended empty dump', [dump, { ...emptyDump, isShrinkAccepted: true }], replaced, [1]],
    ["another cluster's dump", [{ ...dump, ...other }, emptyDump], replaced, [1, 0]],
    ['a small dump after other files', [{}, emptyDump], replaced, [1]],
    ['a loaded dump', [dump, emptyDump, { ...dump, origin: replaced }], replaced, [2]],
    ['a new cluster', [undefined, {}, {}], fresh, [2]],
    ['a new cluster with an empty backup', [{}, { ...small, origin: fresh }], fresh, [1, 0]],
    ['a new cluster and two sites', [{}, other], fresh, [0, 1]],
    ['a rebuild after a rehearsal', [{}, { origin: moved }, {}], fresh, [1, 2]],
    ['a second rebuild', [{}, rebuilt], fresh, [1]],
    ['two sites with the same data', [{}, rebuilt, {}], fresh, [2, 1]],
  ] as const
  for (const [name, initial, asker, expected] of cases) {
    const ids = latestOf(repositoryOf(...initial).backups, asker).map(({ id }) => Number(id))
    t.same(ids, expected, name)
  }
  t.match(latestOf(repositoryOf(undefined, other).backups, own, true), [{ id: '0' }])
})

t.test('a retention without counts expires nothing', async (t) => {
  const keep = { ...parseRetention('1'), last: 0 }
  t.strictSame(expiredOf(repositoryOf({}, {}).backups, { keep, own, isConfirmed: true }), [])
})

t.test("a node without backups neither expires nor reports another site's", async (t) => {
  const { backups, expire } = repositoryOf({ origin: otherSite }, { ...small, origin: otherSite })
  t.strictSame(expire('1'), [0, 1])
  t.equal(backupBeforeShrink(backups, undefined), undefined)
})

const wiped = { origin: { ...own, wipeCount: 1 } }
const smallDump = { ...small, isStream: true }
const [first, later] = [0, 30 * dayMs].map((bootMs) => ({
  origin: { ...otherSite, epoch: 2 },
  bootId: 'other',
  bootMs,
}))

for (const [name, initial, want] of [
  [
    'a dump between two file backups does not hide their shrink',
    [{}, { isStream: true }, small],
    '0',
  ],
  ['a file backup is not offered in place of a dump', [{}, small, smallDump], undefined],
  ['a wipe is reported although the directory was refilled', [{}, wiped], '0'],
  [
    'a new epoch ends the report of a wipe',
    [{}, wiped, { origin: { ...moved, wipeCount: 1 } }],
    undefined,
  ],
  [
    "another site's shrink is not reported",
    [{ origin: otherSite }, { ...small, origin: otherSite }, small],
    undefined,
  ],
  ["another site's age does not end the report of a shrink", [{}, small, first, later, small], '0'],
  ['of two equal backups before a shrink, the later one is offered', [{}, small, {}, small], '2'],
] as const) {
  t.test(name, async (t) => {
    t.equal(repositoryOf(...initial).shrink(), want)
  })
}

t.test('a restore of the backup before a wipe ends the report', async (t) => {
  const { backups } = repositoryOf({}, wiped)
  t.equal(backupBeforeShrink(backups, backups[1], backups[0]), undefined)
})

t.test('a shrink is forgotten when a user has deleted the larger backup', async (t) => {
  const { backups, expire, shrink } = repositoryOf({}, small, small)
  backups.shift()
  t.strictSame([shrink(), expire('1')], [undefined, [2]])
})

t.test('larger data that was replaced is offered for a week', async (t) => {
  const { backups, add } = repositoryOf({}, { ...small, origin: replaced })
  const latest = (): string[] => latestOf(backups, replaced).map(({ id }) => id)
  add({ ...small, origin: replaced }, 6 * dayMs)
  t.strictSame(latest(), ['2', '0'])
  add({ ...small, origin: replaced }, dayMs)
  t.strictSame(latest(), ['3'])
})

t.test('backups without a stamp are ordered by their dates', async (t) => {
  const { backups } = repositoryOf(undefined, undefined)
  t.strictSame(backups.toReversed().sort(compareBackups), backups)
})

t.test('accepted files let earlier backups expire, but never the last good one', async (t) => {
  const origin = { ...replaced, ...withPredecessor(replaced, own) }
  const after = (earlier: readonly Fields[], fields: Fields = {}, isConfirmed = true): number[] => {
    const { add, expire } = repositoryOf(...earlier)
    for (let at = 0; at < 3; at++) {
      add({ origin, ...fields }, 30 * dayMs)
      expire('2', origin, isConfirmed)
    }
    return expire('2', origin, isConfirmed).filter((id) => id < earlier.length)
  }
  t.same(after([{}, {}, {}]), [2])
  t.same(after([{}, {}, {}], small), [0, 1, 2], 'much smaller files')
  t.same(after([{}, {}, {}], {}, false), [0, 1, 2], 'without a manager')
  t.same(after([{}, {}, small, small, small]), [1, 2, 4], 'the data had shrunk before')
  t.same(after([{}, {}, { origin: moved }, { origin: moved }]), [1, 2, 3], 'a later writer')
  const recent = repositoryOf({}, {}, {}, { origin })
  t.same(recent.expire('3', origin), [1, 2, 3], 'the counts cover both histories')
})

t.test("a predecessor's backups expire only beside a newer backup of their kind", async (t) => {
  const origin = withPredecessor(replaced, own)
  t.strictSame(repositoryOf({}, {}, { origin }, { origin }).expire('1', origin), [1, 3])
  t.strictSame(repositoryOf({}, {}, { origin, isStream: true }).expire('1', origin), [0, 1, 2])
  t.strictSame(repositoryOf({}, {}).expire('1', origin), [0, 1])
})

t.test('a box that shares its repository ignores only the backups of other boxes', async (t) => {
  const isHidden = (fields: Fields | undefined, ownerId?: NodeId): boolean =>
    isOfNeighbour(repositoryOf(fields).backups[0], { asker: own, ownerId })
  const neighbour = { ...moved, id: 'other' }
  t.ok(isHidden({ origin: neighbour }, own.nodeId))
  t.notOk(isHidden({ origin: neighbour }), 'a repository without an owner')
  t.notOk(isHidden(undefined, own.nodeId), 'an untagged backup')
  t.notOk(isHidden({ origin: replaced }, own.nodeId), 'its earlier data')
  t.notOk(isHidden({ origin: moved }, own.nodeId), 'the box that it has replaced')
  t.notOk(isHidden({ origin: { ...neighbour, clusterId: 'b' } }, own.nodeId), 'an earlier cluster')
})
