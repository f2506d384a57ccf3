// Tests the status, the alerts and the counts of a fleet.

import t from 'tap'
import { Outbox } from '../../../core/alert/outbox.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { ownView } from '../../../core/status/own-view.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { Inbox, targetOf } from '../machine/support/inbox.ts'
import { update } from '../machine/support/one-service.ts'
import { withEnv } from '../stack/support/labelled-fleet.ts'
import { only, Shops, shop } from '../stack/support/shops.ts'
import { manager, viewOf, worker } from './objects.ts'

function open(names?: string) {
  const [fleet, inbox] = [new Shops(names).settle(shop(1)), new Inbox()]
  const { cluster } = fleet
  cluster.sendAlertsTo(inbox)
  cluster.submit(targetOf('phone'))
  /** Returns all lines of the status after some minutes. */
  const linesAfter = (minutes: number): readonly string[] => {
    for (let count = 0; count < minutes; count++) cluster.advance(60_000)
    const { conditions, transitions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
    return [...conditions, ...transitions]
      .flatMap((each) => [each, ...each.follows])
      .map(({ message }) => message)
  }
  const titles = () => inbox.messages().map(({ title }) => title)
  const jobCounts = () => countTasks(cluster.view, fleet.service('job'))
  return { fleet, linesAfter, titles, jobCounts }
}

t.test('a long pilot is no problem, and the held boxes have completed their job', async (t) => {
  const { fleet, linesAfter, titles, jobCounts } = open()
  fleet.settle(shop(2), { only })
  t.same([...linesAfter(20), ...titles()], [])
  t.same(jobCounts(), { running: 0, desired: 0, completed: 3 })
})

for (const [start, schema, cause] of [
  ['b web 2', 1, /shop_web: .*has fallen back/],
  ['b web 2', 2, /shop_web: .*does not fall back, because/],
  ['b job 2', 2, /shop_job: non-zero exit/],
]) {
  t.test(`${start} with schema ${schema} fails as one problem with one alert`, async (t) => {
    const { fleet, linesAfter, titles, jobCounts } = open()
    fleet.fail(start).settle(shop(2, { schema }))
    const [line, ...rest] = linesAfter(20)
    t.match(line, cause)
    t.same(rest, [])
    t.same(titles(), ['shop on b has failed'])
    t.equal(jobCounts().desired + jobCounts().completed, 3)
  })
}

t.test('a box that crashes once in a while has not failed', async (t) => {
  const { fleet, titles } = open()
  for (let round = 0; round < 5; round++) fleet.run(90).kill('b', 'web')
  t.same(titles(), [])
  t.equal(fleet.run(90).cut('b').run(90).fleet.Summary, 'revision 1 on 2 nodes, 1 offline')
})

t.test('many failed boxes are one entry and one alert', async (t) => {
  const { fleet, linesAfter, titles } = open('abcde')
  fleet.run(60)
  for (const box of 'bcde') fleet.fail(`${box} web 1`).kill(box, 'web')
  t.match(linesAfter(3).join('\n'), /^4 nodes of shop have failed: .*non-zero exit.*$/)
  t.same(titles(), ['4 nodes of shop have failed'])
})

t.test('many absent boxes send one alert, however they leave and return', async (t) => {
  const { fleet, linesAfter, titles } = open('abcdef')
  fleet
    .cut(...'abcd')
    .run(60)
    .settle(shop(2))
  t.match(linesAfter(12).join(), /^4 nodes are down: ., ., . and .\.$/)
  fleet.cut('e')
  t.match(linesAfter(3).join(), /^5 nodes are down: e, /)
  for (const box of 'abcde') fleet.repair(box).run(40)
  t.same(linesAfter(7), [])
  t.same(titles(), ['4 nodes are down', 'The outage of several nodes has ended'])
})

t.test('a group neither ends the alert of a member nor hides the last absent box', async (t) => {
  const { fleet, linesAfter, titles } = open('abcde')
  fleet
    .cut('a')
    .run(150)
    .cut(...'bcd')
  linesAfter(8)
  fleet.repair(...'cd')
  linesAfter(8)
  t.same(titles(), [
    'a is down',
    '4 nodes are down',
    'The outage of several nodes has ended',
    'b is down',
  ])
})

t.test('a lost service sends an alert although many boxes are already absent', async (t) => {
  const { fleet, linesAfter, titles } = open('abcdef')
  const report = { image: 'good:0', task: { placement: { constraints: ['node.hostname==e'] } } }
  fleet.settle({ ...shop(1), report })
  for (const boxes of ['abcd', 'e', 'f']) fleet.cut(...boxes).run(150)
  t.match(linesAfter(7).join(), 'is pending until e returns')
  t.same(titles(), [
    '4 nodes are down',
    'e is down',
    '5 nodes are down, which leaves a service of shop without a connected node',
  ])
})

for (const state of ['down', 'unknown']) {
  t.test(`a manager is not counted among many nodes that are ${state}`, async (t) => {
    const absent = [manager('m3'), ...[...'abcd'].map((name) => worker(name))].map((node) => ({
      ...node,
      status: { state, downAtMs: 0 },
    }))
    const { conditions } = conditionsOf(viewOf([manager('m1'), manager('m2'), ...absent]), {
      nowMs: 1,
    })
    t.same(conditions.map(({ members, subject }) => members?.length ?? subject).sort(), [4, 'm3'])
  })
}

t.test('a stopped fleet runs on no node, although its job has completed', async (t) => {
  const { fleet } = open()
  const { id, spec } = fleet.service('web')
  update(fleet.cluster, id, withStop(spec))
  t.equal(fleet.run(20).fleet.Summary, 'revision 1 on 0 nodes, 3 inactive')
})

t.test("a box's own status does not claim that its labels were removed", async (t) => {
  const { job, web } = shop(1)
  const { view, nowMs } = new Shops('a').settle({ job, web: withEnv(web, 'RING=ring') }).cluster
  const node = view.get('node', 'a')
  const own = ownView({ ...node, spec: { ...node.spec, labels: {} } }, view.tasksOfNode('a'))
  t.equal(conditionsOf(own, { nowMs, alone: { type: 'worker' } }).notes, undefined)
})

t.test(
  'a new attempt does not end the alert of a box, and an outage sends another one',
  async (t) => {
    const { fleet, linesAfter, titles } = open()
    fleet
      .fail('b web 2')
      .settle(shop(2, { schema: 1 }))
      .run(60)
    fleet.fail('b web 3', 'slow:480000').settle(shop(3, { schema: 1 }))
    linesAfter(7)
    t.same(titles(), ['shop on b has failed'])
    fleet.fail('b web 4').settle(shop(4)).run(90)
    t.same(titles(), ['shop on b has failed', 'shop on b has failed'])
  },
)

for (const [start, schema] of [
  ['b web 2', 1],
  ['b web 2', 2],
  ['b job 2', 2],
]) {
  t.test(`the failure of ${start} with schema ${schema} is shown while b is offline`, async (t) => {
    const { fleet, linesAfter, titles } = open()
    fleet.fail(start).settle(shop(2, { schema })).run(60).cut('b', 'c')
    t.match(linesAfter(8).join('\n'), /shop on b has failed: .*is now offline/)
    t.equal(fleet.fleet.Summary, 'revision 2 on 1 node, 1 offline, 1 failed')
    t.match(titles().join('\n'), /^shop on b has failed\n.* down.*$/, 'no recovery is reported')
    // A box that has fallen back works, whereas the others keep the failed release until their turn.
    const rest = schema === 1 ? '2 offline' : '1 offline, 1 failed'
    t.equal(fleet.settle(shop(3)).fleet.Summary, `revision 3 on 1 node, ${rest}`)
  })
}

t.test('the alert of a service lasts until its failing box has recovered', async (t) => {
  const { fleet } = open()
  fleet.fail('b web 2').settle(shop(2)).run(60)
  const id = `task-fails:${fleet.service('web').id}`
  const alert = { id, kind: 'task-fails', state: 'begun', turnMs: 0, owed: [], missed: [] }
  const isOpen = (): boolean => {
    const { view, nowMs } = fleet.cluster
    const outbox = new Outbox({ alerts: [alert], targets: [] })
    outbox.look(conditionsOf(view, { nowMs }), { view, nowMs, targets: view.all('secret') })
    return outbox.told.alerts[0].goneAtMs === undefined
  }
  t.ok(isOpen(), 'the failure is reported under the name of the box')
  fleet.cut('b').run(90)
  t.ok(isOpen(), 'the box is offline')
  fleet.repair('b').run(30).fail('b job 3', 'done:60000').settle(shop(3))
  t.ok(isOpen(), 'the box is updating')
  fleet.run(90)
  t.notOk(isOpen())
})

t.test('an outage that spreads to all boxes and ends box by box sends one alert', async (t) => {
  const { fleet, linesAfter, titles } = open('abcdef')
  for (const box of 'abcdef') fleet.cut(box).run(30)
  linesAfter(2)
  for (const box of 'abcdef') fleet.repair(box).run(20)
  linesAfter(6)
  t.same(titles(), [
    '6 nodes are down, which leaves a service of shop without a connected node',
    'The outage of the nodes of shop has ended',
  ])
})

t.test('boxes that keep going down do not postpone their alert forever', async (t) => {
  const { fleet, titles } = open('abcdefghij')
  for (const boxes of ['abcd', ...'efghi']) fleet.cut(...boxes).run(40)
  t.equal(titles().length, 1)
})

t.test('the download of a box that waits for its turn is visible', async (t) => {
  const shops = new Shops('ab').settle(shop(1))
  shops.cluster.pullMsOf = (name) => (name === 'b' ? 100_000 : 0)
  shops.deploy(shop(2))
  const { Nodes } = shops.run(60).fleet
  t.match(
    Nodes.map(({ Message }) => Message),
    [/^$/, /^downloading .* from registry/],
  )
  const { transitions } = conditionsOf(shops.cluster.view, { nowMs: shops.cluster.nowMs })
  t.notMatch(transitions.map(({ message }) => message).join(), /being monitored/)
})

t.test('the advice for a failed box names the pause that keeps the correction away', async (t) => {
  const fleet = new Shops().fail('b web 1').settle(shop(1)).run(60)
  fleet.set('b', 'pause').settle(shop(2)).run(60)
  const { cluster } = fleet
  const helps = () =>
    conditionsOf(cluster.view, { nowMs: cluster.nowMs }).conditions.map(({ help }) => help)
  t.match(fleet.fleet.Nodes[1], { State: /^failed$/, Message: 'the node is paused' })
  t.match(helps(), ['"agent node update --availability active b"'])
  fleet.set('b', 'active').run(120)
  t.same([fleet.versions(), helps()], ['2 2 2', []])
})
