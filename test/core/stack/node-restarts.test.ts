// Tests `stack restart --node`, which replaces the tasks of one box and keeps their version.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { shop } from './support/shops.ts'
import { TimedShops } from './support/windows.ts'

function restart(fleet: TimedShops, box: string, slot = 0): TimedShops {
  const { id } = fleet.cluster.view.named('service', 'shop_web')
  fleet.cluster.submit({ type: 'service.restart', id, nodeId: asId<NodeId>(box), slot })
  return fleet
}

t.test('a box restarts the version that it has, even while it is held', async (t) => {
  const fleet = new TimedShops().settle(shop(1))
  fleet.open('* 1 * * *', 'c')
  fleet.set('b', 'pause').settle(shop(2)).run(60).takeStarts()
  const starts = [...'abc'].map((box) => restart(fleet, box).run(60).takeStarts())
  t.same(starts, [['a web 2'], ['b web 1'], ['c web 1']])
  t.equal(fleet.set('b', 'active').until(1.1).versions(), '2 2 2')
})

t.test('repeated restarts are no crashes, and so cause no fallback', async (t) => {
  const fleet = new TimedShops().settle(shop(1)).settle(shop(2), { isGuarded: true })
  fleet.takeStarts()
  for (let count = 0; count < 6; count++) restart(fleet, 'a').run(8)
  t.same([fleet.run(120).takeStarts(), fleet.problems()], [Array(6).fill('a web 2'), []])
})

t.test('a restart that cannot happen is refused with its reason', async (t) => {
  const fleet = new TimedShops().settle(shop(1)).cut('c').run(60)
  t.throws(() => restart(fleet, 'c'), /that node is down/)
  const restore = fleet.cluster.backUpState()
  restore()
  t.throws(() => restart(fleet.run(60), 'a'), /since the restore/)
})

t.test('a replica stays on its node, and the other replicas keep running', async (t) => {
  for (const order of ['stop-first', 'start-first']) {
    const task = { placement: { constraints: ['node.role==worker'] } }
    const rest = { mode: { type: 'replicated', replicas: 3 }, update: { order } }
    const fleet = new TimedShops('a').settle({ web: { image: 'good:0_1', task, rest } })
    fleet.join('b').run(30).takeStarts()
    t.same(restart(fleet, 'a', 2).run(60).takeStarts(), ['a web 1'], order)
    t.equal(fleet.tasksOn('a').length, 3)
  }
})
