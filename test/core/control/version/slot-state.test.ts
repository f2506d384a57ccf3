// Tests the table of core/control/README.md, and the obstacles of blocked slots.

import t from 'tap'
import { slotsOf } from '../../../../core/control/slots.ts'
import { fitsDespite } from '../../../../core/control/version/obstacle.ts'
import {
  isDownloading,
  isExcusedSlot,
  isProof,
  slotStateOf,
  slotStatesOf,
} from '../../../../core/control/version/slot-state.ts'
import { cluster, downFor, nowMs, service, viewOf } from '../../status/objects.ts'
import {
  ago,
  box,
  checked,
  checking,
  everywhere,
  failures,
  fleet,
  job,
  nightly,
  oldOf,
  once,
  passed,
  ran,
  running,
  taskOf,
  unhealthy,
  waiting,
  web,
  withSpec,
  withTaskSpec,
  withUpdate,
} from './slots.ts'

/** Returns the first slot's state. The node `a` exists unless the objects have their own nodes. */
function stateOf(subject, objects) {
  const nodes = objects.some(({ kind }) => kind === 'node') ? [] : [box('a')]
  return slotStatesOf(viewOf([cluster(), subject, ...nodes, ...objects]), subject, nowMs)[0]
}

function describe(state): string {
  return [
    state.type,
    state.failure?.type ?? state.obstacle?.type,
    state.isBlamed === false && 'unblamed',
    state.type !== 'absent' && isExcusedSlot(state, nowMs) && 'excused',
  ]
    .filter(Boolean)
    .join(' ')
}

function check(name: string, rows): void {
  t.test(name, async (t) => {
    for (const [what, subject, objects, expected] of rows)
      t.equal(describe(stateOf(subject, objects)), expected, what)
  })
}

const [old, oldGlobal, oldFleet] = [web, everywhere, fleet].map(oldOf)
const complete = { state: 'complete' }
const stopped = { state: 'shutdown' }
const down = box('a', downFor(1))
const [paused, drained] = ['pause', 'drain'].map((availability) =>
  box('a', { spec: { availability } }),
)
const refused = (of, more = {}) =>
  waiting(
    of,
    { createdAtMs: ago(1), ...(of.spec.mode.type !== 'global' && { nodeId: undefined }), ...more },
    { state: 'pending', error: 'no suitable node' },
  )
const orphaned = (of, since, more = {}) =>
  ran(of, [since, 60], { state: 'orphaned' }, { desiredState: 'running', ...more })
const tooLarge = (of) => withTaskSpec(of, { resources: { reservations: { memoryBytes: 9e9 } } })
const fullDisk = { state: 'rejected', cause: 'disk-full' }
const rests = { startAtMs: ago(-999), restarts: { count: 1, failures: 0, hasProved: true } }

check('a slot passes through its states', [
  ['an old task', web, [running(old, 999)], 'outdated'],
  ['a prepared task', web, [running(old, 999), waiting(web)], 'starting'],
  ['a task that may not run', web, [running(web, 9, { desiredState: 'ready' })], 'starting'],
  ['a pending check', checked, [running(checked, 9, {}, checking)], 'starting'],
  ['a running job', job, [running(job, 99)], 'starting'],
  ['an open trial', web, [running(web, 9)], 'watching'],
  ['a passed trial', web, [running(web, 9, passed)], 'proved'],
  ['a restart after the trial', web, [running(web, 1, failures(1, { hasProved: true }))], 'proved'],
  [
    'a trial before another version',
    web,
    [
      ran({ ...web, specVersion: 0 }, [99, 60], stopped, passed),
      ran(old, [60, 9], stopped),
      running(web, 1),
    ],
    'watching',
  ],
  [
    'another version that never started',
    web,
    [running({ ...web, specVersion: 0 }, 99, passed), taskOf(old, { state: 'rejected' })],
    'proved',
  ],
  [
    'a task that has outlived another version',
    web,
    [running({ ...web, specVersion: 0 }, 99, passed), ran(old, [9, 8])],
    'proved',
  ],
  ['a completed job', job, [ran(job, [9, 8], complete), waiting(job)], 'proved'],
  [
    'a job that has run long and crashed',
    job,
    [ran(job, [99, 8], {}, { hasPassedTrial: undefined }), running(job, 1)],
    'starting',
  ],
  [
    'an earlier run of a job',
    job,
    [ran(job, [9, 8], complete, { jobIteration: 0 }), running(job, 1)],
    'starting',
  ],
  ['a program that has run once', once, [ran(once, [9, 8], complete)], 'proved'],
  ['an old program that has run once', once, [ran(oldOf(once), [9, 8], complete)], 'outdated'],
  [
    'a server that has exited after its trial',
    web,
    [ran(web, [99, 8], complete, passed)],
    'starting',
  ],
  ['a periodic program between runs', nightly, [waiting(nightly, rests)], 'proved'],
  [
    'its rest before a version that was dropped',
    nightly,
    [waiting({ ...oldOf(nightly), specVersion: 3 }, rests), ran(nightly, [9, 8], complete)],
    'outdated',
  ],
])

check('a small node is unfit, whatever its agent', [
  ['a box', tooLarge(fleet), [refused(tooLarge(fleet))], 'blocked unfit excused'],
  [
    'an old agent on a site',
    tooLarge(everywhere),
    [
      box('a', { says: { stateLevel: 1, engine: { labels: {}, plugins: [] } } }),
      refused(tooLarge(everywhere)),
    ],
    'blocked unfit excused',
  ],
])

check('a slot is absent while its node cannot take part', [
  ['a lost replica', web, [down, orphaned(web, 99)], 'absent'],
  ['a lost replica without another node', web, [down, orphaned(web, 99), refused(web)], 'absent'],
  [
    'a lost replica that is being placed',
    web,
    [down, orphaned(web, 99), waiting(web, { nodeId: undefined }, { state: 'pending' })],
    'starting',
  ],
  [
    'the same with an old version',
    web,
    [down, orphaned(old, 99), waiting(old, { nodeId: undefined }, { state: 'pending' })],
    'absent',
  ],
  ['a replica on a drained node', web, [drained, running(web, 9, passed)], 'proved'],
  ['a removed node', everywhere, [box('b'), running(everywhere, 9)], 'absent'],
  [
    'an excluded node',
    withTaskSpec(everywhere, { placement: { constraints: ['node.id==b'] } }),
    [running(oldGlobal, 9)],
    'absent',
  ],
  ['a node that is down', everywhere, [down, orphaned(everywhere, 99)], 'absent'],
  [
    'a node that left in a crash loop',
    everywhere,
    [down, orphaned(everywhere, 70, failures(3))],
    'absent looping',
  ],
  [
    'a node that left while it waited for a restart',
    everywhere,
    [down, taskOf(everywhere, { state: 'orphaned', atMs: ago(999) }, failures(3))],
    'absent looping',
  ],
  [
    'a node that had recovered',
    everywhere,
    [down, orphaned(everywhere, 999, failures(3))],
    'absent',
  ],
  [
    'a node whose last crash was reported',
    everywhere,
    [down, ran(everywhere, [999, 70], {}, { ...failures(3), desiredState: 'running' })],
    'absent looping',
  ],
  [
    'a node that left with a failing old version',
    everywhere,
    [down, orphaned(oldGlobal, 70, failures(3))],
    'absent',
  ],
  ['a drained node', everywhere, [drained, running(everywhere, 9, passed)], 'absent'],
  [
    'a paused node with the version',
    everywhere,
    [paused, running(everywhere, 9, passed)],
    'proved',
  ],
  [
    'a paused node that restarts it',
    everywhere,
    [paused, waiting(everywhere, failures(1), { state: 'pending' })],
    'starting',
  ],
  ['a paused node without the version', everywhere, [paused, running(oldGlobal, 9)], 'absent'],
  [
    'a paused node whose next version waits for another service',
    everywhere,
    [paused, waiting(everywhere, { ...failures(1), hold: { next: 'running', isAgain: false } })],
    'absent',
  ],
  ['a paused node that waits for it', everywhere, [paused, refused(everywhere)], 'absent'],
  [
    'a paused node that has run the job',
    withSpec(job, { mode: { type: 'global-job' } }),
    [paused, ran(job, [9, 8], complete, { slot: 0 })],
    'proved',
  ],
])

const needsDb = (of) => withSpec(of, { labels: { 'skep.depends-on': 'db:healthy' } })
const db = withSpec(service('db', {}, { specVersion: 2 }), { mode: { type: 'global' } })
const slowCrashes = (count) =>
  [300, 200, 100]
    .slice(-count)
    .map((from) => ran(checked, [from, from - 42], { hasBeenHealthy: true }))
const loop = (of, more = {}) => [
  ran(of, [9, 8], {}, more),
  waiting(of, { ...failures(3), ...more }),
]
const fallen = (of, oldStatus = stopped, more = {}) => {
  const [good, failed] = [ran(oldOf(of), [20, 9], oldStatus, more), ran(of, [9, 8])]
  const fallbacks = { a: { goodTaskId: good.id, failedTaskId: failed.id, sinceIndex: 3 } }
  return [{ ...of, fallbacks }, [good, failed]]
}
const oneShot = { ...once, unattended: 'image' }
const protectedWeb = withSpec(
  withTaskSpec(web, {
    container: { image: 'web:1', mounts: [{ type: 'volume', source: 'data', target: '/data' }] },
  }),
  { labels: { 'skep.volume.copies': '2' } },
)
const outside = {
  storage: { localBinds: [], anonymous: [{ name: 'x', target: '/var/lib/mysql' }] },
}

const protectedFleet = withSpec(protectedWeb, { mode: fleet.spec.mode, labels: fleet.spec.labels })

check('a slot fails through its program', [
  [
    'a followed server that exits',
    oneShot,
    [ran(oldOf(once), [99, 9], stopped), ran(once, [9, 8], complete)],
    'starting',
  ],
  [
    'data outside its volume on a failing box',
    protectedFleet,
    [
      ran(oldOf(protectedFleet), [20, 9], {}, failures(3)),
      running(protectedFleet, 9, passed, outside),
    ],
    'failed data',
  ],
  ['a crash loop', web, loop(web), 'failed looping'],
  [
    'three long runs without a proof',
    checked,
    [...slowCrashes(3), running(checked, 9, {}, checking)],
    'failed looping',
  ],
  ['two such runs', checked, [...slowCrashes(2), running(checked, 9, {}, checking)], 'starting'],
  [
    'three such runs, and a proof',
    checked,
    [...slowCrashes(3), running(checked, 9, passed)],
    'proved',
  ],
  ['a crash loop of the old version', web, loop(old), 'outdated'],
  ['a failing check', checked, [running(checked, 9, {}, unhealthy)], 'failed unhealthy'],
  [
    'a missing dependency',
    needsDb(web),
    [db, waiting(db), ...loop(needsDb(web))],
    'failed looping unblamed',
  ],
  [
    'the same without a restart',
    needsDb(once),
    [db, waiting(db), ran(needsDb(once), [9, 8])],
    'failed stopped',
  ],
  [
    'a reboot without a restart',
    once,
    [ran(once, [9, 8], { cause: 'machine' })],
    'failed stopped unblamed',
  ],
  [
    'one crash',
    web,
    [ran(old, [99, 9], stopped), ran(web, [9, 8]), waiting(web, failures(1))],
    'starting',
  ],
  ['one crash beside the old task', web, [running(old, 99), ran(web, [9, 8])], 'failed rejected'],
  [
    'one crash after the old task has ended',
    web,
    [ran({ ...old, specVersion: 3 }, [99, 9], { runningSinceMs: undefined }), ran(web, [9, 8])],
    'failed rejected',
  ],
  [
    'a restart beside the old task',
    web,
    [running(old, 99), ran(web, [9, 8]), waiting(web)],
    'failed rejected',
  ],
  [
    'a second try beside the old task',
    web,
    [running(old, 99), ran(web, [9, 8]), running(web, 1)],
    'watching',
  ],
  [
    'a restart of a version that has proved itself',
    web,
    [running(old, 99), ran(web, [9, 8]), waiting(web, failures(1, { hasProved: true }))],
    'starting',
  ],
  [
    'a reboot beside the old task',
    web,
    [running(old, 99), ran(web, [9, 8], { cause: 'machine' })],
    'outdated',
  ],
  ['a fallback', ...fallen(fleet), 'failed rejected'],
  [
    'a fallback to a crash loop',
    ...fallen(fleet, {}, failures(3)),
    'failed rejected unblamed excused',
  ],
  [
    'a box that was failing before',
    fleet,
    [ran(oldFleet, [20, 9], {}, failures(3)), ...loop(fleet)],
    'failed looping unblamed excused',
  ],
  [
    'a box that was failing before, and has crashed once',
    fleet,
    [ran(oldFleet, [20, 9], {}, failures(3)), ran(fleet, [9, 8]), waiting(fleet, failures(1))],
    'starting excused',
  ],
  [
    'a box that was failing before, and has not tried yet',
    fleet,
    [ran(oldFleet, [20, 9], {}, failures(3)), waiting(fleet)],
    'starting',
  ],
  [
    'a box that had recovered',
    fleet,
    [ran(oldFleet, [99, 9], stopped, failures(3)), ...loop(fleet)],
    'failed looping',
  ],
  [
    'a box whose old task still runs',
    fleet,
    [running(oldFleet, 9, failures(3)), ...loop(fleet)],
    'failed looping',
  ],
  [
    'a node of a site that was failing before',
    everywhere,
    [ran(oldGlobal, [20, 9], {}, failures(3)), ...loop(everywhere)],
    'failed looping',
  ],
  [
    'a job that was failing before',
    { ...fleet, job: job.job },
    [
      ran(oldFleet, [20, 9], {}, { ...failures(3), jobIteration: 1 }),
      ...loop(fleet, { jobIteration: 1 }),
    ],
    'failed looping',
  ],
  [
    'data outside its volume',
    protectedWeb,
    [running(protectedWeb, 9, passed, outside)],
    'failed data',
  ],
  [
    'old data outside its volume',
    protectedWeb,
    [running(oldOf(protectedWeb), 9, passed, outside)],
    'outdated',
  ],
])

t.test('only crashes before the first proof are failed tries', async (t) => {
  const exit = (of) => ran(of, [9, 8], complete)
  for (const [what, subject, objects, count] of [
    ['two crashes', web, [ran(web, [9, 8]), ran(web, [7, 6])], 2],
    [
      'a crash after the proof',
      web,
      [ran(web, [99, 98]), ran(web, [98, 9], {}, passed), ran(web, [7, 6])],
      1,
    ],
    ['a failing check', checked, [running(checked, 9, {}, unhealthy)], 1],
    ['a missing dependency', needsDb(web), [db, waiting(db), ran(needsDb(web), [9, 8])], 0],
    [
      'another version without an image',
      web,
      [taskOf(old, { state: 'rejected' }), running(web, 1)],
      0,
    ],
    ['a job that ran long', job, [ran(job, [99, 8])], 1],
    ['a success beside a server', once, [running(oldOf(once), 99), exit(once)], 1],
    ['a start beside a server', once, [running(oldOf(once), 99), waiting(once)], 0],
    [
      'a success after a stopped program',
      once,
      [ran(oldOf(once), [99, 9], stopped), exit(once)],
      0,
    ],
    ['the same for a followed image', oneShot, [ran(oldOf(once), [99, 9], stopped), exit(once)], 1],
    [
      'a followed image after a success',
      oneShot,
      [ran(oldOf(once), [99, 9], complete), exit(once)],
      0,
    ],
    [
      'a followed image that never ran',
      oneShot,
      [taskOf(oldOf(once), { ...stopped, container: { id: 'c' } }), exit(once)],
      0,
    ],
    [
      'a periodic program beside a server',
      nightly,
      [running(oldOf(nightly), 99), exit(nightly)],
      0,
    ],
    ['a job beside its old version', job, [running(oldOf(job), 99), exit(job)], 0],
  ])
    t.equal(stateOf(subject, objects).failedTries.length, count, what)
})

const needing = (of, gigabytes) =>
  withTaskSpec(of, { resources: { reservations: { memoryBytes: gigabytes * 1e9 } } })
const labelled = (of) => withSpec(of, { labels: { 'skep.node-env': 'SHOP=site' } })
const preparing = (of, since, status = {}) =>
  waiting(of, {}, { state: 'preparing', atMs: ago(since), ...status })
const held = (of) => waiting(of, { hold: { next: 'ready', isAgain: false } })

check('a circumstance blocks a slot, and excuses only the node of a global service', [
  ['a short download', everywhere, [preparing(everywhere, 119)], 'blocked download'],
  ['a long download', everywhere, [preparing(everywhere, 120)], 'blocked download excused'],
  ['a long download of a replica', web, [preparing(web, 120)], 'blocked download'],
  ['a download of the old version', web, [preparing(old, 120)], 'outdated'],
  [
    'a download that was stopped',
    web,
    [{ ...preparing(web, 120), desiredState: 'shutdown' }],
    'starting',
  ],
  [
    'a full disk',
    everywhere,
    [running(oldGlobal, 99), taskOf(everywhere, fullDisk)],
    'blocked unprepared excused',
  ],
  [
    'another try on a full disk',
    everywhere,
    [taskOf(everywhere, fullDisk), preparing(everywhere, 1)],
    'blocked unprepared excused',
  ],
  [
    'a start after a full disk',
    everywhere,
    [taskOf(everywhere, fullDisk), running(everywhere, 1)],
    'watching',
  ],
  [
    'a missing volume',
    everywhere,
    [preparing(everywhere, 1, { error: 'waits for volume data: it is lost' })],
    'blocked unprepared excused',
  ],
  [
    'a secret that is on its way',
    everywhere,
    [preparing(everywhere, 1, { error: 'waiting for a secret' })],
    'starting',
  ],
  [
    'a task that must stop first',
    everywhere,
    [
      waiting(
        everywhere,
        {},
        { error: 'waits for web.1 to stop, because that task uses the volume' },
      ),
    ],
    'blocked room',
  ],
  [
    'the order of a restart',
    everywhere,
    [
      waiting(
        everywhere,
        { hold: { next: 'ready', isAgain: true } },
        { error: 'waits for db to be healthy, which runs at 2027-01-01T03:00:00Z' },
      ),
    ],
    'starting',
  ],
  [
    'the order in which the node starts its tasks',
    everywhere,
    [waiting(everywhere, { desiredState: 'running' }, { error: 'waits for db to be healthy' })],
    'starting',
  ],
  [
    'an outdated reason',
    everywhere,
    [running(everywhere, 1, {}, { error: 'waits for volume data: it is lost' })],
    'watching',
  ],
  ['a restart delay', web, [refused(web, { startAtMs: ago(-5) })], 'starting'],
  [
    'no node for the next run',
    needing(nightly, 9),
    [ran(needing(nightly, 9), [9, 8], complete), refused(needing(nightly, 9))],
    'blocked unfit',
  ],
  [
    'a missing label',
    labelled(everywhere),
    [refused(labelled(everywhere))],
    'blocked unprepared excused',
  ],
  [
    'a missing label on a small node',
    labelled(needing(everywhere, 9)),
    [refused(labelled(needing(everywhere, 9)))],
    'blocked unprepared excused',
  ],
  ['a label that every node lacks', labelled(web), [refused(labelled(web))], 'blocked unprepared'],
  [
    'a label on an absent node',
    labelled(web),
    [
      box('a', { ...downFor(1), spec: { labels: { site: 'x' } } }),
      box('b'),
      refused(labelled(web)),
    ],
    'blocked absence',
  ],
  [
    'a label on an old agent',
    labelled(web),
    [
      box('a', {
        spec: { labels: { site: 'x' } },
        says: { stateLevel: 1, engine: { labels: {}, plugins: [] } },
      }),
      refused(labelled(web)),
    ],
    'blocked unprepared',
  ],
  [
    'an agent that is too old for fleets',
    fleet,
    [box('a', { says: { stateLevel: 1, engine: { labels: {}, plugins: [] } } }), refused(fleet)],
    'blocked unprepared excused',
  ],
  [
    'too little memory',
    needing(everywhere, 9),
    [
      box('a'),
      box('b', { says: { resources: { nanoCpus: 1, memoryBytes: 1e10, generic: [] } } }),
      refused(needing(everywhere, 9)),
    ],
    'blocked unfit excused',
  ],
  ['only an absent node', web, [down, refused(web)], 'blocked absence'],
  ['only a paused node', web, [paused, refused(web)], 'blocked absence'],
  ['only a drained node', web, [drained, refused(web)], 'blocked unfit'],
])

const dependent = needsDb(everywhere)
const first = withSpec(service('first', {}, { specVersion: 2 }), { mode: { type: 'global' } })
const chained = withSpec(db, { labels: { 'skep.depends-on': 'first:healthy' } })
const circular = withSpec(db, { labels: { 'skep.depends-on': 'web:healthy' } })
const replicatedDb = service('db')

check('a slot that waits for a dependency is excused when that dependency is', [
  ['no such service', dependent, [held(dependent)], 'blocked dependency'],
  ['no task', dependent, [db, held(dependent)], 'blocked dependency'],
  [
    'a start',
    dependent,
    [db, waiting(db, {}, { atMs: ago(599) }), held(dependent)],
    'blocked dependency',
  ],
  [
    'an endless start',
    dependent,
    [db, waiting(db, {}, { atMs: ago(600) }), held(dependent)],
    'blocked dependency excused',
  ],
  ['a long run', dependent, [db, running(db, 999), held(dependent)], 'blocked dependency'],
  ['a crash loop', dependent, [db, ...loop(db), held(dependent)], 'blocked dependency excused'],
  [
    'a crash loop of replicas',
    dependent,
    [replicatedDb, ...loop(replicatedDb), held(dependent)],
    'blocked dependency',
  ],
  [
    'a failed run of an earlier job',
    dependent,
    [{ ...db, job: { iteration: 2 } }, ...loop(db, { jobIteration: 1 }), held(dependent)],
    'blocked dependency',
  ],
  [
    'a long download',
    dependent,
    [db, preparing(db, 120), held(dependent)],
    'blocked dependency excused',
  ],
  [
    'a chain',
    dependent,
    [chained, held(chained), first, ...loop(first), held(dependent)],
    'blocked dependency excused',
  ],
  ['a cycle', dependent, [circular, held(circular), held(dependent)], 'blocked dependency excused'],
])

/** The node has 8 GB. The service `db` goes from `had` to `needs`, and `web` waits for 6 GB. */
const grown = needing(web, 6)
const changing = (needs, had, of = replicatedDb) => {
  const next = { ...needing(of, needs), specVersion: 2 }
  return [next, running(needing(oldOf(of), had), 99), refused(grown)]
}
const shrunk = { ...needing(replicatedDb, 2), specVersion: 2 }
const port = { protocol: 'tcp', targetPort: 80, publishedPort: 80, publishMode: 'host' }
const usingCpus = (of, count) =>
  withTaskSpec(of, { resources: { reservations: { nanoCpus: count * 1e9 } } })
const bystander = service('cache', {}, { specVersion: 2 })

const limited = withTaskSpec(web, { placement: { maxReplicas: 2 } })
const afterFirst = withSpec(shrunk, { labels: chained.spec.labels })

check('room that an update is about to free is awaited', [
  [
    'a long wait for the end of a start-first update',
    needing(web, 3),
    [
      ...changing(3, 3).with(2, refused(needing(web, 3), { createdAtMs: ago(999) })),
      running(needing(shrunk, 3), 1),
    ],
    'blocked room',
  ],
  [
    'a failing update that keeps its size',
    grown,
    [
      ...changing(2, 6),
      needing(bystander, 0),
      running(needing(oldOf(bystander), 0), 99),
      ran(needing(bystander, 0), [9, 8]),
    ],
    'blocked room',
  ],
  [
    'room that is already free',
    needing(web, 1),
    [
      shrunk,
      running(needing(oldOf(replicatedDb), 6), 99),
      ...loop(shrunk),
      refused(needing(web, 1)),
    ],
    'blocked room',
  ],
  [
    'a smaller replica whose turn comes later',
    needing(web, 4),
    [running(needing(old, 6), 99, { slot: 2 }), refused(needing(web, 4))],
    'blocked unfit',
  ],
  [
    'a replica that moves to another node',
    grown,
    [
      box('a'),
      box('b'),
      running(needing(old, 6), 99, { slot: 2 }),
      waiting(grown, { slot: 2, nodeId: 'b' }),
      refused(grown, { createdAtMs: ago(999) }),
    ],
    'blocked room',
  ],
  [
    'a replica that may use any task of its dependency',
    grown,
    [...changing(2, 6).with(0, afterFirst), held(afterFirst), first, ...loop(first)],
    'blocked room',
  ],
  [
    'no update',
    grown,
    [needing(replicatedDb, 6), running(needing(replicatedDb, 6), 99), refused(grown)],
    'blocked unfit',
  ],
  [
    'a removed service',
    grown,
    [running(needing(replicatedDb, 6), 99), refused(grown)],
    'blocked unfit',
  ],
  ['an update that frees enough', grown, changing(2, 6), 'blocked room'],
  ['an update of a global service', grown, changing(2, 6, db), 'blocked room'],
  ['an update that frees too little', grown, changing(3, 6), 'blocked unfit'],
  ['a paused update', grown, changing(2, 6).with(0, withUpdate(shrunk, 'paused')), 'blocked unfit'],
  ['a successor that is placed', grown, [...changing(2, 6), waiting(shrunk)], 'blocked room'],
  ['a successor that keeps failing', grown, [...changing(2, 6), ...loop(shrunk)], 'blocked unfit'],
  [
    'a failing update that frees nothing',
    grown,
    [...changing(2, 6), bystander, running(oldOf(bystander), 99), ...loop(bystander)],
    'blocked room',
  ],
  [
    'a failing start-first update that reserves nothing',
    grown,
    [
      ...changing(2, 6),
      ...[bystander, running(oldOf(bystander), 99), ...loop(bystander)],
      waiting(bystander, { desiredState: 'running' }),
    ],
    'blocked room',
  ],
  [
    'a failing update whose next task shares the room of the old one',
    grown,
    [
      ...changing(2, 6),
      needing(bystander, 0),
      running(needing(oldOf(bystander), 0), 99),
      ...loop(needing(bystander, 0)),
      waiting(needing(bystander, 0)),
    ],
    'blocked room',
  ],
  [
    'a wait of more than five minutes',
    grown,
    changing(2, 6).with(2, refused(grown, { createdAtMs: ago(999) })),
    'blocked room',
  ],
  [
    'as long a wait for processors',
    usingCpus(web, 3),
    [
      { ...usingCpus(replicatedDb, 1), specVersion: 2 },
      running(usingCpus(oldOf(replicatedDb), 3), 99),
      refused(usingCpus(web, 3), { createdAtMs: ago(999) }),
    ],
    'blocked room',
  ],
  [
    'as long a wait for a port',
    web,
    [
      shrunk,
      running(needing(oldOf(replicatedDb), 2), 99, { ports: [port] }),
      refused(web, { ports: [port], createdAtMs: ago(999) }),
    ],
    'blocked room',
  ],
  [
    'its own predecessor',
    grown,
    [running(needing(old, 6), 99), refused(grown, { desiredState: 'running' })],
    'blocked room',
  ],
  [
    'its own predecessor for too long',
    grown,
    [running(needing(old, 6), 999), refused(grown, { createdAtMs: ago(300) })],
    'blocked unfit',
  ],
  [
    'a replica whose turn comes later',
    grown,
    [running(needing(old, 6), 99, { slot: 2 }), refused(grown)],
    'blocked unfit',
  ],
  [
    'a replica that runs twice on a node with a limit',
    limited,
    [
      running(oldOf(limited), 99, { slot: 2 }),
      running(limited, 1, { slot: 2 }),
      refused(limited, { createdAtMs: ago(999) }),
    ],
    'blocked room',
  ],
  [
    'a replica that is being replaced',
    needing(web, 4),
    [
      running(needing(old, 6), 99, { slot: 2 }),
      waiting(needing(web, 4), { slot: 2 }),
      refused(needing(web, 4), { createdAtMs: ago(999) }),
    ],
    'blocked room',
  ],
])

t.test('a replica waits for the room of a node whose update is not stuck', async (t) => {
  const next = { ...needing(db, 2), specVersion: 2 }
  const olds = ['a', 'b'].map((nodeId) => running(needing(oldOf(db), 6), 99, { nodeId }))
  const nodeOf = (objects) =>
    stateOf(grown, [box('a'), box('b'), next, ...olds, refused(grown), ...objects]).obstacle.node
      ?.id
  t.equal(nodeOf([]), 'a')
  t.equal(nodeOf(loop(next)), 'b', 'a failure')
  t.equal(nodeOf([preparing(next, 1)]), 'a', 'a download')
  t.equal(nodeOf([preparing(next, 999)]), 'b', 'a slow download')
  const slow = [preparing(next, 999), { ...preparing(next, 999), nodeId: 'b' }]
  t.equal(nodeOf(slow), 'a', 'no better node')
})

t.test('a task fits despite a waiting service only if it does not need its room', async (t) => {
  const [node, objects] = [box('a'), changing(2, 6)]
  const view = viewOf([cluster(), node, grown, ...objects])
  const fitsBeside = (name: string) =>
    fitsDespite(view, objects[2], node, ({ spec }) => spec.name === name)
  t.same(['db', 'cache'].map(fitsBeside), [false, true])
})

t.test('each replica without a node has its own obstacle', async (t) => {
  const replicas = [
    refused(grown),
    ...[running(needing(old, 6), 99, { slot: 2 }), refused(grown, { slot: 2 })],
  ]
  const obstacles = (subject, objects) =>
    slotStatesOf(viewOf([cluster(), subject, ...objects]), subject, nowMs).map(
      ({ obstacle }) => obstacle.type,
    )
  t.same(obstacles(grown, [box('a'), ...replicas]), ['unfit', 'room'])
  const wanting = labelled(needing(everywhere, 9))
  const nodes = [box('a'), box('b', { spec: { labels: { site: 'x' } } })]
  t.same(obstacles(wanting, [...nodes, refused(wanting), refused(wanting, { nodeId: 'b' })]), [
    'unprepared',
    'unfit',
  ])
})

t.test('a pilot leaves out the nodes that it holds', async (t) => {
  const pilot = {
    constraints: ['node.id==b'],
    nodeIds: [],
    fleet: { spec: oldGlobal.spec.task, specVersion: 1 },
  }
  const [subject, task] = [{ ...everywhere, pilot }, running(oldGlobal, 99, passed)]
  t.equal(stateOf(subject, [task]), undefined)
  const view = viewOf([cluster(), box('a'), subject, task])
  t.equal(
    slotStateOf(view, subject, slotsOf([task])[0], nowMs).type,
    'proved',
    'by its own version',
  )
})

t.test('only a download that receives data counts as one', async (t) => {
  const isArriving = (download) => isDownloading(stateOf(web, [preparing(web, 1, { download })]))
  t.same([undefined, { isStalled: true }, {}].map(isArriving), [false, false, true])
})

t.test('a slot that was crashing when its node left does not prove its version', async (t) => {
  const proved = (count: number) => failures(count, { hasProved: true })
  const lost = (of, count: number, more = {}) => [
    down,
    ran(of, [9, 8], {}, passed),
    orphaned(of, 5, proved(count)),
    refused(of, { ...proved(count), ...more }),
  ]
  for (const [what, objects, expected] of [
    ['three crashes', lost(web, 3), false],
    ['one crash', lost(web, 1), true],
    ['a present node', loop(web, proved(3)), true],
    ['no trial', [waiting(web)], false],
  ])
    t.equal(isProof(stateOf(web, objects)), expected, what)
  const { type, failure } = stateOf(web, lost(old, 3))
  t.same([type, failure], ['absent', undefined], 'the crashes of another version')
})

t.test('a dependency and the service that has its room do not block each other', async (t) => {
  for (const base of [fleet, everywhere]) {
    const database = needing(withSpec(db, { labels: base.spec.labels }), 6)
    const client = needing(
      withSpec(base, { labels: { ...base.spec.labels, 'skep.depends-on': 'db:healthy' } }),
      2,
    )
    const objects = [
      database,
      client,
      running(needing(oldOf(client), 6), 99),
      held(client),
      refused(database),
    ]
    t.same(
      [database, client].map((each) => describe(stateOf(each, objects))),
      ['blocked room', 'blocked dependency'],
    )
  }
})

t.test('on a box, other waits of the service that has the room still count', async (t) => {
  const onBox = (of, needs?: string) =>
    withSpec(of, { labels: { ...fleet.spec.labels, ...(needs && { 'skep.depends-on': needs }) } })
  const database = needing(onBox(db), 6)
  const aged = (task, seconds: number) => ({
    ...task,
    status: { ...task.status, atMs: ago(seconds) },
  })
  const stateWith = (needs: string, others) => {
    const client = needing(onBox(fleet, needs), 2)
    const waiting = [held(client), refused(database)].map((task) => aged(task, 999))
    const tasks = [running(needing(oldOf(client), 6), 99), ...waiting]
    return describe(stateOf(database, [client, ...tasks, ...others]))
  }
  const [broken, between] = [onBox(first), onBox(first, 'db:healthy')]
  t.equal(
    stateWith('db:healthy,first:healthy', [broken, ...loop(broken)]),
    'blocked unfit excused',
    'a second dependency that crashes',
  )
  t.same(
    [599, 600].map((age) =>
      stateWith('first:healthy', [
        between,
        aged(held(between), age),
        running(needing(oldOf(database), 1), 99),
      ]),
    ),
    ['blocked room', 'blocked room excused'],
    'a circle that has lasted for ten minutes',
  )
  t.same(
    [29, 30].map((age) => stateWith('first:healthy', [between, aged(held(between), age)])),
    ['blocked room', 'blocked room excused'],
    'a circle whose dependency has no old version',
  )
})

t.test('only a box that has failed without blame for ten minutes is excused', async (t) => {
  const stateAfter = (of, seconds: number, others = [db, waiting(db)]) => {
    const restarts = failures(3, { failingSinceMs: ago(seconds) })
    const tasks = [ran(of, [9, 8]), waiting(of, restarts)]
    return describe(stateOf(of, [...others, ...tasks]))
  }
  t.equal(stateAfter(needsDb(fleet), 599), 'failed looping unblamed')
  t.equal(stateAfter(needsDb(fleet), 600), 'failed looping unblamed excused')
  t.equal(stateAfter(needsDb(everywhere), 600), 'failed looping unblamed')
  t.equal(stateAfter(fleet, 600, []), 'failed looping')
})

t.test('on a box, two services that need the room of each other are both unfit', async (t) => {
  const database = withSpec(db, { labels: fleet.spec.labels })
  const onPort = (of, publishedPort: number) =>
    withSpec(of, { endpoint: { ports: [{ ...port, publishedPort }] } })
  const services = [onPort(fleet, 80), onPort(database, 81)]
  const before = [onPort(oldOf(fleet), 81), onPort(oldOf(database), 80)]
  const objects = [
    ...services,
    ...before.map((each) => running(each, 99, each.spec.endpoint)),
    ...services.map((each) => ({
      ...refused(each, each.spec.endpoint),
      createdAtMs: nowMs - 30_000,
    })),
  ]
  for (const each of services) t.equal(describe(stateOf(each, objects)), 'blocked unfit excused')
})

t.test('without a fallback, the last task of another version is the predecessor', async (t) => {
  const restored = { ...oldFleet, specVersion: 3 }
  const tasks = [ran(fleet, [40, 30]), ran(restored, [20, 9], {}, failures(3))]
  t.equal(stateOf(fleet, tasks).wasFailing, true)
})
