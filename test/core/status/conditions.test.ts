// Tests conditions, first with a table of objects and expected messages, and then with state that
// the real controllers produce.

import t from 'tap'
import { withReadOnlyDisk } from '../../../agent/doctor/read-only-disk.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { dayMs } from '../../../core/base/time.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { StatusContext } from '../../../core/status/condition.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { beginMs, CertificateWorld } from '../machine/support/certificate-world.ts'
import { labelNode, named } from '../machine/support/host-story.ts'
import { pemOf } from '../machine/support/model-authority.ts'
import { create, open, spec, update } from '../machine/support/one-service.ts'
import type { SmallCluster } from '../machine/support/small-cluster.ts'
import {
  berlin,
  cluster,
  downFor,
  linesOf,
  manager,
  minutesAgo,
  nowMs,
  service,
  task,
  viewOf,
  worker,
} from './objects.ts'

const web = service('web')
const once = service('once', { restart: { condition: 'none' } })
const exit1 = { state: 'failed', error: 'task: non-zero exit (1)' } as const
const failed = (failures: number) => ({ restarts: { count: failures, failures } })
const noRoom = 'no suitable node (insufficient resources on 1 node): it reserves 512 MiB of memory'
const three = [manager('n1'), manager('n2')]
const drained = { spec: { availability: 'drain' } } as const
const autolocked = cluster({ spec: { ...cluster().spec, encryption: { autoLockManagers: true } } })
const readOnly = { says: { isDiskReadOnly: true, findings: withReadOnlyDisk('/var', []) } }
const readOnlyLine =
  '- n3: the disk at /var is read-only and may be failing, so the node gets no new tasks.'
const twoLeft =
  '  2 of 3 managers are reachable. If one more manager fails, the cluster loses quorum and you cannot make changes.'
const unreachableLines = [
  '- n3 is unreachable as a manager.',
  twoLeft,
  '  $ agent --host ssh://root@n3 status',
]

/** Returns a context in which n3 does not respond to the leader, and is in one list of its report. */
function silentN3(list: 'lockedIds' | 'awaitedIds'): Partial<StatusContext> {
  const id = asId<NodeId>('n3')
  return {
    silentManagers: new Map([[id, nowMs]]),
    leaderReport: { type: 'report', awaitedIds: [], learnerIds: [], [list]: [id] },
  }
}

const table: readonly {
  readonly name: string
  readonly given: readonly ClusterObject[]
  readonly circumstances?: Partial<StatusContext>
  readonly want: readonly string[]
}[] = [
  {
    name: 'a healthy cluster has no conditions',
    given: [manager('n1'), web, task(web, {}, { nodeId: manager('n1').id })],
    want: [],
  },
  {
    name: "the manual's example produces the documented messages",
    given: berlin(),
    want: [
      '! edge-3 has been down since 02:58.',
      '  shop_report.1 is pending until edge-3 returns: no node satisfies node.labels.printer==yes.',
      '  2 of 3 managers are reachable. If one more manager fails, the cluster loses quorum and you cannot make changes.',
      '! iot_collector.1 has failed 6 times: out of memory, limit 128 MiB.',
      '  $ agent service update --limit-memory 256M iot_collector',
      '- edge-4 is running out of disk space: the disk is 93% full, with 1.9 GB free.',
      '  $ agent node exec edge-4 agent image ls',
    ],
  },
  {
    name: 'a node that is drained or has left is not reported as down',
    given: [worker('a', { ...downFor(5), ...drained }), worker('b', downFor(5, 'node left'))],
    want: [
      '- b has left the cluster but is still listed as a node.',
      '  $ agent node update --availability drain b',
    ],
  },
  {
    name: 'a node that was shut down is reported, in local time',
    given: [worker('a', downFor(5, 'machine was shut down'))],
    circumstances: { utcOffsetMs: 3_600_000 },
    want: ['! a has been down since 04:07: machine was shut down.'],
  },
  {
    name: 'a manager without its engine still votes',
    given: [
      cluster(),
      ...three,
      manager('n3', { status: { state: 'down', message: 'no engine' }, updatedAtMs: nowMs }),
    ],
    want: ['! n3 has been down since 03:12: no engine.', '  $ ssh root@n3 agent info'],
  },
  {
    name: 'a drained manager that is down still reduces fault tolerance',
    given: [...three, manager('n3', { ...downFor(5), ...drained })],
    want: [
      '- 2 of 3 managers are reachable. If one more manager fails, the cluster loses quorum and you cannot make changes.',
    ],
  },
  {
    name: 'with one of five managers down, one more failure is tolerated',
    given: [...three, manager('n3'), manager('n4'), manager('n5', downFor(0))],
    want: [
      '! n5 has been down since 03:12.',
      '  4 of 5 managers are reachable. The cluster can tolerate 1 more manager failure.',
    ],
  },
  {
    name: 'a manager that is ready but unreachable is reported',
    given: [...three, manager('n3')],
    circumstances: { silentManagers: new Map([[asId<NodeId>('n3'), nowMs]]) },
    want: unreachableLines,
  },
  {
    name: 'a locked manager is reported as locked',
    given: [autolocked, ...three, manager('n3')],
    circumstances: silentN3('lockedIds'),
    want: [
      '- n3 is locked and cannot act as a manager until you enter the unlock key.',
      twoLeft,
      '  $ agent --host ssh://root@n3 unlock',
    ],
  },
  {
    name: 'a manager is not called locked in a cluster without autolock',
    given: [cluster(), ...three, manager('n3')],
    circumstances: silentN3('lockedIds'),
    want: unreachableLines,
  },
  {
    name: 'a manager with a read-only disk is one problem, even if it is also locked',
    given: [autolocked, ...three, manager('n3', readOnly)],
    circumstances: silentN3('lockedIds'),
    want: [readOnlyLine, '  n3 cannot act as a manager until its disk is writable.', twoLeft],
  },
  {
    name: 'a read-only disk does not explain a manager that has no session',
    given: [...three, manager('n3', readOnly)],
    circumstances: silentN3('awaitedIds'),
    want: [...unreachableLines, readOnlyLine],
  },
  {
    name: 'a single manager that is not the leader yet gets no advice to recover',
    given: three.slice(0, 1),
    circumstances: { leaderlessSinceMs: minutesAgo(1) },
    want: [
      '! The cluster has had no leader since 03:11. Containers keep running, but you cannot make changes.',
    ],
  },
  {
    name: 'the loss of the leader is listed first',
    given: [...three, manager('n3', downFor(14))],
    circumstances: { leaderlessSinceMs: minutesAgo(1) },
    want: [
      '! The cluster has had no leader since 03:11. Containers keep running, but you cannot make changes.',
      '  $ agent recover --dry-run',
      '! n3 has been down since 02:58.',
    ],
  },
  {
    name: 'after quorum is lost, the unreachable managers are named and the others are counted',
    given: [...three, manager('n3')],
    circumstances: {
      leaderlessSinceMs: minutesAgo(1),
      silentManagers: new Map(['n3', 'n2'].map((id) => [asId<NodeId>(id), nowMs])),
    },
    want: [
      '! The cluster has had no leader since 03:11 (quorum lost: 1 of 3 managers reachable; n2 and n3 are unreachable). Containers keep running, but you cannot make changes.',
      '  $ agent recover --dry-run',
    ],
  },
  {
    name: 'without a leader, a locked manager has no vote, and is unlocked before any recovery',
    given: [autolocked, ...three, manager('n3')],
    circumstances: {
      leaderlessSinceMs: minutesAgo(1),
      silentManagers: new Map([[asId<NodeId>('n2'), nowMs]]),
      workerKeyIds: [asId<NodeId>('n3')],
    },
    want: [
      '! The cluster has had no leader since 03:11 (quorum lost: 1 of 3 managers reachable; n2 is unreachable; n3 is locked). Containers keep running, but you cannot make changes.',
      '  $ agent --host ssh://root@n3 unlock',
    ],
  },
  {
    name: 'a missing leader is not called a loss of quorum if enough managers are reachable',
    given: three,
    circumstances: { leaderlessSinceMs: minutesAgo(1), silentManagers: new Map() },
    want: [
      '! The cluster has had no leader since 03:11 (2 of 2 managers reachable). Containers keep running, but you cannot make changes.',
      '  $ agent recover --dry-run',
    ],
  },
  {
    name: 'two consecutive failures are not reported',
    given: [web, task(web, exit1), task(web, { state: 'ready' }, failed(2))],
    want: [],
  },
  {
    name: 'a failing task is still reported just after it has been restarted',
    given: [web, task(web, exit1), task(web, { runningSinceMs: nowMs - 29_000 }, failed(3))],
    want: [
      '! web.1 has failed 3 times: non-zero exit (1).',
      '  $ agent service logs --tail 20 web',
    ],
  },
  {
    name: 'a failing task is no longer reported after it has run for 30 seconds',
    given: [web, task(web, exit1), task(web, { runningSinceMs: nowMs - 30_000 }, failed(3))],
    want: [],
  },
  {
    name: 'a moved task is not reported because of earlier failures in its slot',
    given: [web, task(web, { state: 'shutdown' }), task(web, { state: 'starting' }, failed(5))],
    want: [],
  },
  {
    name: 'a single failure is reported if the task will not be restarted',
    given: [once, task(once, { state: 'rejected', error: 'No such image:\nonce:1' })],
    want: [
      '! once.1 has failed and will not be restarted: No such image: once:1.',
      '  $ agent service ps --no-trunc once',
    ],
  },
  {
    name: 'a completed task without a restart policy is not reported',
    given: [once, task(once, { state: 'complete' })],
    want: [],
  },
  {
    name: 'the tasks of a service are one problem, and a down node that is too small is not its cause',
    given: [
      worker('small', {
        ...downFor(1),
        says: { resources: { nanoCpus: 1, memoryBytes: 1, generic: [] } },
      }),
      web,
      ...[1, 2, 3].map((slot) =>
        task(
          service('web', { resources: { reservations: { memoryBytes: 2 ** 29 } } }),
          { state: 'pending', error: noRoom },
          { slot },
        ),
      ),
    ],
    want: [
      '! web.1 is pending: it reserves 512 MiB of memory.',
      '  2 more tasks of web are pending.',
      '! small has been down since 03:11.',
    ],
  },
  {
    name: "a blocked port and a system problem are conditions, but the doctor's warnings are not",
    given: [
      ...[cluster(), web, task(web, {}, { nodeId: manager('n1').id }), manager('n1')],
      worker('n2', {
        troublesSinceMs: { 'port:80/tcp': minutesAgo(2_000) },
        says: {
          deafPorts: [{ port: 80, protocol: 'tcp', service: 'web', reason: 'nginx has it' }],
          findings: [
            { level: 'fault', text: '/var is read-only', remedy: 'mount -o remount,rw /var' },
            { level: 'limit', text: 'nobody sets the clock', remedy: '' },
          ],
        },
      }),
    ],
    want: ['- n2 cannot listen on port 80/tcp of web: nginx has it.', '- n2: /var is read-only.'],
  },
  {
    name: 'a host name with shell metacharacters is not used in a command',
    given: [
      cluster(),
      worker('a', { says: { hostname: 'a; ls', fullDisk: { percent: 100, freeBytes: 0 } } }),
    ],
    want: [
      '- a; ls is running out of disk space: the disk is 100% full, with 0 kB free.',
      '  $ ssh root@10.0.0.9 agent image ls',
    ],
  },
  {
    name: 'a backup that is 29 days old is not reported',
    given: [cluster({ lastBackupMs: nowMs - 29 * dayMs })],
    want: [],
  },
  {
    name: 'a backup that is 34 days old is reported',
    given: [cluster({ lastBackupMs: nowMs - 34.5 * dayMs })],
    want: ['- The last backup is 34 days old.', '  $ agent backup cluster-2026-11-12.backup'],
  },
  {
    name: 'a scheduled backup is not reported in the hour after its time',
    given: scheduledBackup({ sinceMs: minutesAgo(55) }),
    want: [],
  },
  {
    name: 'a scheduled backup that is an hour late is reported',
    given: scheduledBackup({ succeededAtMs: minutesAgo(65) }),
    want: [
      '- The last backup of the cluster state was due at 02:08. The newest stored backup is 65 min old.',
      '  $ agent backup --now',
    ],
  },
  {
    name: 'a locked agent suggests agent unlock',
    given: [manager('n1')],
    circumstances: { alone: { type: 'locked', sinceMs: nowMs } },
    want: [
      '! n1 is locked and cannot act as a manager until you enter the unlock key.',
      '  $ agent unlock',
    ],
  },
]

/** How the messages start for the kinds whose subject is not a name. */
const openings: Readonly<Record<string, string>> = {
  leader: 'The cluster',
  backup: 'The last backup',
}

for (const { name, given, circumstances, want } of table) {
  t.test(name, async (t) => {
    const all = { nowMs, ...circumstances }
    t.same(linesOf(viewOf(given), all), want)
    t.same(linesOf(viewOf(given.toReversed()), all), want, 'the order of the store does not matter')
    for (const each of conditionsOf(viewOf(given), all).conditions) {
      for (const { kind, message, subject } of [each, ...each.follows]) {
        t.ok(message.startsWith(openings[kind] ?? subject))
      }
    }
  })
}

t.test('subjects keep their released values, because they are metric labels', async (t) => {
  const { description: _, ...undescribed } = worker('n2', downFor(1))
  const status = { ...undescribed.status, address: '10.0.0.9' }
  const backedUp = cluster({ lastBackupMs: nowMs - 34 * dayMs })
  const subjectsOf = (given: readonly ClusterObject[], more: Partial<StatusContext> = {}) =>
    conditionsOf(viewOf(given), { nowMs, ...more }).conditions.map(({ subject }) => subject)
  t.same(subjectsOf([backedUp]), ['the last backup'])
  t.same(subjectsOf(three, { leaderlessSinceMs: minutesAgo(1) }), ['no manager'])
  t.same(subjectsOf([{ ...undescribed, status }]), [undescribed.id])
})

t.test('conditions beyond a hundred and consequences beyond ten are only counted', async (t) => {
  // Absent workers would share one entry.
  const nodes = Array.from({ length: 130 }, (_, at) => manager(`n${at}`, downFor(200 - at)))
  const services = Array.from({ length: 15 }, (_, at) => service(`s${at}`))
  const tasks = services.map((each) => task(each, { state: 'pending', error: 'no suitable node' }))
  const { conditions, moreCount } = conditionsOf(viewOf([...nodes, ...services, ...tasks]), {
    nowMs,
  })
  t.same([conditions.length, moreCount, conditions[0]?.follows.length], [100, 30, 10])
  t.equal(conditions[0]?.follows.at(-1)?.message, '6 more problems have the same cause.')
  t.equal(conditions[0]?.follows.at(-1)?.subject, '6 more things')
})

const wrongIn = ({ view, nowMs }: Pick<SmallCluster, 'view' | 'nowMs'>) => linesOf(view, { nowMs })

t.test(
  'a crash loop is one condition with a stable start time from the third failure on',
  async (t) => {
    const small = open()
    create(small, spec('crash:2000'))
    const seen = new Set<string>()
    for (let step = 0; step < 1_200; step++) {
      small.advance(500)
      const [first] = conditionsOf(small.view, { nowMs: small.nowMs }).conditions
      if (first !== undefined || seen.size > 0) seen.add(`${first?.id} ${first?.sinceMs}`)
    }
    t.equal(seen.size, 1)
    t.match(wrongIn(small)[0], /^! web\.1 has failed \d\d times: non-zero exit \(1\)\.$/)
  },
)

t.test(
  'a pending task is listed under its down node, and separately if the node returns without its label',
  async (t) => {
    const small = open('n2')
    labelNode(small, 'n2', { printer: 'yes' })
    create(small, spec('good', { placement: { constraints: ['node.labels.printer==yes'] } }))
    small.advance(5_000)
    small.cut('n2')
    small.advance(20_000)
    t.same(wrongIn(small), [
      '! n2 has been down since 00:16.',
      '  web.1 is pending until n2 returns: only n2 satisfies node.labels.printer==yes.',
    ])
    labelNode(small, 'n2', {})
    small.repair('n2')
    small.advance(5_000)
    t.same(wrongIn(small), ['! web.1 is pending: no node satisfies node.labels.printer==yes.'])
  },
)

t.test('the failures of updated tasks are listed under the paused update', async (t) => {
  const small = open()
  const five = { mode: { type: 'replicated', replicas: 5 } } as const
  const id = create(small, spec('good', {}, five))
  small.advance(20_000)
  update(small, id, spec('broken', {}, five))
  small.advance(60_000)
  const lines = wrongIn(small)
  t.match(
    lines[0],
    /^- web: a new task failed: No such image: broken\. The update is paused, and 0 of 5 tasks were updated\.$/,
  )
  t.equal(lines.at(-1), '  $ agent service rollback web')
  t.equal(lines.filter((line) => !line.startsWith(' ')).length, 1)
  update(small, id, spec('crash:100', {}, five))
  small.advance(60_000)
  t.equal(
    wrongIn(small).at(-1),
    '  $ agent service ps --no-trunc web',
    'the previous spec has failed',
  )
})

t.test('a task that waits for a failing service is listed as its consequence', async (t) => {
  const small = open()
  create(small, spec('broken', {}, { name: 'db' }))
  create(small, spec('good', {}, { labels: { 'skep.depends-on': 'db:healthy' } }))
  small.advance(60_000)
  t.match(wrongIn(small), [
    /^! db\.1 has failed \d+ times: /,
    /^ {2}web\.1 is waiting for db to be healthy/,
    /\$/,
  ])
})

t.test(
  "a global service's failure names the node, and is not reported after that node leaves",
  async (t) => {
    const small = open('n2')
    create(
      small,
      spec(
        'crash:500',
        { placement: { constraints: ['node.hostname==n2'] } },
        { mode: { type: 'global' } },
      ),
    )
    small.advance(40_000)
    t.match(wrongIn(small)[0], /^! web on n2 has failed \d times/)
    small.leave('n2')
    small.advance(5_000)
    t.same(wrongIn(small), [
      '- n2 has left the cluster but is still listed as a node.',
      '  $ agent node update --availability drain n2',
    ])
  },
)

t.test(
  "a full disk keeps the time of its first report, and a backup's time is recorded",
  async (t) => {
    const small = open()
    const says = (more: Partial<NodeDescription>): void => {
      const description = { ...worker('n1').description, ...more } as NodeDescription
      small.submit({
        type: 'node.describe',
        id: asId<NodeId>('n1'),
        address: '10.0.0.1',
        description,
      })
    }
    const firstMs = small.nowMs
    says({ fullDisk: { percent: 91, freeBytes: 2e9 } })
    small.advance(60_000)
    says({ fullDisk: { percent: 95, freeBytes: 1e9 } })
    t.match(conditionsOf(small.view, { nowMs: small.nowMs }).conditions, [
      { sinceMs: firstMs, message: /95%/ },
    ])
    says({})
    t.equal(small.view.get('node', 'n1')?.troublesSinceMs, undefined)
    small.submit({ type: 'cluster.backedUp' })
    t.same(
      linesOf(small.view, { nowMs: small.nowMs + 30 * dayMs })[0],
      '- The last backup is 30 days old.',
    )
  },
)

t.test('a host name whose task is not listening is reported only after a minute', async (t) => {
  const small = open()
  small.listen('good', [], [3000])
  create(small, named('shop.lan', { options: { https: 'off' } }))
  small.advance(30_000)
  t.same(wrongIn(small), [])
  small.advance(40_000)
  t.match(wrongIn(small), [/^! shop\.lan: web listens on 3000 only at localhost/])
})

t.test(
  'a certificate that cannot be obtained is reported with the message of host ls',
  async (t) => {
    const world = new CertificateWorld()
    world.authority.isUp = false
    world.serve('shop.example')
    world.run(60_000)
    const found = conditionsOf(world.view, { nowMs: world.nowMs }).conditions.find(
      ({ kind }) => kind === 'host',
    )
    t.match(found, {
      subject: 'shop.example',
      isUrgent: true,
      message: world.status('shop.example').trouble,
    })
  },
)

t.test('a certificate from a secret is reported ten days before it expires', async (t) => {
  const world = new CertificateWorld()
  const pair = { chain: pemOf('CERTIFICATE', 'own'), key: pemOf('PRIVATE KEY', 'own') }
  const finding = {
    type: 'found',
    names: ['shop.example'],
    ...pair,
    startMs: 0,
    endMs: beginMs + 30 * dayMs,
  }
  world.submit({
    type: 'secret.create',
    spec: { name: 'tls', labels: {}, data: encodeText(JSON.stringify(finding)) },
  })
  world.serve('shop.example', { https: 'secret:tls' })
  world.run(1_000)
  const on = (day: number) =>
    conditionsOf(world.view, {
      nowMs: beginMs + day * dayMs,
    }).conditions.filter(({ subject }) => subject === 'shop.example')
  t.same(on(19), [])
  t.match(on(21), [
    {
      kind: 'certificate',
      isUrgent: false,
      message: 'its certificate expires on 2027-01-19',
      sinceMs: beginMs + 20 * dayMs,
    },
  ])
  t.match(on(31), [{ kind: 'certificate', isUrgent: true, message: 'expired on 2027-01-19' }])
})

t.test('a paused update counts updated tasks even if they are all failing', async (t) => {
  const small = open()
  const two = { mode: { type: 'replicated', replicas: 2 }, update: { parallelism: 2 } } as const
  const id = create(small, spec('good', {}, two))
  small.advance(20_000)
  update(small, id, spec('crash:500', {}, two))
  small.advance(60_000)
  while (small.view.all('task').some(({ status }) => status.state === 'running')) small.advance(100)
  t.match(wrongIn(small)[0], / 2 of 2 tasks were updated \(0 of those running\)\.$/)
})

t.test('problems of equal urgency are ordered by impact before age', async (t) => {
  const pendingOn = (node: string, name: string) => {
    const pinned = service(name, { placement: { constraints: [`node.hostname==${node}`] } })
    return [pinned, task(pinned, { state: 'pending', error: 'no suitable node' })]
  }
  const given = [
    ...[...three, manager('n3', downFor(1)), ...pendingOn('n3', 'db')],
    ...[worker('busy', downFor(2)), ...pendingOn('busy', 'a'), ...pendingOn('busy', 'b')],
    ...[worker('single', downFor(3)), ...pendingOn('single', 'c')],
    ...[web, task(web, exit1), task(web, { state: 'ready' }, failed(3))],
    worker('idle', downFor(60)),
  ]
  const { conditions } = conditionsOf(viewOf(given), { nowMs })
  t.same(
    conditions.map(({ subject }) => subject),
    ['n3', 'busy', 'single', 'web.1', 'idle'],
  )
})

t.test('without a leader, the first advice for an autolocked cluster is to unlock', async (t) => {
  const helpOf = (...more: readonly ClusterObject[]) =>
    conditionsOf(viewOf([...three, ...more]), { nowMs, leaderlessSinceMs: minutesAgo(1) })
      .conditions[0]?.help
  t.match(helpOf(autolocked), /^- A locked manager .* run "agent unlock"/)
  t.notMatch(helpOf(), /agent unlock/)
})

function scheduledBackup(times: object) {
  const data = Buffer.from('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=pw')
  return [
    cluster({ stateBackup: { schedule: '* * * * *', targetName: 'backup', ...times } }),
    {
      kind: 'secret',
      id: 's',
      version: 1,
      createdAtMs: 0,
      spec: { name: 'backup', labels: {}, data },
    },
  ]
}
