// Tests which alerts are sent to which targets and when. Virtual time starts at 00:16:40.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NodeId, type SecretId, type ServiceId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { minuteMs } from '../../../core/base/time.ts'
import { kindOfTableChange } from '../../../core/dispatch/table.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import { shutDownMessage } from '../../../core/object/node.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { Inbox, targetOf } from './support/inbox.ts'
import { joinOf, SeveralManagers } from './support/several-managers.ts'
import { SmallCluster } from './support/small-cluster.ts'

const noRoute = { reason: 'there is no route to it', isRefusal: false }

function open(...targets: readonly string[]): { cluster: SmallCluster; inbox: Inbox } {
  const [cluster, inbox] = [new SmallCluster(), new Inbox()]
  cluster.sendAlertsTo(inbox)
  for (const name of ['n2', 'n3', 'n4', 'n5']) cluster.startWorker(name)
  for (const name of targets) cluster.submit(targetOf(name))
  cluster.advance(20_000)
  return { cluster, inbox }
}

function pass(cluster: Pick<SmallCluster, 'advance'>, minutes: number): void {
  for (let count = 0; count < minutes; count++) cluster.advance(minuteMs)
}

function create(cluster: SmallCluster, name: string, image: string, node?: string): ServiceId {
  const placement = { constraints: node === undefined ? [] : [`node.hostname==${node}`] }
  const spec = {
    name,
    labels: {},
    mode: { type: 'replicated', replicas: 1 },
    task: { container: { image }, networks: [], forceUpdate: 0, placement },
  } as ServiceSpec
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
}

function drain(cluster: SmallCluster, name: string): void {
  const node = cluster.view.get('node', name)
  if (node === undefined) throw new Error(`no node ${name}`)
  const { id, version, spec } = node
  cluster.submit({ type: 'node.update', id, version, spec: { ...spec, availability: 'drain' } })
}

function clusterOf(cluster: SmallCluster): Cluster {
  const found = cluster.view.cluster()
  if (found === undefined) throw new Error('no cluster')
  return found
}

function updateLabels(
  cluster: SmallCluster,
  labels: Record<string, string>,
  version: number,
): void {
  cluster.submit({
    type: 'cluster.update',
    version,
    spec: { ...clusterOf(cluster).spec, labels },
    rotate: {},
    freshUnlockKey: new Uint8Array(32),
    isUnlockKeyRotated: false,
  })
}

t.test(
  'a down node is reported once after 60 s with its consequences, and resolved 5 minutes after it returns',
  async (t) => {
    const { cluster, inbox } = open('phone')
    updateLabels(cluster, { 'skep.name': 'berlin' }, clusterOf(cluster).version)
    create(cluster, 'report', 'good', 'n3')
    cluster.advance(1_000)
    cluster.cut('n3')
    pass(cluster, 31)
    const downAtMs = cluster.view.get('node', 'n3')?.status.downAtMs ?? 0
    t.same(
      inbox.arrivals.map(({ atMs }) => atMs - downAtMs),
      [60_000],
    )
    t.match(inbox.messages()[0], {
      state: /^begun$/,
      cluster: 'berlin',
      subject: 'n3',
      title: 'n3 is down',
      isUrgent: true,
      text: /^n3 has been down since 00:17\. report\.1 is pending until n3 returns/,
    })
    cluster.repair('n3')
    cluster.advance(5 * minuteMs - 1)
    t.equal(inbox.arrivals.length, 1)
    pass(cluster, 70)
    t.same(inbox.texts().slice(1), ['n3 is up again after 31 min.'])
    t.match(inbox.messages()[1], { state: /^over$/, isUrgent: false, conditions: ['node:n3'] })
    t.same(clusterOf(cluster).told?.alerts, [], 'the alert is deleted an hour later')
  },
)

const quiet: Readonly<Record<string, (cluster: SmallCluster) => void>> = {
  'is back within a minute': (cluster) => {
    cluster.cut('n3')
    cluster.advance(55_000)
    cluster.repair('n3')
  },
  'is drained': (cluster) => {
    drain(cluster, 'n3')
    cluster.cut('n3')
  },
  'has left': (cluster) => cluster.leave('n3'),
  'was shut down': (cluster) => cluster.leave('n3', { isShutDown: true }),
}
for (const [name, act] of Object.entries(quiet)) {
  t.test(`no alert is sent or stored for a node that ${name}`, async (t) => {
    const { cluster, inbox } = open('phone')
    const { version } = clusterOf(cluster)
    act(cluster)
    pass(cluster, 10)
    t.same(inbox.tries, [])
    t.equal(clusterOf(cluster).version, version)
  })
}

t.test('a node that was shut down triggers an alert if a task cannot run without it', async (t) => {
  const { cluster, inbox } = open('phone')
  create(cluster, 'report', 'good', 'n3')
  cluster.advance(1_000)
  cluster.leave('n3', { isShutDown: true })
  pass(cluster, 2)
  t.match(inbox.texts(), [
    /^n3 has been down since 00:17: machine was shut down\. report\.1 is pending/,
  ])
})

t.test('a drained or removed node is not reported as recovered', async (t) => {
  const { cluster, inbox } = open('phone')
  cluster.cut('n3')
  pass(cluster, 2)
  cluster.cut('n4')
  pass(cluster, 2)
  drain(cluster, 'n3')
  cluster.submit({ type: 'node.remove', id: asId<NodeId>('n4'), force: true })
  pass(cluster, 6)
  t.same(inbox.texts().slice(2), ['n3 was drained after 4 min.\nn4 was removed after 2 min.'])
})

t.test('alerts within 10 s share one message, and later alerts get another', async (t) => {
  const { cluster, inbox } = open('phone')
  for (const name of ['n2', 'n3', 'n4']) {
    cluster.cut(name)
    cluster.advance(8_000)
  }
  pass(cluster, 2)
  const titles = inbox.messages().map(({ title }) => title)
  t.same(titles, ['n2 is down, and 1 more', 'n4 is down'])
  t.equal(inbox.texts()[0], 'n2 has been down since 00:17.\nn3 has been down since 00:17.')
})

t.test('a crash loop sends one message, and a pending task is reported after 60 s', async (t) => {
  const { cluster, inbox } = open('phone')
  const id = create(cluster, 'bad', 'crash:500')
  create(cluster, 'picky', 'good', 'nowhere')
  cluster.advance(59_000)
  t.match(inbox.texts(), [/^bad\.1 has failed \d times: .*\nagent service logs/])
  pass(cluster, 30)
  t.match(inbox.texts()[1], /^picky\.1 is pending/)
  cluster.submit({ type: 'service.remove', id })
  pass(cluster, 6)
  t.same(inbox.texts().slice(2), ['bad.1 was removed after 31 min.'])
})

t.test('a service that has been created again is not reported as removed', async (t) => {
  const { cluster, inbox } = open('phone')
  const id = create(cluster, 'bad', 'crash:500')
  pass(cluster, 2)
  cluster.submit({ type: 'service.remove', id })
  create(cluster, 'bad', 'good')
  pass(cluster, 6)
  t.match(inbox.texts().slice(1), [/^bad\.1 is no longer failing/])
})

function flap(
  cluster: SmallCluster,
  { times, upMinutes }: { times: number; upMinutes: number },
): void {
  for (let count = 0; count < times; count++) {
    cluster.cut('n3')
    pass(cluster, 2)
    cluster.repair('n3')
    pass(cluster, upMinutes)
  }
}

const titlesOf = (inbox: Inbox): readonly string[] => inbox.messages().map(({ title }) => title)

t.test(
  'the third alert within an hour is reported as flapping until an hour passes without a change',
  async (t) => {
    const { cluster, inbox } = open('phone')
    flap(cluster, { times: 12, upMinutes: 8 })
    const twice = ['n3 is down', 'n3 is up again', 'n3 is down', 'n3 is up again']
    pass(cluster, 51)
    t.same(titlesOf(inbox), [...twice, 'n3 is flapping (failing and recovering repeatedly)'])
    pass(cluster, 2)
    t.same(titlesOf(inbox).slice(5), ['n3 is up again'])
    flap(cluster, { times: 1, upMinutes: 0 })
    t.same(titlesOf(inbox).slice(6), ['n3 is down'])
  },
)

t.test(
  'a condition that recurs before it is resolved counts as flapping, and is reported if it persists',
  async (t) => {
    const { cluster, inbox } = open('phone')
    flap(cluster, { times: 4, upMinutes: 1 })
    cluster.cut('n3')
    pass(cluster, 59)
    t.same(titlesOf(inbox), ['n3 is down', 'n3 is flapping (failing and recovering repeatedly)'])
    pass(cluster, 2)
    t.same(inbox.texts().slice(2), ['n3 has been down since 00:29.'])
  },
)

t.test(
  'an unreachable target gets one delayed message per condition and does not delay other targets',
  async (t) => {
    const { cluster, inbox } = open('phone', 'chat')
    inbox.faults.set('phone', noRoute)
    cluster.cut('n3')
    pass(cluster, 3)
    cluster.cut('n4')
    pass(cluster, 18)
    cluster.repair('n3')
    pass(cluster, 10)
    cluster.changeLeader()
    pass(cluster, 10)
    const { conditions } = conditionsOf(cluster.view, cluster)
    t.match(
      conditions.at(-1)?.message,
      'phone is not receiving alerts (since 00:18): there is no route to it.',
    )
    t.ok(inbox.tries.length < 40, `retries back off: ${inbox.tries.length} attempts in 41 minutes`)
    inbox.faults.clear()
    pass(cluster, 3)
    t.same(inbox.texts('chat'), [
      ...[
        'n3 has been down since 00:17.',
        'n4 has been down since 00:20.',
        'n3 is up again after 21 min.',
      ],
    ])
    t.same(inbox.texts(), [
      'n4 has been down since 00:20. (This alert was delayed: there is no route to it.)',
      'n3 was down from 00:17 to 00:38. (This alert was delayed: there is no route to it.)',
    ])
    t.same(
      conditionsOf(cluster.view, cluster).conditions.map(({ id }) => id),
      ['node:n4'],
    )
  },
)

t.test(
  'a target that rejects alerts is reported immediately, until the target is removed',
  async (t) => {
    const { cluster, inbox } = open('chat')
    const id = asId<SecretId>(cluster.submit(targetOf('phone')).id)
    inbox.faults.set('phone', { reason: 'the server responded with HTTP 404', isRefusal: true })
    cluster.cut('n3')
    cluster.advance(66_000)
    const last = () => conditionsOf(cluster.view, cluster).conditions.at(-1)?.message
    t.equal(last(), 'phone is rejecting alerts (since 00:18): the server responded with HTTP 404.')
    cluster.submit({ type: 'secret.remove', id })
    const { length } = inbox.tries
    pass(cluster, 15)
    t.equal(last(), 'n3 has been down since 00:17.')
    t.equal(inbox.tries.length, length)
  },
)

t.test('a new target receives active alerts but not resolved alerts', async (t) => {
  const { cluster, inbox } = open('chat')
  flap(cluster, { times: 1, upMinutes: 6 })
  cluster.cut('n4')
  pass(cluster, 2)
  cluster.submit(targetOf('phone'))
  pass(cluster, 1)
  t.same(titlesOf(inbox), ['n4 is down'])
  t.equal(inbox.messages('chat').length, 3)
})

t.test('a message in flight during a leader change is sent again with the same ID', async (t) => {
  const { cluster, inbox } = open('phone')
  inbox.answerMs = 10_000
  cluster.cut('n3')
  for (let second = 0; second < 600 && inbox.arrivals.length === 0; second++) cluster.advance(1_000)
  t.equal(inbox.arrivals.length, 1)
  cluster.changeLeader()
  pass(cluster, 1)
  cluster.changeLeader()
  pass(cluster, 3)
  const [first] = inbox.messages()
  t.same(inbox.messages(), [first, first])
})

t.test('heartbeats are sent every five minutes without a message or a log entry', async (t) => {
  const { cluster, inbox } = open()
  cluster.submit(targetOf('watch', 'alive'))
  cluster.cut('n3')
  pass(cluster, 1)
  const { entryCount } = cluster
  pass(cluster, 15)
  t.same(
    inbox.arrivals.map(({ message }) => message),
    [undefined, undefined, undefined, undefined],
  )
  t.equal(cluster.entryCount, entryCount)
})

t.test(
  'a cluster without targets sets no timer and writes no entry, even after its last target is removed',
  async (t) => {
    const [cluster, inbox] = [new SmallCluster(), new Inbox()]
    // The leader checks its own join once more, so wait until that timer has fired.
    pass(cluster, 16)
    t.equal(cluster.wakeAtMs, undefined)
    cluster.sendAlertsTo(inbox)
    const id = asId<SecretId>(cluster.submit(targetOf('phone')).id)
    pass(cluster, 1)
    t.not(cluster.wakeAtMs, undefined)
    cluster.submit({ type: 'secret.remove', id })
    const { entryCount } = cluster
    pass(cluster, 2)
    t.same(
      [cluster.wakeAtMs, clusterOf(cluster).told, cluster.entryCount],
      [undefined, undefined, entryCount],
    )
  },
)

t.test(
  'recording an alert neither conflicts with a settings update nor notifies the nodes',
  async (t) => {
    const { cluster } = open('phone')
    const before = clusterOf(cluster)
    cluster.cut('n3')
    pass(cluster, 2)
    const after = clusterOf(cluster)
    t.ok(after.version > before.version)
    t.equal(kindOfTableChange([{ index: after.version, before, after }]), 'none')
    updateLabels(cluster, { a: 'b' }, before.version)
    t.equal(kindOfTableChange([{ index: 0, before: after, after: clusterOf(cluster) }]), 'other')
    cluster.repair('n3')
    pass(cluster, 6)
    t.throws(() => updateLabels(cluster, {}, after.version), /out of sequence/)
  },
)

t.test(
  'a cluster name is rejected if it is not a single short line or if a manager does not support it',
  async (t) => {
    const { cluster } = open()
    const name = (text: string) => () =>
      updateLabels(cluster, { 'skep.name': text }, clusterOf(cluster).version)
    for (const bad of ['a\nb', ' a', 'a'.repeat(64)])
      t.throws(name(bad), /a name must be one line of at most 63/)
    t.doesNotThrow(name('Köln Süd'))
    cluster.stateLevel = 2
    cluster.changeLeader()
    t.throws(name('berlin'), /not all managers support the label skep.name: upgrade/)
  },
)

t.test('the 17th target is rejected, even if its label is added later', async (t) => {
  const { cluster } = open(...Array.from({ length: 16 }, (_, at) => `t${at}`))
  const command = targetOf('more')
  t.throws(() => cluster.submit(command), /has 16 alert receivers, and the limit is 16: remove/)
  cluster.submit(targetOf('more', ''))
  for (const [name, isRefused] of [
    ['more', true],
    ['t3', false],
  ] as const) {
    const { id, version, spec } = present(cluster.view.named('secret', name), name)
    const labels = { 'skep.alert': 'ntfy' }
    const update = () =>
      cluster.submit({ type: 'secret.update', id, version, spec: { ...spec, labels } })
    if (isRefused) t.throws(update, /the limit is 16/)
    else t.doesNotThrow(update)
  }
})

function openManagers(ids: readonly string[]): { managers: SeveralManagers; inbox: Inbox } {
  const [managers, inbox] = [new SeveralManagers(ids), new Inbox()]
  managers.sendAlertsTo(inbox)
  managers.submit('n1', targetOf('phone'))
  return { managers, inbox }
}

const ofLeader = (inbox: Inbox) =>
  inbox.messages().filter(({ subject }) => subject === 'the leader')

t.test(
  'each manager without quorum sends one alert after 2 minutes, and heartbeats stop',
  async (t) => {
    const { managers, inbox } = openManagers(['n1', 'n2', 'n3'])
    managers.submit('n1', targetOf('watch', 'alive'))
    const stored = managers.stored('n3')
    managers.remove('n3')
    managers.manager('n2').isCut = true
    managers.advance(119_000)
    t.same(inbox.messages(), [])
    pass(managers, 8)
    t.match(inbox.texts(), [
      /^The cluster has had no leader since 00:16\. Containers keep running/,
      /^The cluster has had no leader/,
    ])
    const sources = inbox
      .texts()
      .map((text) => /changes\. This alert was sent by (\w+)\. /.exec(text)?.[1])
    t.same(sources.toSorted(), ['n1', 'n2'])
    t.equal(new Set(inbox.messages().map(({ id }) => id)).size, 2)
    t.equal(inbox.arrivals.filter(({ target }) => target === 'watch').length, 1)
    managers.manager('n2').isCut = false
    managers.add('n3', { restored: stored })
    pass(managers, 6)
    const back = 'The leader is available again after 10 min.'
    t.same(
      ofLeader(inbox)
        .slice(2)
        .map(({ text }) => text),
      [back, back],
    )
    t.equal(inbox.arrivals.filter(({ target }) => target === 'watch').length, 3)
  },
)

t.test('only the leader sends alerts, even if its disk is full', async (t) => {
  for (const ids of [['n1', 'n2', 'n3'], ['n1']]) {
    const { managers, inbox } = openManagers(ids)
    const spec = {
      name: 'web',
      labels: {},
      mode: { type: 'replicated', replicas: 1 },
      task: { container: { image: 'good' }, networks: [], forceUpdate: 0 },
    } as const
    managers.submit('n1', { type: 'service.create', spec })
    if (ids.length === 1) managers.fill('n1', true)
    pass(managers, 3)
    if (ids.length === 1) managers.fill('n1', false)
    pass(managers, 3)
    t.equal(inbox.texts().filter((text) => text.includes('web.1')).length, 1)
    const { alerts = [] } = managers.leader().machine.view.cluster()?.told ?? {}
    t.ok(
      alerts.length > 0 && alerts.every(({ owed }) => owed.length === 0),
      'the log has caught up',
    )
  }
})

for (let seed = 1; seed <= 4; seed++) {
  t.test(
    `under faults, lasting conditions and their resolution are reported with few duplicates: seed ${seed}`,
    async (t) => {
      const { cluster, inbox } = open('phone', 'chat')
      const random = numberedRandom(seed)
      const nodes = ['n2', 'n3']
      const changesMs: number[] = []
      const changeLeader = (): void => {
        changesMs.push(cluster.nowMs)
        cluster.changeLeader()
      }
      for (let round = 0; round < 60; round++) {
        const [node = '', target] = [
          nodes[below(random, 2)],
          below(random, 2) === 0 ? 'phone' : 'chat',
        ]
        const what = below(random, 6)
        if (what < 2) cluster[cluster.worker(node).isCut ? 'repair' : 'cut'](node)
        else if (what === 2 && !inbox.faults.delete(target)) inbox.faults.set(target, noRoute)
        else if (what === 3) changeLeader()
        inbox.answerMs = 1 + below(random, 15_000)
        // Half of the leaders that have just sent a message die before they get the response.
        for (let left = below(random, 240); left > 0; left--) {
          const { length } = inbox.arrivals
          cluster.advance(1_000)
          if (inbox.arrivals.length > length && below(random, 2) === 0) changeLeader()
        }
      }
      inbox.faults.clear()
      const lastStates = (target: string) =>
        nodes.map((node) => {
          const own = inbox
            .messages(target)
            .filter(({ conditions }) => conditions.includes(`node:${node}`))
          return own.at(-1)?.state ?? 'over'
        })
      pass(cluster, 65)
      const truth = nodes.map((node) => (cluster.worker(node).isCut ? 'begun' : 'over'))
      t.same([lastStates('phone'), lastStates('chat')], [truth, truth])
      for (const node of nodes) if (cluster.worker(node).isCut) cluster.repair(node)
      pass(cluster, 6)
      for (const target of ['phone', 'chat']) {
        t.same(lastStates(target), ['over', 'over'])
        const ids = inbox.messages(target).map(({ id }) => id)
        t.ok(ids.length > 0)
        const own = inbox.arrivals.filter((each) => each.target === target)
        const doubles = own.filter((each, at) => ids.indexOf(each.message?.id ?? '') < at)
        const terms = doubles.map(({ atMs }) => changesMs.filter((ms) => ms < atMs).length)
        t.ok(
          !terms.includes(0) && new Set(terms).size === terms.length,
          `${terms.length} duplicates in ${changesMs.length} leader changes`,
        )
      }
    },
  )
}

t.test(
  'a manager that was shut down triggers an alert if it takes longer than a reboot',
  async (t) => {
    const { managers, inbox } = openManagers(['n1', 'n2', 'n3'])
    t.equal(inbox.runner?.isOnlySender, false)
    const id = asId<NodeId>('n3')
    managers.submit('n1', { type: 'node.state', id, state: 'down', message: shutDownMessage })
    managers.remove(id)
    const sent = () => inbox.messages().filter(({ conditions }) => conditions.includes('node:n3'))
    pass(managers, 4)
    t.same(sent(), [])
    pass(managers, 2)
    t.match(sent(), [{ text: /machine was shut down/ }])
  },
)

t.test(
  "the alert about the only manager's stop is resolved only after its next start",
  async (t) => {
    const { cluster, inbox } = open('phone')
    t.equal(inbox.runner?.isOnlySender, true)
    inbox.runner?.announceStop()
    cluster.advance(3_000)
    t.match(inbox.texts(), [/^n1 is stopping, and is the only manager/])
    t.equal(inbox.runner?.isSending, false)
    pass(cluster, 9)
    t.equal(inbox.texts().length, 1, 'the containers may need minutes to stop')
    cluster.changeLeader()
    pass(cluster, 6)
    t.same(inbox.texts().slice(1), ['n1 is up again after 9 min.'])
  },
)

t.test('a manager that does not vote yet cannot send the alert about a stop', async (t) => {
  const { cluster, inbox } = open('phone')
  cluster.submit(joinOf('n9'))
  pass(cluster, 1)
  t.not(cluster.view.get('node', 'n9')?.memberId, undefined)
  t.equal(inbox.runner?.isOnlySender, true)
})
