// Tests conditions, first with a table of objects and expected messages, and then with state that
// the real controllers produce.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { dayMs } from '../../../core/base/time.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Circumstances } from '../../../core/status/condition.ts'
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
const noRoom = 'no suitable node (insufficient resources on 1 node): 512 MiB asked, n1 has 9 MiB'
const three = [manager('n1'), manager('n2')]
const drained = { spec: { availability: 'drain' } } as const

const table: readonly {
  readonly name: string
  readonly given: readonly ClusterObject[]
  readonly circumstances?: Partial<Circumstances>
  readonly want: readonly string[]
}[] = [
  { name: 'all runs', given: [manager('n1'), web, task(web, {})], want: [] },
  {
    name: 'the night of the manual',
    given: berlin(),
    want: [
      '! edge-3 is down since 02:58',
      '  shop_report.1 waits for it: no node meets node.labels.printer==yes',
      '  2 of 3 managers are left: one more loss, and nothing can be changed',
      '! iot_collector.1 has failed 6 times: out of memory, limit 128 MiB',
      '  $ agent service update --limit-memory 256M iot_collector',
      '- edge-4 has a disk 93 % full, 1.9 GB are left',
      '  $ agent --host ssh://root@edge-4 image prune --all',
    ],
  },
  {
    name: 'a node that is drained, or has left, may be down',
    given: [worker('a', { ...downFor(5), ...drained }), worker('b', downFor(5, 'node left'))],
    want: [],
  },
  {
    name: 'a node that was switched off is missed, by local time',
    given: [worker('a', downFor(5, 'machine was shut down'))],
    circumstances: { utcOffsetMs: 3_600_000 },
    want: ['! a is down since 04:07: machine was shut down'],
  },
  {
    name: 'a manager without its engine still votes',
    given: [
      ...three,
      manager('n3', { status: { state: 'down', message: 'no engine' }, updatedAtMs: nowMs }),
    ],
    want: ['! n3 is down since 03:12: no engine', '  $ agent --host ssh://root@n3 info'],
  },
  {
    name: 'a drained manager that is down leaves too few',
    given: [...three, manager('n3', { ...downFor(5), ...drained })],
    want: ['- 2 of 3 managers are left: one more loss, and nothing can be changed'],
  },
  {
    name: 'of five managers another may be lost',
    given: [...three, manager('n3'), manager('n4'), manager('n5', downFor(0))],
    want: ['! n5 is down since 03:12', '  4 of 5 managers are left: 1 more may be lost'],
  },
  {
    name: 'a manager that is ready and has no vote, as a locked one',
    given: [...three, manager('n3')],
    circumstances: { silentManagers: new Map([[asId<NodeId>('n3'), nowMs]]) },
    want: [
      '- n3 does not answer as a manager',
      '  2 of 3 managers are left: one more loss, and nothing can be changed',
      '  $ agent --host ssh://root@n3 status',
    ],
  },
  {
    name: 'that nobody leads comes first',
    given: [...three, manager('n3', downFor(14))],
    circumstances: { leaderlessSinceMs: minutesAgo(1) },
    want: [
      '! no manager leads since 03:11: what runs goes on, and nothing can be changed',
      '  $ agent recover --dry-run',
      '! n3 is down since 02:58',
    ],
  },
  {
    name: 'two failures are what restarts are for',
    given: [web, task(web, exit1), task(web, { state: 'ready' }, failed(2))],
    want: [],
  },
  {
    name: 'a task that fails stays so while its next try runs',
    given: [web, task(web, exit1), task(web, { runningSinceMs: nowMs - 29_000 }, failed(3))],
    want: ['! web.1 has failed 3 times: non-zero exit (1)', '  $ agent service logs --tail 20 web'],
  },
  {
    name: 'and is well once that has run for half a minute',
    given: [web, task(web, exit1), task(web, { runningSinceMs: nowMs - 30_000 }, failed(3))],
    want: [],
  },
  {
    name: 'a task that is moved has not failed, whatever its slot once did',
    given: [web, task(web, { state: 'shutdown' }), task(web, { state: 'starting' }, failed(5))],
    want: [],
  },
  {
    name: 'one failure is enough where nobody restarts',
    given: [once, task(once, { state: 'rejected', error: 'No such image:\nonce:1' })],
    want: [
      '! once.1 has failed and is not restarted: No such image: once:1',
      '  $ agent service ps --no-trunc once',
    ],
  },
  { name: 'what was to run once has', given: [once, task(once, { state: 'complete' })], want: [] },
  {
    name: 'tasks of one service are one thing, and a node that would not help is no cause',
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
      '! web.1 waits: 512 MiB asked, n1 has 9 MiB',
      '  2 more tasks of web wait',
      '! small is down since 03:11',
    ],
  },
  {
    name: 'a port, and a fault of the machine; its limits are no conditions',
    given: [
      ...[cluster(), web, manager('n1')],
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
    want: ['- n2 does not serve port 80/tcp of web: nginx has it', '- n2: /var is read-only'],
  },
  {
    name: 'a name that a shell would read otherwise comes into no command',
    given: [worker('a', { says: { hostname: 'a; ls', fullDisk: { percent: 100, freeBytes: 0 } } })],
    want: [
      '- a; ls has a disk 100 % full, 0 kB are left',
      '  $ agent --host ssh://root@10.0.0.9 image prune --all',
    ],
  },
  { name: 'a backup of 29 days', given: [cluster({ lastBackupMs: nowMs - 29 * dayMs })], want: [] },
  {
    name: 'a backup of 34 days',
    given: [cluster({ lastBackupMs: nowMs - 34.5 * dayMs })],
    want: ['- the last backup is 34 days old', '  $ agent backup cluster.backup'],
  },
  {
    name: 'an agent that is locked',
    given: [manager('n1')],
    circumstances: { alone: { type: 'locked', sinceMs: nowMs } },
    want: ['! n1 is locked: it does not manage', '  $ agent unlock'],
  },
]

for (const { name, given, circumstances, want } of table) {
  t.test(name, async (t) => {
    const all = { nowMs, ...circumstances }
    t.same(linesOf(viewOf(given), all), want)
    t.same(linesOf(viewOf(given.toReversed()), all), want, 'whatever the order of the store')
    for (const each of conditionsOf(viewOf(given), all).conditions) {
      for (const { message, subject } of [each, ...each.follows]) t.ok(message.startsWith(subject))
    }
  })
}

t.test('beyond a hundred conditions, and ten consequences, they are counted', async (t) => {
  const nodes = Array.from({ length: 130 }, (_, at) => worker(`n${at}`, downFor(200 - at)))
  const services = Array.from({ length: 15 }, (_, at) => service(`s${at}`))
  const tasks = services.map((each) => task(each, { state: 'pending', error: 'no suitable node' }))
  const { conditions, moreCount } = conditionsOf(viewOf([...nodes, ...services, ...tasks]), {
    nowMs,
  })
  t.same([conditions.length, moreCount, conditions[0]?.follows.length], [100, 30, 10])
  t.equal(conditions[0]?.follows.at(-1)?.message, '6 more things follow from it')
})

const wrongIn = ({ view, nowMs }: Pick<SmallCluster, 'view' | 'nowMs'>) => linesOf(view, { nowMs })

t.test('a crash loop is one condition from the third failure on, with one beginning', async (t) => {
  const small = open()
  create(small, spec('crash:2000'))
  const seen = new Set<string>()
  for (let step = 0; step < 1_200; step++) {
    small.advance(500)
    const [first] = conditionsOf(small.view, { nowMs: small.nowMs }).conditions
    if (first !== undefined || seen.size > 0) seen.add(`${first?.id} ${first?.sinceMs}`)
  }
  t.equal(seen.size, 1)
  t.match(wrongIn(small)[0], /^! web\.1 has failed \d\d times: non-zero exit \(1\)$/)
})

t.test(
  'a task waits for the node that is down, and by itself once that is back without its label',
  async (t) => {
    const small = open('n2')
    labelNode(small, 'n2', { printer: 'yes' })
    create(small, spec('good', { placement: { constraints: ['node.labels.printer==yes'] } }))
    small.advance(5_000)
    small.cut('n2')
    small.advance(20_000)
    t.same(wrongIn(small), [
      '! n2 is down since 00:16',
      '  web.1 waits for it: no node meets node.labels.printer==yes',
    ])
    labelNode(small, 'n2', {})
    small.repair('n2')
    small.advance(5_000)
    t.same(wrongIn(small), ['! web.1 waits: no node meets node.labels.printer==yes'])
  },
)

t.test('a paused update has the failures of its new tasks below it', async (t) => {
  const small = open()
  const five = { mode: { type: 'replicated', replicas: 5 } } as const
  const id = create(small, spec('good', {}, five))
  small.advance(20_000)
  update(small, id, spec('broken', {}, five))
  small.advance(60_000)
  const lines = wrongIn(small)
  t.match(lines[0], /^- web: update paused due to failure .*, 0 of 5 tasks are new$/)
  t.equal(lines.at(-1), '  $ agent service rollback web')
  t.equal(lines.filter((line) => !line.startsWith(' ')).length, 1)
})

t.test('who waits for a service that fails follows from that', async (t) => {
  const small = open()
  create(small, spec('broken', {}, { name: 'db' }))
  create(small, spec('good', {}, { labels: { 'skep.depends-on': 'db:healthy' } }))
  small.advance(60_000)
  t.match(wrongIn(small), [
    /^! db\.1 has failed \d+ times: /,
    /^ {2}web\.1 waits for db to be healthy/,
    /\$/,
  ])
})

t.test(
  'a global service names the node, and nothing is wrong with it where that is away',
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
    t.same(wrongIn(small), [])
  },
)

t.test(
  "a disk is full since the leader first heard so, and a backup's time is noted",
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
      { sinceMs: firstMs, message: /95 %/ },
    ])
    says({})
    t.equal(small.view.get('node', 'n1')?.troublesSinceMs, undefined)
    small.submit({ type: 'cluster.backedUp' })
    t.same(
      linesOf(small.view, { nowMs: small.nowMs + 30 * dayMs })[0],
      '- the last backup is 30 days old',
    )
  },
)

t.test('a name whose task listens nowhere is given a minute', async (t) => {
  const small = open()
  small.listen('good', [], [3000])
  create(small, named('shop.lan', { options: { https: 'off' } }))
  small.advance(30_000)
  t.same(wrongIn(small), [])
  small.advance(40_000)
  t.match(wrongIn(small), [/^! shop\.lan: web listens on 3000 only at localhost/])
})

t.test('a certificate that does not come is told in the words of host ls', async (t) => {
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
})

t.test('a certificate of a secret is told ten days before its end', async (t) => {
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
      nowMs: world.nowMs,
      wallMs: beginMs + day * dayMs,
    }).conditions.filter(({ subject }) => subject === 'shop.example')
  t.same(on(19), [])
  t.match(on(21), [
    {
      kind: 'certificate',
      isUrgent: false,
      message: 'its certificate ends on 2027-01-19',
      sinceMs: world.nowMs - dayMs,
    },
  ])
  t.match(on(31), [{ kind: 'certificate', isUrgent: true, message: 'ended on 2027-01-19' }])
})
