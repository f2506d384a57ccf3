// Tests that the volumes and backups of one box do not depend on the other boxes.

import t from 'tap'
import { fatalBugs } from '../../../../core/base/bugs.ts'
import { GroupRunner } from '../../../../core/machine/volume/group-runner.ts'
import { backupOrderOf, OrderFeed } from '../../../../core/machine/volume/order-feed.ts'
import { storageScopeOf } from '../../../../core/machine/volume/storage-scope.ts'
import { objectKinds } from '../../../../core/object/object.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { Store } from '../../../../core/store/store.ts'
import { Visits } from '../../../support/visits.ts'
import { update } from '../support/one-service.ts'
import { Shops } from '../support/shops.ts'

t.test('an event on one box reads no task or group of another box', async (t) => {
  const { view, nowMs } = new Shops(['a', 'b', 'c'])
  const [store, visits, runner] = [new Store(), new Visits(), new GroupRunner()]
  const watched = objectKinds
    .flatMap((kind) => view.all(kind))
    .map((object) => {
      const box = object.nodeId ?? object.primaryId
      return box === undefined ? object : visits.watch(object, box)
    })
  store.restore(1, watched)
  const feed = new OrderFeed(store.committed)
  const run = () => runner.run({ draft: store.draft({ index: 2, nowMs }) }, fatalBugs)
  run()
  visits.take()
  const task = view.tasksOfNode('b').find(({ serviceName }) => serviceName === 'db')
  for (const object of [view.get('node', 'b'), task, ...view.groupsOfNode('b')]) {
    runner.follow(store.committed, [{ type: 'put', object }], nowMs)
    t.equal(runner.wakeAtMs, nowMs)
    run()
    feed.take([{ before: object, after: object }])
    t.same(visits.take(), ['b'], object.kind)
  }
})

t.test('an admission to a release affects no group, and a new spec affects all', async (t) => {
  const service = new Shops(['a']).view.named('service', 'db')
  const admitted = { ...service, version: 999, updatedAtMs: 1, hold: { versions: [] } }
  t.same(storageScopeOf(service, admitted), [])
  t.equal(storageScopeOf(service, { ...admitted, spec: { ...service.spec, labels: {} } }), 'all')
})

t.test('a box is sent no orders while other boxes come and go', async (t) => {
  const shops = new Shops(['a', 'b'])
  const { storage } = shops.worker('a')
  shops.add('twin', { site: 'c', hostname: 'a' })
  shops.lose('b')
  shops.submit({ type: 'node.remove', id: 'b', force: false })
  shops.advance(5_000)
  t.equal(shops.worker('a').storage, storage)
  const fresh = new OrderFeed(shops.view)
  t.same(shops.worker('n1').storage.orders, fresh.complete('n1'))
  t.equal(fresh.complete('twin').groups[0].backups[0].repository, 'data@a-twin')
})

t.test("a box gets neither the identity nor the group of another box's data", async (t) => {
  const shops = new Shops(['a'])
  const data = [{ name: 'data', identity: { id: 'x', epoch: 1, nodeId: 'a' } }]
  shops.submit({ type: 'volumes.report', nodeId: 'a', names: ['data'], data })
  shops.add('b')
  const task = { serviceName: 'db', serviceLabels: {}, slot: 0 }
  const identityOf = (nodeId: string) =>
    backupOrderOf(shops.view, { name: 'data', task: { ...task, nodeId } }).identity?.id
  t.same([identityOf('a'), identityOf('b')], ['x', undefined])
  // The group of box a remains for its ended schedule, and box b gets none.
  const { id, spec } = shops.view.named('service', 'db')
  update(shops, id, { ...spec, labels: {} })
  shops.change('b', { labels: { kind: 'shop' } })
  shops.lose('a')
  shops.submit({ type: 'node.remove', id: 'a', force: false })
  shops.advance(5_000)
  t.same(shops.view.groupsOfNode('b'), [])
})

t.test('boxes that already share a repository are each named as its owner', async (t) => {
  const { view } = new Shops(['a', 'b', 'c'])
  const [store, { description }] = [new Store(), view.get('node', 'a')]
  store.restore(
    1,
    view.all('node').map((node) => (node.id === 'b' ? { ...node, description } : node)),
  )
  const task = { serviceName: 'db', serviceLabels: {}, slot: 0 }
  const ownerOf = (nodeId: string) =>
    backupOrderOf(store.committed, { name: 'data', task: { ...task, nodeId } }).ownerId
  t.same(['a', 'b', 'c'].map(ownerOf), ['a', 'b', undefined])
})

t.test('the overdue backups of many absent boxes take one line of the status', async (t) => {
  const shops = new Shops([...'abcde'])
  for (const box of 'abcd') shops.lose(box)
  const { conditions } = conditionsOf(shops.view, { nowMs: shops.nowMs + 3 * 86_400_000 })
  const absences = conditions.filter(({ kind }) => kind === 'node')
  t.same(
    absences.map(({ follows }) => follows.map(({ message }) => message)),
    [['Backups or test restores are overdue or unusable on 4 of these nodes.']],
  )
})
