// A release begins on a box only in its update window.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { agentCapabilities } from '../../../core/object/agent-capability.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { plannedDelayWarnings } from '../../../core/stack/immediate-changes.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, only, shop, withLabels } from './support/shops.ts'
import type { Services } from './support/site.ts'
import { TimedShops } from './support/windows.ts'

const guarded = { isGuarded: true, timeoutMs: 600_000 }

/** The window of a and b opens at 1:00, and that of c at 2:00. */
function zones(files: Services = shop(1), options = {}): TimedShops {
  const fleet = new TimedShops().settle(files, options)
  fleet.open('* 1 * * *', 'ab')
  fleet.open('TZ=+05:00 * 7 * * *', 'c')
  fleet.takeStarts()
  return fleet
}

t.test('each box downloads beforehand, and starts in its own window', async (t) => {
  const fleet = zones().settle(shop(2), guarded).until(0.99)
  t.same([fleet.takeStarts(), fleet.fleet.Summary], [[], 'revision 2 on 0 nodes, 3 held'])
  t.match(fleet.messages, [/opens at 1970-01-01T01:00/, /T01:00/, /T02:00/])
  t.same([fleet.problems(), fleet.history.rollout.isAwaitingNodes], [[], true])
  const fetched = fleet.cluster.view.all('task').filter(({ downloadFor }) => downloadFor)
  t.same(
    fetched.map(({ status }) => status.state),
    Array(6).fill('ready'),
  )
  t.same([fleet.until(1.99).versions(), fleet.history.good], ['2 2 1', 2])
  t.same([fleet.until(2.1).versions(), fleet.problems()], ['2 2 2', []])
})

t.test('the verdict of the first time zone protects the next one', async (t) => {
  const fleet = zones()
    .settle(shop(2, { web: 'crash:500' }), guarded)
    .until(2.5)
  t.same([fleet.versions(), fleet.history.current], ['1 1 1', 1])
  t.same(
    fleet.takeStarts().filter((each) => each.startsWith('c')),
    [],
  )
})

t.test(
  'the return from a failed release gives no box a release that it has been waiting for',
  async (t) => {
    const fleet = zones().settle(shop(2)).until(1.2)
    fleet.settle(shop(3, { web: 'crash:500' }), guarded).until(1.9)
    t.same([fleet.versions(), fleet.history.current], ['2 2 1', 2])
    t.equal(fleet.until(2.1).versions(), '2 2 2')
  },
)

t.test('a held box restarts its own version', async (t) => {
  const fleet = zones().settle(shop(2)).kill('a', 'web').reboot('b').run(30)
  t.same(fleet.takeStarts(), ['a web 1', 'b web 1'])
  const { id, version, spec: old } = fleet.service('web')
  const spec = { ...old, task: { ...old.task, forceUpdate: old.task.forceUpdate + 1 } }
  fleet.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
  t.same(fleet.run(30).takeStarts(), ['a web 1', 'b web 1', 'c web 1'])
  t.equal(fleet.until(2.1).versions(), '2 2 2')
})

t.test('a paused box restarts on request, whether or not a release waits for it', async (t) => {
  for (const version of [1, 2]) {
    const fleet = new TimedShops().settle(shop(1)).set('b', 'pause')
    if (version > 1) fleet.settle(shop(version)).run(30)
    fleet.takeStarts()
    const { id, version: index, spec: old } = fleet.service('web')
    const spec = { ...old, task: { ...old.task, forceUpdate: old.task.forceUpdate + 1 } }
    fleet.cluster.submit({ type: 'service.update', id, version: index, spec, rollback: false })
    t.same(fleet.run(60).takeStarts(), [`a web ${version}`, 'b web 1', `c web ${version}`])
    t.same([fleet.versions(), fleet.problems()], [`${version} 1 ${version}`, []])
  }
})

t.test('the restart of a paused box completes, although the box runs no job', async (t) => {
  const fleet = new TimedShops().settle(shop(1)).set('b', 'pause')
  for (const key of ['job', 'web']) {
    const { id, version, spec: old } = fleet.service(key)
    const spec = { ...old, task: { ...old.task, forceUpdate: old.task.forceUpdate + 1 } }
    fleet.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
  }
  t.same(
    [fleet.run(90).versions(), fleet.service('web').updateStatus.state],
    ['1 1 1', 'completed'],
  )
})

t.test('the job of a release is not counted as completed on a held box', async (t) => {
  const fleet = zones().settle(shop(2)).until(1.5)
  const counts = () => countTasks(fleet.cluster.view, fleet.service('job'))
  t.same(counts(), { running: 0, desired: 1, completed: 2 })
  fleet.until(2.1)
  t.same(counts(), { running: 0, desired: 0, completed: 3 })
})

t.test('a held box runs the old version of a scheduled job, and no added service', async (t) => {
  const cron = (version: number) =>
    withLabels(shop(version).job, { 'skep.schedule': '*/10 * * * *' })
  const fleet = zones({ cron: cron(1), web: onEachNode(everywhere('good:0_1')) })
  fleet.settle({
    cron: cron(2),
    web: onEachNode(everywhere('good:0_1')),
    more: onEachNode(everywhere('good:0_2')),
  })
  t.same([...new Set(fleet.until(0.9).takeStarts())], ['a cron 1', 'b cron 1', 'c cron 1'])
  t.same(fleet.problems(3_600_000), [])
  fleet.until(1.05).takeStarts()
  t.same(
    [fleet.until(1.2).takeStarts(), fleet.versions('more')],
    [['a cron 2', 'b cron 2', 'c cron 1'], '2 2 -'],
  )
})

t.test('--now ignores the windows, but not a pause', async (t) => {
  const fleet = zones().set('b', 'pause').settle(shop(2))
  t.equal(fleet.settle(shop(2), { isUrgent: true }).versions(), '2 1 2')
  t.match(fleet.messages[1], /paused/)
  t.equal(fleet.set('b', 'active').run(30).versions(), '2 2 2')
  t.equal(fleet.settle(shop(3)).versions(), '2 2 2', 'the next release waits again')
})

t.test('a pilot, its promotion and a rollback wait for the windows', async (t) => {
  const fleet = zones().settle(shop(2), { only })
  t.same([fleet.versions(), fleet.until(1.1).versions()], ['1 1 1', '2 1 1'])
  t.equal(fleet.promote().until(1.9).versions(), '2 2 1')
  fleet.until(3).rollBack()
  t.same([fleet.until(24.9).versions(), fleet.until(25.1).versions()], ['2 2 2', '1 1 2'])
})

t.test('a window does not hold a box whose service keeps crashing', async (t) => {
  const fleet = zones().fail('c web 1').kill('c', 'web').run(60)
  t.equal(fleet.settle(shop(2)).run(30).versions(), '1 1 2')
})

t.test(
  'a box that returns outside its window waits, and is reported after two nights',
  async (t) => {
    const fleet = zones().settle(shop(2))
    for (const day of [0, 24]) {
      t.same(fleet.until(day + 1.9).problems(), [])
      const switchOn = fleet.cluster.switchOff('c')
      fleet.until(day + 4)
      switchOn()
    }
    t.equal(fleet.run(120).versions(), '2 2 1')
    t.match(fleet.problems(), [/keep missing the update window of c/])
  },
)

t.test(
  'a deployment names the boxes that keep a secret, and the changes that do not wait',
  async (t) => {
    const files = { web: { ...onEachNode(everywhere('good:0_1')), hasSecret: true } }
    const fleet = zones({ ...files, old: onEachNode(everywhere('good:0_1')) }, { secret: 1 })
    const warnings = fleet.deploy(files, { secret: 2 }).join('\n')
    t.match(warnings, /old value of the secret shop_users\S* stays in use on a, b, c\. .* --now/)
    t.match(warnings, /do not wait .*: service shop_old is removed/)
    t.same(fleet.kill('a', 'web').run(30).takeStarts(), ['a web 1'])
    t.notMatch(fleet.deploy(files, { secret: 3, isUrgent: true }).join(), /old value/)
  },
)

t.test('a renamed service does not leave the boxes without it until their windows', async (t) => {
  const { job, web } = shop(1)
  const db = (image: string) => ({ ...onEachNode(everywhere(image)), data: ['data'] })
  const fleet = zones({ job, web, db: db('good:0_1') })
  t.match(
    fleet.deploy({ job, web, store: db('broken') }).join(),
    /shop_store replaces a service that stops now/,
  )
  t.match(fleet.run(60).problems().join(), /Services of shop are not running on a, b and c/)
  t.equal(
    fleet
      .settle({ job, web, store: db('good:0_1') })
      .run(30)
      .versions('store'),
    '1 1 1',
  )
})

t.test('a removed service or stack returns without waiting for the windows', async (t) => {
  const { job, web } = shop(1)
  const fleet = zones({ job, web, more: onEachNode(everywhere('good:0_1')) })
  fleet.settle({ job, web }).rollBack()
  t.equal(fleet.run(30).versions('more'), '1 1 1')
  for (const { id } of fleet.cluster.view.all('service'))
    fleet.cluster.submit({ type: 'service.remove', id })
  t.equal(fleet.settle(shop(2)).versions(), '2 2 2')
})

t.test('--now outlasts the change of another service, but not its own release', async (t) => {
  const more = onEachNode(everywhere('good:0_1'))
  const fleet = zones({ ...shop(1), more })
  fleet.deploy({ ...shop(2), more }, { isUrgent: true })
  fleet.run(1).change('more', { image: 'good:0_2' })
  t.equal(fleet.run(60).versions(), '2 2 2')
  fleet.settle({ ...shop(3), more }, { only, isUrgent: true })
  const { id, version, spec: old } = present(fleet.cluster.view.get('node', 'c'), 'c')
  const spec = { ...old, labels: { ...old.labels, ring: 'pilot' } }
  fleet.cluster.submit({ type: 'node.update', id, version, spec })
  t.same([fleet.run(60).versions(), fleet.until(2.1).versions()], ['3 2 2', '3 2 3'])
})

t.test('a secret cannot be removed while a connected box keeps it', async (t) => {
  const files = { web: { ...onEachNode(everywhere('good:0_1')), hasSecret: true } }
  const fleet = zones(files, { secret: 1 }).settle(files, { secret: 2 }).until(1.5)
  const { id } = present(fleet.cluster.view.named('secret', 'shop_users.1'), 'the secret')
  t.throws(
    () => fleet.cluster.submit({ type: 'secret.remove', id }),
    /held on c; deploy with --now/,
  )
})

t.test('the label is checked', async (t) => {
  const fleet = new TimedShops()
  t.match(fleet.open('* 1 * * *', 'a'), [/delays only the upgrades of its agent/])
  fleet.settle(shop(1))
  for (const [text, reason] of [
    ['1-4', /five fields/],
    ['TZ=Mars/Base * 1 * * *', /unknown time zone "Mars\/Base"/],
    ['* 22-4 * * *', /write 22-23,0-4/],
    ['* * 30 2 *', /matches no date/],
  ] as const)
    t.throws(() => fleet.open(text, 'a'), reason)
  t.match(fleet.open('0 3 * * *', 'a'), [/lasts only 1 minute,/])
  t.match(fleet.open('0-14,45-59 1,3 * * *', 'a'), [/lasts only 15 minutes/])
  t.same(fleet.open('0-14,45-59 23,0 * * *', 'a'), [])
})

t.test('the label is refused while a manager would ignore it', async (t) => {
  const fleet = new TimedShops()
  fleet.cluster.stateLevel = agentCapabilities.pilots.level
  fleet.cluster.restart('n1', { isReboot: false })
  t.throws(() => fleet.run(1).open('* 1 * * *', 'a'), /not all managers support update windows/)
})

t.test('an idle fleet with windows writes nothing', async (t) => {
  const fleet = zones().settle(shop(2)).until(3)
  const { entryCount } = fleet.cluster
  t.equal(fleet.until(27).cluster.entryCount, entryCount)
})

t.test(
  'a release after "stack stop" starts no old version, and its rollback does not wait',
  async (t) => {
    const fleet = zones()
    const { id, version, spec } = fleet.service('web')
    fleet.cluster.submit({
      type: 'service.update',
      id,
      version,
      spec: withStop(spec),
      rollback: false,
    })
    fleet.run(10).deploy(shop(2, { web: 'crash:500' }), guarded)
    t.notMatch(fleet.run(4).takeStarts().join(), /web 1/)
    t.same([fleet.run(120).versions(), fleet.history.current], ['1 1 1', 1])
  },
)

t.test(
  '--now for a release that one zone has proved watches the others, and rolls back',
  async (t) => {
    const fleet = new TimedShops().settle(shop(1))
    fleet.open('* 1 * * *', 'bc')
    fleet.fail('b web 2').fail('c web 2').settle(shop(2), guarded)
    t.equal(fleet.history.good, 2)
    fleet.settle(shop(2), { ...guarded, isUrgent: true }).run(120)
    t.same([fleet.versions(), fleet.history.current], ['1 1 1', 1])
  },
)

t.test(
  'a release that removes a dependency does not leave the old version without it',
  async (t) => {
    const { job, web } = shop(1)
    const cache = onEachNode(everywhere('good:0_1'))
    const fleet = zones({ job, cache, web: withLabels(web, { 'skep.depends-on': 'shop_cache' }) })
    t.match(fleet.deploy(shop(2)).join(), /shop_cache is removed now, and the old version needs it/)
    t.equal(fleet.run(60).versions(), '2 2 2')
  },
)

t.test('a box finishes the release that it has begun, although another one follows', async (t) => {
  const fleet = zones().fail('c job 2', 'done:20000').settle(shop(2)).until(2.003)
  fleet.open('* 1 * * *', 'c')
  fleet.settle(shop(3))
  t.same([fleet.versions(), fleet.fleet.Nodes[2]?.Revision], ['2 2 2', 2])
})

t.test('a box whose migration has failed shows the revision that it serves', async (t) => {
  const fleet = zones().fail('c job 2').settle(shop(2)).until(2.1)
  fleet.open('* 1 * * *', 'c')
  fleet.settle(shop(3))
  t.same([fleet.versions(), fleet.fleet.Nodes[2]?.Revision], ['2 2 1', 1])
})

t.test('a box does not fall back to a version whose grant has been removed', async (t) => {
  for (const isDenied of [false, true]) {
    const web = (version: number) => onEachNode(everywhere(`good:0_${version}`))
    const fleet = new TimedShops().settle({
      web: withLabels(web(1), { 'skep.privileged': 'true' }),
    })
    fleet.allow('security:privileged')
    if (isDenied) fleet.deny('security:privileged')
    fleet.fail('b web 2').takeStarts()
    t.equal(
      fleet
        .settle({ web: web(2) })
        .run(60)
        .takeStarts()
        .includes('b web 1'),
      !isDenied,
    )
  }
})

t.test('a preview names the delayed boxes, and the changes that reach them anyway', async (t) => {
  const { web: _removed, ...rest } = shop(2)
  const warningsOf = (fleet: TimedShops, files: Services) =>
    plannedDelayWarnings(fleet.cluster.view, 'shop', fleet.propose(files).plan.steps)
  t.match(warningsOf(zones(), rest), [/delay new tasks on a, b, c,/, /service shop_web is removed/])
  t.same(warningsOf(new TimedShops().settle(shop(1)), rest), [])
})
