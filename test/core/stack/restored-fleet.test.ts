// A restore of the cluster state changes no box until the next deployment.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { planReplacement } from '../../../core/control/replace/plan.ts'
import { oneOffLabel } from '../../../core/object/one-off.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { layoutOf } from '../../../core/store/layout.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, only, shop, withLabels, withUpdate } from './support/shops.ts'
import { specOf } from './support/site.ts'
import { TimedShops } from './support/windows.ts'

/** The boxes run release 2, and the manager returns to release 1. */
function restored(options = {}): TimedShops {
  const fleet = new TimedShops()
  fleet.cluster.plugins = reportedFeatures('docker')
  for (const box of 'abc') fleet.cluster.restart(box, { isReboot: false })
  fleet.settle(shop(1)).open('* 1 * * *', 'c')
  if ('only' in options) fleet.settle(shop(2), options)
  const restore = fleet.cluster.backUpState()
  if ('only' in options) fleet.promote()
  fleet.settle(shop(2), { isUrgent: true }).takeStarts()
  restore()
  return fleet.run(120)
}

t.test('the boxes keep their release through crashes and power cuts', async (t) => {
  const fleet = restored()
  t.same([fleet.versions(), fleet.takeStarts()], ['2 2 2', []])
  t.match(fleet.problems(), [
    /cluster state was restored, so shop keeps what it runs on a, b and c/,
  ])
  fleet.kill('a', 'web').reboot('b').run(60).cluster.restart('b', { isReboot: false })
  fleet.cluster.changeLeader()
  t.same([fleet.until(2).versions(), fleet.takeStarts()], ['2 2 2', ['a web 2', 'b web 2']])
})

t.test('the next deployment reaches each box at its turn and in its window', async (t) => {
  const fleet = restored().settle(shop(3)).run(30)
  t.same([fleet.versions(), fleet.problems()], ['3 3 2', []])
  t.same([fleet.until(1.1).versions(), fleet.fleet.Counts.current], ['3 3 3', 3])
  t.notMatch(fleet.takeStarts().join(), / 1/)
})

t.test('a long trial of the next deployment raises no alarm about the waiting boxes', async (t) => {
  const web = withUpdate(shop(3).web, { monitorNs: 900e9 })
  const fleet = restored()
    .settle({ ...shop(3), web })
    .run(720)
  t.same([fleet.versions(), fleet.problems()], ['3 2 2', []])
})

t.test('a change by hand reaches no box', async (t) => {
  const fleet = restored()
  fleet.change('web', { image: 'good:0_9' })
  t.equal(fleet.run(60).versions(), '2 2 2')
})

t.test('only an explicit rollback returns to a revision of the backup', async (t) => {
  const fleet = restored()
  t.throws(() => fleet.rollBack(), /no earlier revision that worked/)
  fleet.settle(shop(3, { web: 'crash:500' }), { isGuarded: true }).until(1.5)
  t.notMatch(fleet.takeStarts().join(), / 1/)
  t.match(fleet.versions(), / 2$/)
  t.match(fleet.problems().join(), /was restored/)
  t.throws(() => fleet.rollBack(), /no earlier revision that worked/)
  t.match(fleet.rollBack(1).join(), /comes from the restored cluster state/)
  t.equal(fleet.run(60).versions(), '1 1 1')
})

t.test('a release that has worked since the restore is the target of a rollback', async (t) => {
  const fleet = restored().settle(shop(3)).run(30)
  fleet.settle(shop(4, { web: 'crash:500' }), { isGuarded: true }).until(1.5)
  t.same([fleet.versions(), fleet.problems().join().includes('restored')], ['3 3 3', false])
})

t.test('the replacement of a box starts nothing until the next deployment', async (t) => {
  const fleet = restored()
  const pair = { oldId: asId<NodeId>('b'), newId: asId<NodeId>('d') }
  fleet.cluster.switchOff('b')
  fleet
    .run(40)
    .join('d')
    .run(2)
    .cluster.submit({ type: 'node.replace', ...pair, isForced: true })
  const { warnings } = fleet.run(5).cluster.submit({ type: 'node.replace-finish', ...pair })
  t.match(warnings.join(), /does not start stack shop yet/)
  fleet.takeStarts()
  t.same(fleet.run(120).takeStarts(), [])
  t.match(fleet.problems().join(), /Services of shop are not running on d/)
  t.match(fleet.settle(shop(3)).run(30).takeStarts().join(), /d job 3.*d web 3/)
})

t.test('a drained box is reported, and does not wait for its window afterwards', async (t) => {
  const fleet = restored().set('c', 'drain').run(30).set('c', 'active').run(30)
  t.equal(fleet.versions(), '2 2 -')
  t.match(fleet.problems().join(), /Services of shop are not running on c/)
  t.equal(fleet.settle(shop(3)).run(30).versions(), '3 3 3')
})

t.test('a pilot cannot send the other boxes to the restored revision', async (t) => {
  const fleet = restored({ only })
  t.throws(() => fleet.deploy(shop(3), { only }), /was restored/)
  t.equal(fleet.settle(shop(3)).run(30).versions(), '3 3 2')
})

t.test('each deployment and join makes a backup of the state due', async (t) => {
  const fleet = new TimedShops().settle(shop(1))
  const layouts = [
    () => fleet,
    () => fleet.kill('a', 'web').run(60),
    () => fleet.settle(shop(2)),
    () => fleet.join('d').run(30),
  ].map((act) => layoutOf(act().cluster.view))
  t.same(
    layouts.map((each) => layouts.indexOf(each)),
    [0, 0, 2, 3],
  )
})

t.test('a one-off job is refused while its box would ignore it', async (t) => {
  const fleet = restored()
  const run = () => {
    const spec = specOf('run', {
      labels: { [oneOffLabel]: 'shop_web' },
      task: { placement: { constraints: ['node.id==a'] } },
      rest: { mode: { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 } },
    })
    return fleet.cluster.submit({ type: 'service.create', spec })
  }
  t.throws(run, /a takes no tasks of stack shop/)
  fleet.settle(shop(3)).run(30)
  t.doesNotThrow(run)
})

const withoutJob = (version: number) => onEachNode(everywhere(`good:0_${version}`))

/** The boxes run release 2, and the manager returns to the time before the first deployment. */
function restoredWithoutStack(files = shop(2), before = (_fleet: TimedShops) => {}): TimedShops {
  const fleet = new TimedShops()
  fleet.cluster.plugins = reportedFeatures('docker')
  for (const box of 'abc') fleet.cluster.restart(box, { isReboot: false })
  fleet.run(5).open('* 1 * * *', 'c')
  before(fleet)
  const restore = fleet.cluster.backUpState()
  fleet.set('c', 'active').settle(files).takeStarts()
  restore()
  return fleet.run(120)
}

t.test('the boxes keep a stack that the backup lacks until it is deployed again', async (t) => {
  const fleet = restoredWithoutStack()
  t.same([fleet.versions(), fleet.takeStarts()], ['2 2 2', []])
  t.match(fleet.problems(), [/lacks the stack shop for a, b and c/])
  fleet.reboot('b').run(60).cluster.changeLeader()
  t.equal(fleet.run(60).versions(), '2 2 2')
  t.same([fleet.settle(shop(3)).run(60).versions(), fleet.problems()], ['3 3 2', []])
  t.same([fleet.until(1.1).versions(), fleet.fleet.Counts.current], ['3 3 3', 3])
})

t.test('a drain stops a stack that the backup lacks', async (t) => {
  const fleet = restoredWithoutStack().set('c', 'drain').run(30).set('c', 'active').run(30)
  t.equal(fleet.versions(), '2 2 -')
  t.match(fleet.problems(), [/lacks the stack shop for a and b\./])
})

t.test('a box that the backup has drained is not said to keep a stack', async (t) => {
  const fleet = restoredWithoutStack(shop(2), (fleet) => fleet.set('c', 'drain'))
  t.match(fleet.problems(), [/lacks the stack shop for a and b\./])
  t.equal(fleet.set('c', 'active').settle(shop(3)).run(60).versions(), '3 3 3')
})

t.test('a box keeps a stack that selects it by a label that the backup lacks', async (t) => {
  const fleet = restoredWithoutStack()
  const placement = { constraints: ['node.labels.kind==shop'] }
  t.equal(fleet.settle({ web: { ...withoutJob(3), task: { placement } } }).versions(), '2 2 2')
  fleet.label('a', { kind: 'shop' })
  t.equal(fleet.run(60).versions(), '3 2 2')
  t.match(fleet.problems(), [/lacks the stack shop for b and c/])
})

t.test('the removal of a restored stack reaches a box that has been offline since', async (t) => {
  const fleet = new TimedShops()
  fleet.cluster.plugins = reportedFeatures('docker')
  const restore = fleet.settle(shop(1)).cluster.backUpState()
  fleet.cut('c')
  restore()
  for (const key of ['web', 'job'])
    fleet.run(30).cluster.submit({ type: 'service.remove', id: fleet.service(key).id })
  t.same([fleet.repair('c').run(60).versions(), fleet.problems()], ['- - -', []])
})

t.test('the data of a stack that the backup lacks is not forgotten', async (t) => {
  const files = (version: number) => ({
    web: {
      ...withLabels(withoutJob(version), { 'skep.backup.schedule': '@daily' }),
      data: ['shop_data'],
    },
  })
  const fleet = restoredWithoutStack(files(2))
  fleet.cluster.switchOff('c')
  const pair = { oldId: asId<NodeId>('c'), newId: asId<NodeId>('d') }
  const plan = () => planReplacement(fleet.cluster.view, pair)
  fleet.run(40).join('d').run(2)
  t.throws(plan, /lacks its stack shop.*first deploy that stack/)
  fleet.settle(files(3)).run(30)
  t.match(plan().volumes, [{ name: 'shop_data' }])
  t.match(fleet.problems().join(), /shop_web is not backed up on c until its first release/)
})
