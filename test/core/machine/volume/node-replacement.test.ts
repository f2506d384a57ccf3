// Tests the decisions of `agent node replace` in virtual time. test/long/volumes has the real restores.

import t from 'tap'
import { chooseBackups, ownBackups } from '../../../../core/control/replace/choose-backups.ts'
import { findPair } from '../../../../core/control/replace/find-pair.ts'
import { planReplacement, requireUnused } from '../../../../core/control/replace/plan.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { create, spec } from '../support/one-service.ts'
import { Shops } from '../support/shops.ts'

const pair = { oldId: 'a', newId: 'new' }
const restored = { name: 'data', backupId: 'b1', identity: { id: 'x', epoch: 2, nodeId: 'new' } }

/** Returns a cluster in which the box a is lost, and a new box has joined. */
function open(options = {}, source = 'data'): Shops {
  const shops = new Shops(['a', 'b'], source)
  shops.lose('a')
  shops.add('new', options)
  return shops
}

function begin(shops: Shops, more = {}): void {
  shops.submit({ type: 'node.replace', ...pair, isForced: false, ...more })
  shops.advance(2_000)
}

function replace(shops: Shops): readonly string[] {
  begin(shops)
  begin(shops, { restored })
  return shops.submit({ type: 'node.replace-finish', ...pair }).warnings
}

const problems = ({ view, nowMs }: Shops) => conditionsOf(view, { nowMs }).conditions
const repositories = (shops: Shops) =>
  shops
    .worker('new')
    .storage.orders.groups.flatMap(({ backups }) => backups.map((each) => each.repository))

t.test(
  'a box that started empty stops, and runs its migration again before the database',
  async (t) => {
    const shops = open({ site: 'a' })
    t.same(shops.running('new'), ['db'])
    begin(shops)
    shops.changeLeader()
    shops.advance(5_000)
    t.same([shops.running('new'), repositories(shops)], [[], []])
    t.ok(problems(shops).some(({ command }) => command === 'agent node replace a new'))
    t.throws(() => shops.change('new', { availability: 'active' }), /must stay drained/)
    t.same(replace(shops), [])
    shops.advance(700)
    t.same(shops.running('new'), ['migrate'])
    shops.advance(5_000)
    t.same([shops.running('new'), repositories(shops), problems(shops)], [['db'], ['data@a'], []])
    t.throws(() => begin(shops, { restored }), { code: 'not-found' })
    t.throws(() => shops.startWorker('a'), /was replaced by new/)
  },
)

t.test('a removed box can be replaced once, and so can its successor', async (t) => {
  const shops = open()
  t.match(shops.submit({ type: 'node.remove', id: 'a', force: false }).warnings, [
    /node replace a NEW/,
  ])
  t.equal(shops.view.cluster().stateLevel, 4)
  t.same(findPair(shops.view, 'a', 'new'), pair)
  replace(shops)
  t.equal(shops.view.cluster().stateLevel, 5)
  shops.lose('new')
  shops.add('next')
  t.throws(() => findPair(shops.view, 'a', 'next'), { code: 'not-found' })
  t.has(planReplacement(shops.view, { oldId: 'new', newId: 'next' }), {
    old: { backupName: 'a', labels: { kind: 'shop', site: 'a' } },
    volumes: [{ name: 'data', identity: { id: 'x' } }],
  })
})

t.test('the wrong nodes are refused', async (t) => {
  const shops = open()
  shops.startWorker('older', { reported: { stateLevel: 4 } })
  shops.add('late', { site: 'c' })
  shops.add('empty', { site: 'a' })
  shops.change('b', { labels: { kind: 'shop' } })
  for (const [oldId, newId, reason] of [
    ['new', 'a', /swapped/],
    ['new', 'new', /same node/],
    ['b', 'new', /not down/],
    ['a', 'n1', /is a manager/],
    ['a', 'older', /agent upgrade/],
    ['a', 'late', /label site=c/],
    ['a', 'b', /joined before/],
  ])
    t.throws(() => begin(shops, { oldId, newId }), reason)
  const plan = planReplacement(shops.view, { oldId: 'a', newId: 'empty' })
  t.throws(() => requireUnused(shops.view, plan, shops.nowMs + 25 * 3_600_000), /more than a day/)
  begin(shops, { newId: 'b', isForced: true })
  t.throws(() => begin(shops), /b has begun/)
  shops.lose('b')
  t.throws(() => begin(shops, { oldId: 'b' }), /agent node replace a new/)
  t.doesNotThrow(() => begin(shops))
  shops.change('a', { role: 'manager' })
  t.throws(() => begin(shops), /agent node demote a/)
})

t.test('a manager that has just joined can replace a node without --force', async (t) => {
  const shops = open()
  const { old, node } = planReplacement(shops.view, pair)
  const plan = { old, node: { ...node, spec: { ...node.spec, role: 'manager' } } }
  t.doesNotThrow(() => requireUnused(shops.view, plan, shops.nowMs))
  t.throws(() => requireUnused(shops.view, plan, shops.nowMs + 25 * 3_600_000), /is a manager/)
})

t.test('a box that returns during its replacement keeps its place', async (t) => {
  const shops = open()
  begin(shops)
  begin(shops, { restored })
  shops.repair('a')
  shops.advance(10_000)
  t.throws(() => shops.submit({ type: 'node.replace-finish', ...pair }), /not down/)
  t.match(problems(shops), [{ command: '--cancel' }])
  t.match(shops.submit({ type: 'node.replace-cancel', ...pair }).warnings, [/still in volume data/])
  t.match(shops.submit({ type: 'node.replace-cancel', ...pair }).warnings, [/No replacement/])
  t.same([shops.running('a'), shops.running('new'), problems(shops)], [['db'], [], []])
})

t.test('a shared host name means the lost box and then the ready box', async (t) => {
  const shops = new Shops([])
  shops.add('a', { site: 'a', hostname: 'box' })
  shops.lose('box')
  shops.add('new', { hostname: 'box' })
  t.same(findPair(shops.view, 'box', 'box'), pair)
  replace(shops)
  t.same(findPair(shops.view, 'box', 'box'), pair)
  shops.add('twin', { hostname: 'box' })
  t.throws(() => findPair(shops.view, 'box', 'box'), /fits 2 nodes/)
})

t.test('a volume whose name has a template is restored under its new name', async (t) => {
  const { volumes } = planReplacement(open({}, 'data-{{.Node.Hostname}}').view, pair)
  t.has(volumes, [{ name: 'data-a', newName: 'data-new' }])
})

t.test('a replicated service keeps waiting for its volume, and is named', async (t) => {
  const shops = new Shops(['a'])
  const container = {
    image: 'good',
    mounts: [{ type: 'volume', source: 'files', target: '/files' }],
  }
  create(shops, spec('good', { container, placement: { constraints: ['node.labels.site==a'] } }))
  create(
    shops,
    spec('good', { placement: { constraints: ['node.hostname==a'] } }, { name: 'fixed' }),
  )
  shops.advance(5_000)
  shops.lose('a')
  shops.add('new')
  const warnings = replace(shops)
  t.match(warnings, [/volume restore --node new files/, /constraint of fixed/])
  t.notMatch(warnings.join(), /volume mv/, 'the volume has no copy')
  shops.advance(30_000)
  t.notOk(shops.running('new').includes('web'))
})

function backup(id: string, timeMs: number, origin = {}, more = {}) {
  const stamp = { sequence: timeMs, weightBytes: 1e6, elapsedMs: 0, acceptedSequence: 0, ...more }
  return {
    id,
    timeMs,
    isStream: false,
    stamp: { ...stamp, origin: { id: 'x', epoch: 2, nodeId: 'a', ...origin } },
  }
}

t.test("only the backups of the old box's data count", async (t) => {
  const backups = [
    { id: 'untagged', timeMs: 0 },
    backup('inherited', 1, { epoch: 1, nodeId: 'before' }),
    backup('own', 2),
    backup('empty', 3, { id: 'y', nodeId: 'new' }),
    backup('clone', 4, { epoch: 3, nodeId: 'clone' }),
  ]
  const own = (identity: unknown, hasUntaggedBackups = false) =>
    ownBackups({ id: 'a', hasUntaggedBackups }, { volume: { identity }, backups }).map(
      ({ id }) => id,
    )
  t.same(own({ id: 'x', epoch: 2, nodeId: 'a' }), ['inherited', 'own'])
  t.same(own({ id: 'z', epoch: 1, nodeId: 'a' }), [])
  t.same(own(undefined), ['own'])
  t.same(own(undefined, true), ['untagged'])
})

t.test('the volumes of one service come from one run', async (t) => {
  const task = { serviceName: 'db', serviceLabels: {} }
  const choose = (lists: object[][], ...asked: string[]) =>
    chooseBackups(
      lists.map((backups, at) => ({ volume: { name: `v${at}`, task }, backups })),
      asked,
    ).map((each) => each.backup.id)
  const data = [backup('d1', 1), backup('d2', 2), backup('d3', 3)]
  const log = [backup('l1', 1), backup('l2', 2)]
  t.same(choose([data, log]), ['d2', 'l2'])
  t.same(choose([data, log], 'l1'), ['d1', 'l1'])
  t.throws(() => choose([data, log], 'd3'), /not made together/)
  t.same(choose([data, log], 'd3', 'l2'), ['d3', 'l2'])
  t.throws(() => choose([data], 'l1'), { code: 'not-found' })
  const wiped = [...data, backup('d4', 4, {}, { weightBytes: 0, shrankFromId: 'd3' })]
  t.throws(() => choose([wiped]), /larger data with "--backup d3"/)
  t.same(choose([wiped], 'd4'), ['d4'])
})

t.test('outside a fleet, only the name of a working node counts as taken', async (t) => {
  const shops = new Shops([])
  shops.add('a', { site: 'a', hostname: 'box' })
  shops.lose('box')
  for (const id of ['new', 'twin']) shops.add(id, { hostname: 'box' })
  const backupNames = ['new', 'twin'].map((id) => shops.view.get('node', id).backupName)
  t.strictSame(backupNames, [undefined, 'box-twin'])
})

t.test("a volume that is named after the node's ID gets the new ID", async (t) => {
  for (const template of ['{{.Task.Slot}}', '{{.Node.ID}}']) {
    const { volumes } = planReplacement(open({}, `data.${template}`).view, pair)
    t.has(volumes, [{ name: 'data.a', newName: 'data.new' }], template)
  }
})

t.test('a retired box cannot be replaced, and does not hide a box of the same name', async (t) => {
  const shops = new Shops(['b'])
  shops.add('old', { hostname: 'shop7' })
  shops.change('old', { availability: 'drain', labels: { kind: 'shop', site: 'x' } })
  shops.lose('shop7')
  t.same(shops.submit({ type: 'node.remove', id: 'old', force: false }).warnings, [])
  t.match(shops.view.cluster().removedNodes, [{ id: 'old' }], 'its backups can still be named')
  shops.add('second', { hostname: 'shop7', site: 'y' })
  shops.add('new')
  t.equal(findPair(shops.view, 'shop7', 'new').oldId, 'second')
  t.throws(() => planReplacement(shops.view, { oldId: 'old', newId: 'new' }), { code: 'not-found' })
})
