// Tests what the status, the lists and a drain say about the copies, moves and backups of volumes.

import t from 'tap'
import { encodeText } from '../../../../core/base/text.ts'
import { dayMs, hourMs } from '../../../../core/base/time.ts'
import type { VolumeGroup } from '../../../../core/object/volume/volume-group.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { previewDrain } from '../../../../core/status/previews.ts'
import { drainNotices } from '../../../../core/status/volume/drain-notices.ts'
import { describeSoleData, soleDataOn } from '../../../../core/status/volume/sole-data.ts'
import { moveJson, storageJson } from '../../../../core/status/volume/volume-json.ts'
import {
  cluster,
  downFor,
  linesOf,
  manager,
  minutesAgo,
  type NodePlan,
  nowMs,
  service,
  task,
  viewOf,
  worker,
} from '../objects.ts'

interface Plan {
  readonly labels?: Record<string, string>
  readonly group?: Partial<VolumeGroup>
  readonly n2?: NodePlan
  readonly n3?: NodePlan
  /** The contents of the secret "backup". An empty text omits the secret. */
  readonly target?: string
  readonly stateBackup?: object
  /** True if n3 has a separate volume of the same name. */
  readonly isOnBoth?: boolean
}

/** Builds a cluster in which db.1 runs on n2 with the volume data. */
function site({ labels = {}, group, n2, n3, target = validTarget, stateBackup, isOnBoth }: Plan) {
  const meta = { version: 1, createdAtMs: minutesAgo(30), updatedAtMs: minutesAgo(1) }
  const mounts = [{ type: 'volume', source: 'data', target: '/data' }]
  const plain = service('db', { container: { image: 'db:1', mounts } })
  const db = { ...plain, spec: { ...plain.spec, labels } }
  const places = [{ nodeId: 'n2', slots: ['db.1'], isMade: true }]
  if (isOnBoth) places.push({ nodeId: 'n3', slots: [], isMade: true })
  const base = { names: ['data'], primaryId: 'n2', epoch: 1, copies: [], backups: [], setAside: [] }
  const plugins = [{ type: 'Feature', name: 'volume-copies' }]
  const says = { engine: { version: '1', labels: {}, plugins } }
  const spec = { name: 'backup', labels: {}, data: encodeText(target) }
  return viewOf([
    cluster({ stateLevel: 4, stateBackup }),
    ...[manager('n1'), worker('n2', { says, ...n2 }), worker('n3', { says, ...n3 })],
    ...[db, task(db, {}, { nodeId: 'n2', volumes: [{ name: 'data', isNew: false }] })],
    { kind: 'volume', id: 'data', name: 'data', places, ...meta },
    { kind: 'volume-group', id: 'g', ...base, ...meta, ...group },
    ...(target === '' ? [] : [{ kind: 'secret', id: 's', spec, ...meta, createdAtMs: 0 }]),
  ])
}

const validTarget = 'RESTIC_REPOSITORY=sftp:nas:/backups\nRESTIC_PASSWORD=hunter2\n'
const two = { 'skep.volume.copies': '2' }
const failover = { ...two, 'skep.volume.failover': '5m' }
const nightly = { 'skep.backup.schedule': '0 3 * * *' }
const copy = (minutes: number, more = {}) => ({
  copies: [{ nodeId: 'n3', cutAtMs: minutesAgo(minutes), ...more }],
})
const backups = (more: object) => ({
  backups: [{ name: 'data', sinceMs: nowMs - 9 * dayMs, ...more }],
})
const move = (phase: string) => ({
  move: { toNodeId: 'n3', cause: 'user', phase, startedAtMs: minutesAgo(20) },
})
const ended = (more: object) => ({
  lastMove: { fromNodeId: 'n2', toNodeId: 'n3', cause: 'user', atMs: minutesAgo(2), ...more },
})
const lastNight = { succeededAtMs: nowMs - 23 * hourMs }

const problems: readonly (readonly [string, Plan, ...(string | RegExp)[]])[] = [
  ['the copy of an unchanged volume is no problem', { labels: two, group: copy(16) }],
  [
    'an outdated copy is a problem',
    { labels: two, group: copy(50) },
    '- data has a copy on n3 that is 50 min old and is not being updated. Newer changes are lost if n2 fails.',
  ],
  [
    'a long interval allows an older copy',
    { labels: { ...two, 'skep.volume.interval': '1h' }, group: copy(150) },
  ],
  [
    'a failing copy is reported with its age',
    { labels: two, group: copy(3, { error: 'the disk is full' }) },
    '- data cannot be copied from n2 to n3: the disk is full. The copy is 3 min old.',
  ],
  [
    'several volumes are named after one of them',
    { labels: two, group: { ...copy(3, { error: 'no space' }), names: ['/log', 'data'] } },
    /^- data \(with \/log\) cannot be copied/,
  ],
  [
    'an incomplete copy on a node that is down is not in progress',
    { labels: two, group: { copies: [{ nodeId: 'n3' }] }, n3: downFor(2) },
    /n3 has been down/,
    '  data has no copy on n3, because that node is down.',
  ],
  [
    'a node that has left holds no usable copy',
    { labels: two, group: copy(3), n3: downFor(2, 'node left') },
    /n3 has left the cluster/,
    /--availability drain n3/,
    '- data has no usable copy on n3, because that node has left the cluster.',
  ],
  [
    'a copy on a node that is down is a consequence of that node',
    { labels: two, group: copy(3), n3: downFor(2) },
    /n3 has been down/,
    /^ {2}data has a copy on n3 that is 3 min old/,
  ],
  [
    'a missing copy is a problem',
    { labels: two, n3: { spec: { availability: 'pause' } } },
    /stored on 1 of the 2 requested nodes.*: n3 is unavailable; the agent of n1 is too old/,
  ],
  [
    'a confirmed failover is no problem',
    { labels: failover, group: { ...copy(1), lease: 'confirmed' } },
  ],
  [
    'a failover that cannot happen is reported before the primary is lost',
    {
      labels: failover,
      group: { ...copy(1), lease: 'confirmed' },
      n3: { spec: { availability: 'pause' } },
    },
    /^- data cannot fail over automatically, because n3 is paused/,
  ],
  [
    'a failover is reported with the age of the copy',
    { group: ended({ cause: 'failover', copyAgeMs: 40_000 }) },
    '- data failed over from n2 to n3 at 03:10. The copy was 40 s old when n2 was lost, so the changes of that period are missing.',
  ],
  [
    'the report of a failover ends after an hour',
    { group: ended({ cause: 'failover', atMs: minutesAgo(61) }) },
  ],
  [
    'a failed move is a problem',
    { group: ended({ error: 'n3 is down' }) },
    '- data could not move from n2 to n3 at 03:10: n3 is down.',
  ],
  ['a cancelled move is no problem', { group: ended({ error: 'cancelled', isCancelled: true }) }],
  [
    'a move that has stalled while its tasks are stopped is urgent',
    { group: { ...move('flushing'), updatedAtMs: minutesAgo(11) } },
    '! data is moving from n2 to n3 (copying the last changes).',
  ],
  [
    'set-aside data is reported even after its group has ended',
    { group: { isRetired: true, setAside: [{ nodeId: 'n3', name: 'data_diverged' }] } },
    /^- data_diverged on n3 was set aside after a failover, a forced move or a restore of data\./,
  ],
  [
    'a backup that is just running is no problem',
    { labels: nightly, group: backups({ backup: lastNight }) },
  ],
  [
    'a missed backup is overdue',
    { labels: nightly, group: backups({ backup: { succeededAtMs: nowMs - 2 * dayMs } }) },
    '- data has an overdue backup on n2 that was due at 2026-11-11 03:00. The last successful backup was 2 days ago.',
    '  $ agent volume backup data',
  ],
  [
    'a failed backup is reported with its error',
    { labels: nightly, group: backups({ backup: { ...lastNight, error: 'the target is full' } }) },
    '- data has a failed backup on n2: the target is full. The last successful backup was 23 h ago.',
    '  $ agent volume backup data',
  ],
  [
    'damage that a restore has found does not recommend a backup of the present data',
    {
      labels: nightly,
      group: backups({ backup: { ...lastNight, error: 'a restore could not read it: bad pack' } }),
    },
    /^- data has a damaged backup/,
    '  $ agent volume backups data',
  ],
  [
    'a test restore that never ran is overdue',
    {
      labels: { ...nightly, 'skep.backup.verify': '0 5 * * 0' },
      group: backups({ backup: lastNight }),
    },
    /overdue test restore .* No test restore has succeeded yet/,
    '  $ agent volume restore --verify data',
  ],
  [
    'a missing secret is the cause of the failed backups',
    { labels: nightly, group: backups({ backup: { error: 'no secret' } }), target: '' },
    '- data cannot be backed up, because the secret backup does not exist.',
    /^ {2}data has a failed backup/,
  ],
  [
    'an invalid secret is reported before the first backup, without its password',
    { labels: nightly, group: backups({ sinceMs: nowMs }), target: 'RESTIC_PASSWORD=hunter2' },
    /^(?!.*hunter2).*the secret backup is not a valid backup target: .*RESTIC_REPOSITORY/,
  ],
]

for (const [name, plan, ...expected] of problems) {
  t.test(name, async (t) => {
    const lines = linesOf(site(plan), { nowMs })
    t.equal(lines.length, expected.length, lines.join('\n'))
    t.match(lines, expected)
  })
}

t.test('a first copy and a move are changes in progress', async (t) => {
  for (const group of [{ copies: [{ nodeId: 'n3' }] }, move('copying')]) {
    const { conditions, transitions } = conditionsOf(site({ labels: two, group }), { nowMs })
    t.strictSame([conditions.length, transitions.length], [0, 1])
  }
})

t.test('a copy that predates a restore is listed until it is updated', async (t) => {
  const at = (epoch: number) => ({
    data: [{ name: 'data', identity: { id: 'd', epoch, nodeId: 'n2' } }],
  })
  const statusWith = (n3: NodePlan, group = copy(1)) =>
    conditionsOf(site({ labels: two, group, n2: at(2), n3 }), { nowMs })
  t.strictSame(statusWith(at(1)).conditions, [])
  t.match(statusWith(at(1)).transitions, [{ message: 'copy on n3 still has the earlier files' }])
  t.strictSame(statusWith(at(2)).transitions, [])
  for (const [what, n3, group] of [
    ['a node that is down', downFor(2), copy(1)],
    ['a failing update', {}, copy(1, { error: 'the disk is full' })],
    ['an overdue update', {}, copy(90)],
  ] as const) {
    const report = (epoch: number) => JSON.stringify(statusWith({ ...n3, ...at(epoch) }, group))
    t.match(report(1), 'predates a restore', what)
    t.notMatch(report(2), 'predates a restore', what)
  }
})

t.test('the last error of a primary that is down is not shown as current', async (t) => {
  const group = copy(1, { error: 'node n3 is unreachable' })
  const lines = linesOf(site({ labels: two, group, n2: downFor(2) }), { nowMs })
  t.match(lines.join('\n'), 'cannot be copied from n2 to n3: n2 is down.')
})

t.test("a backup is overdue according to its schedule's time zone", async (t) => {
  const labels = { 'skep.backup.schedule': 'TZ=Asia/Tokyo 0 3 * * *' }
  const view = site({ labels, group: backups({ backup: lastNight }) })
  t.match(linesOf(view, { nowMs, zoneOffset: () => 9 * hourMs }), [/due at 18:00/])
})

t.test("the output of a user's command is kept out of the message for alerts", async (t) => {
  const labels = { ...nightly, 'skep.backup.command': 'dump' }
  const view = site({ labels, group: backups({ backup: { error: 'private' } }) })
  const [condition] = conditionsOf(view, { nowMs }).conditions
  t.notMatch(condition?.message, 'private')
  t.match(condition?.quote, 'private')
})

t.test('a drain names the tasks that move and the tasks that wait', async (t) => {
  const notices = (plan: Plan, node = 'n2') => {
    const view = site(plan)
    return drainNotices(view, view.get('node', node))
  }
  t.strictSame(notices({ labels: two, group: copy(1) }), [
    'db.1 stops briefly and moves to n3 with volume data.',
  ])
  const waits = [/^db\.1 stops and waits for n2.*"agent volume mv data NODE"/]
  t.match(notices({}), waits)
  t.match(notices({ isOnBoth: true }), ['"agent volume mv --from n2 data NODE"'])
  const twin = { says: { hostname: 'twin' } }
  t.match(notices({ isOnBoth: true, n2: twin, n3: twin }), ['--from n2 data'], 'the ID')
  const n2 = { says: { isDiskReadOnly: true } }
  t.match(notices({ labels: two, group: copy(1), n2 }), [/cannot move while the disk of n2/])
  t.match(notices({ labels: two, group: copy(1), n3: downFor(1) }), waits)
  t.strictSame(notices({ labels: two, group: copy(1) }, 'n3'), [])
})

const inDirectory = validTarget.replace('sftp:nas:', '')
const onN3 = `${inDirectory}SKEP_NODE=n3`
const backedUp = { labels: nightly, group: backups({ backup: lastNight }) }
const copied = { labels: two, group: copy(1) }
const stateBackup = { targetName: 'backup' }
const soleData: readonly (readonly [string, Plan, string, ...string[]])[] = [
  ['a volume without a copy', {}, 'n2', 'volume data'],
  ['a primary with a copy', copied, 'n2'],
  ['the copy of a healthy primary', copied, 'n3'],
  ['a primary whose copy is down', { ...copied, n3: downFor(1) }, 'n2', 'volume data'],
  [
    'an incomplete copy',
    { labels: two, group: { copies: [{ nodeId: 'n3' }] } },
    'n2',
    'volume data',
  ],
  ['a deleted volume', { n2: { data: [{ name: 'data', loss: 'missing' }] } }, 'n2'],
  [
    'the copy of a lost primary',
    { ...copied, n2: downFor(1), n3: downFor(1) },
    'n3',
    'a usable copy of volume data, whose primary is unavailable',
  ],
  [
    'set-aside data',
    { group: { setAside: [{ nodeId: 'n3', name: 'data_old' }] } },
    'n3',
    'the data that was set aside in volume data_old',
  ],
  [
    'a volume with a backup elsewhere',
    backedUp,
    'n2',
    'the changes to volume data since the latest backup',
  ],
  [
    'a target that has left',
    { ...backedUp, target: onN3, stateBackup, n3: downFor(1, 'node left') },
    'n3',
    'the backups of data and the cluster state in /backups',
  ],
  ['a target without schedules', { target: onN3 }, 'n3', 'the backups in /backups'],
  [
    'a target without a node',
    { ...backedUp, target: inDirectory },
    'n2',
    'volume data',
    'the backups of data in /backups, unless that directory is on shared storage',
  ],
  ['a node that writes no backups', { ...backedUp, target: inDirectory, stateBackup }, 'n3'],
]

t.test('a node is named for exactly the data that exists nowhere else', async (t) => {
  for (const [what, plan, name, ...expected] of soleData) {
    const view = site(plan)
    const node = view.get('node', name)
    const sentences = expected.map((text) => `Only ${name} has ${text}.`)
    t.strictSame(describeSoleData(node, soleDataOn(view, node)), sentences, what)
    if (name === 'n3') t.strictSame(drainNotices(view, node), sentences, `a drain with ${what}`)
  }
})

t.test('a drain is risky only if no other node has a copy of the data', async (t) => {
  const preview = (plan: Plan) => {
    const view = site(plan)
    return previewDrain({ before: view, after: view }, view.get('node', 'n2'))
  }
  t.match(preview({ labels: two, group: copy(1) }), {
    Effects: [/^db\.1 stops briefly and moves to n3/],
    Risks: { length: 0 },
  })
  t.match(preview({}).Risks, [/^db\.1 stops and waits for n2/])
})

t.test('each node of a group has its role and notes', async (t) => {
  const view = site({ group: { ...copy(3), ...backups({ backup: { ...lastNight, error: 'x' } }) } })
  const notes = (nodeId: string) => {
    const { Role, Notes = [] } = storageJson(view, { name: 'data', nodeId, nowMs })
    return [Role, ...Notes.map(({ Text, IsProblem }) => `${IsProblem ? '!' : ''}${Text}`)]
  }
  t.strictSame(['n1', 'n2', 'n3'].map(notes), [
    [undefined],
    ['primary', 'copy on n3 (3 minutes old)', 'backup 23 hours ago', '!latest backup failed'],
    ['copy', 'copy from n2 (3 minutes old)'],
  ])
})

t.test('a volume shows its backup schedule, also before the first run', async (t) => {
  const view = site({ labels: nightly, group: backups({}) })
  t.strictSame(
    storageJson(view, { name: 'data', nodeId: 'n2', nowMs }).Notes?.map(({ Text }) => Text),
    ['no backup yet', 'schedule 0 3 * * *'],
  )
})

t.test('a move has ended well only if the volume is on its destination', async (t) => {
  t.has(moveJson(site({ group: move('stopping') }), 'data', 'n3'), { State: 'moving' })
  t.match(moveJson(site({ group: ended({ error: 'n3 is down' }) }), 'data', 'n3'), {
    State: /^failed$/,
    Message: 'volume data was not moved to n3: n3 is down',
  })
  const arrived = ended({ fromNodeId: 'n3', toNodeId: 'n2', copyAgeMs: 5_000 })
  t.match(moveJson(site({ group: arrived }), 'data', 'n2'), {
    State: /^done$/,
    Message: /now on n2.*copy that was 5 s old when n3 was lost or the move began/,
  })
})

t.test('a drain names a bind mount that its task leaves behind', async (t) => {
  const mounts = [{ type: 'bind', source: '/srv/up', target: '/up' }]
  const app = service('app', { container: { image: 'app:1', mounts } })
  const running = task(app, { state: 'running' }, { nodeId: 'n2' })
  const view = viewOf([cluster(), manager('n1'), worker('n2'), app, running])
  t.match(drainNotices(view, view.get('node', 'n2')), [/^app .* without its data in \/srv\/up/])
  t.strictSame(drainNotices(view, view.get('node', 'n1')), [])
})
