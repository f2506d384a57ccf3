// Tests the wording of normal transitions, and the time at which they become problems.

import t from 'tap'
import { delayOf } from '../../../core/alert/rules.ts'
import { reservedVolume } from '../../../core/machine/volume/task-volumes.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Service } from '../../../core/object/service.ts'
import type { Task, TaskStatus } from '../../../core/object/task.ts'
import { formatTaskWait } from '../../../core/object/task-wait.ts'
import type { StatusContext } from '../../../core/status/condition.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { linesOf, manager, minutesAgo, nowMs, service, task, viewOf, worker } from './objects.ts'

const n1 = manager('n1')
const web = service('web', {}, { updatedAtMs: minutesAgo(1) })
const on = (of: Service, status: Partial<TaskStatus>, more: Partial<Task> = {}): Task =>
  task(of, status, { nodeId: n1.id, ...more })
const job = (labels: Service['spec']['labels']): Service => ({
  ...web,
  spec: {
    ...web.spec,
    labels,
    mode: { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 },
  },
  job: { iteration: 0, lastExecutionMs: minutesAgo(1) },
})
const nightly = job({ 'skep.schedule': '0 3 * * *' })
const ofJob = { jobIteration: 0, desiredState: 'complete' } as const
const restarts = { count: 1, failures: 1 }
const db = service('db')
const download = {
  source: 'docker.io',
  sourceType: 'registry',
  doneBytes: 12e6,
  totalBytes: 200e6,
  bytesPerSecond: 1.5e6,
} as const

const table: readonly {
  readonly given: readonly ClusterObject[]
  readonly context?: Partial<StatusContext>
  readonly want: readonly string[]
}[] = [
  {
    given: [web, on(web, { state: 'preparing' })],
    want: [
      'web: 0 of 1 task is running; web.1 is being prepared, which may include pulling its image.',
    ],
  },
  {
    given: [web, on(web, { state: 'preparing', download })],
    want: [
      'web: 0 of 1 task is running; web.1 on n1 is waiting for its image (downloading 12 MB of 200 MB from docker.io at 1.5 MB/s).',
    ],
  },
  {
    given: [
      web,
      on(web, {
        state: 'preparing',
        download: { ...download, doneBytes: 200e6, source: n1.id, sourceType: 'node' },
      }),
    ],
    want: [
      'web: 0 of 1 task is running; web.1 on n1 is waiting for its image (unpacking 200 MB from node n1).',
    ],
  },
  {
    given: [web, on(web, { state: 'ready' }, { restarts, desiredState: 'ready' })],
    want: ['web: 0 of 1 task is running; web.1 is restarting after a failure.'],
  },
  {
    given: [web, on(web, { state: 'accepted', error: 'waiting for unlock: key' }, { restarts })],
    want: ['web: 0 of 1 task is running; web.1 is waiting for unlock: key.'],
  },
  {
    given: [{ ...web, updateStatus: { state: 'updating', message: '' } }, on(web, {})],
    want: [
      'web: an update is in progress, and 1 of 1 task is running; the new tasks are being monitored.',
    ],
  },
  {
    given: [web, on(web, {}), on(web, {}, { slot: 2, desiredState: 'remove' })],
    want: ['web: 1 of 1 task is running; 1 task must still stop.'],
  },
  {
    given: [job({}), on(job({}), { state: 'starting' }, ofJob)],
    want: ['web: the job has not finished; web is starting.'],
  },
  { given: [nightly, on(nightly, { state: 'starting' }, ofJob)], want: [] },
  {
    given: [nightly, on(nightly, { state: 'starting' }, { ...ofJob, restarts })],
    want: ['web: the job has not finished; web is starting.'],
  },
  {
    given: [
      ...[db, on(db, { state: 'starting' }), web],
      on(
        web,
        { state: 'ready', error: 'waits for db to start' },
        { desiredState: 'ready', hold: { next: 'running', isAgain: false }, createdAtMs: nowMs },
      ),
    ],
    want: ['db: 0 of 1 task is running; db.1 is starting.', 'web.1 is waiting for db to start.'],
  },
  {
    given: [worker('n2', { spec: { role: 'manager' }, updatedAtMs: nowMs })],
    want: ['n2 is being promoted and does not vote as a manager yet.'],
  },
  {
    given: [],
    context: { leaderReport: { type: 'failed' } },
    want: [
      'The leader is waiting for a report from n1, so the state of the tasks there is not confirmed.',
    ],
  },
]

for (const { given, context, want } of table) {
  t.test(
    `this is a transition and not a problem: ${want.at(-1) ?? 'a scheduled run'}`,
    async (t) => {
      const { conditions, transitions } = conditionsOf(viewOf([n1, ...given]), {
        nowMs,
        ...context,
      })
      t.same(conditions, [])
      t.same(
        transitions.map(({ message }) => message),
        want,
      )
      t.notOk(transitions.some(({ isUrgent }) => isUrgent))
    },
  )
}

t.test('a transition that makes no progress becomes a problem that sends an alert', async (t) => {
  const view = viewOf([n1, web, on(web, { state: 'starting' })])
  const later = { nowMs: nowMs + 11 * 60_000 }
  t.same(linesOf(view, later), [
    '! web: 0 of 1 task is running; web.1 is starting. Nothing has changed since 03:11.',
    '  $ agent service ps --no-trunc web',
  ])
  const { conditions, transitions } = conditionsOf(view, later)
  t.same(transitions, [])
  t.ok(conditions.every((condition) => delayOf(view, condition) !== undefined))
})

t.test('a promotion that does not finish names NAT as a possible cause', async (t) => {
  const view = viewOf([n1, worker('n2', { spec: { role: 'manager' }, updatedAtMs: nowMs })])
  t.match(conditionsOf(view, { nowMs: nowMs + 11 * 60_000 }).conditions, [{ help: /If NAT/ }])
})

t.test('a demotion that waits for an unreachable manager names it', async (t) => {
  const n2 = worker('n2', { memberId: 'n2', updatedAtMs: nowMs })
  const n3 = manager('n3')
  const context = { nowMs: nowMs + 60_000, silentManagers: new Map([[n3.id, nowMs]]) }
  const { conditions } = conditionsOf(viewOf([n1, n2, n3]), context)
  t.match(
    conditions.find(({ kind }) => kind === 'role'),
    { help: 'while n3 cannot vote', command: `agent node demote ${n3.id}` },
  )
})

t.test('the start period of a health check does not count as a stall', async (t) => {
  const health = { startPeriodNs: 3_600e9 }
  const slow = service('slow', { container: { image: 'slow', health } })
  const view = viewOf([n1, slow, on(slow, { state: 'starting' })])
  t.same(linesOf(view, { nowMs: nowMs + 30 * 60_000 }), [])
})

t.test('a volume that is missing from its node is a problem at once', async (t) => {
  const error = 'waits for volume data: the volume is missing from its node'
  const view = viewOf([n1, db, on(db, { state: 'accepted', error, atMs: nowMs }, { restarts })])
  t.same(linesOf(view, { nowMs }), [
    '! db.1 is waiting for volume data: the volume is missing from its node.',
  ])
  const [condition] = conditionsOf(view, { nowMs }).conditions
  t.match(condition?.help, `EXISTING DATA: "agent volume rm -f --node ${n1.id} data".`)
})

t.test('a reserved volume is a problem only if the wait lasts, and is not abandoned', async (t) => {
  const user = { ...on(db, {}), volumes: [{ name: 'data', isNew: false }] }
  const wait = reservedVolume(user, [{ name: 'data', reason: 'it is a copy' }])
  const error = wait && formatTaskWait(wait)
  const view = viewOf([n1, db, on(db, { state: 'accepted', error, atMs: nowMs })])
  t.same(linesOf(view, { nowMs }), [])
  const later = conditionsOf(view, { nowMs: nowMs + 30 * 60_000 }).conditions
  t.match(later[0]?.message, /volume data, because it is a copy/)
  t.notMatch(JSON.stringify(later), /volume rm/)
})

t.test('an unknown node is a problem, and its tasks are listed under it', async (t) => {
  const n2 = worker('n2', { status: { state: 'unknown' } })
  const view = viewOf([n1, n2, db, task(db, { atMs: minutesAgo(60) }, { nodeId: n2.id })])
  t.same(linesOf(view, { nowMs }), [
    '- n2 is not responding, so the state of its tasks is unknown.',
    '  db: 0 of 1 task is running; db.1 is assigned to n2, which is not available.',
  ])
})

t.test('only an automatic rollback leaves a note, and no rollback leaves a problem', async (t) => {
  const back = { ...web, updateStatus: { state: 'rollback_completed', message: '' } } as const
  const automatic = viewOf([n1, back, on(web, {})])
  t.same(conditionsOf(automatic, { nowMs }), { conditions: [], moreCount: 0, transitions: [] })
  t.match(notesOf(automatic, { nowMs }), [/^The last update of web failed and was rolled back\./])
  t.same(notesOf(viewOf([n1, { ...back, previousSpec: web.spec }]), { nowMs }), [])
})

t.test("a worker reports its manager's verdict, or that it has none", async (t) => {
  const view = viewOf([worker('n2')])
  const asWorker = (managerVerdict: NonNullable<StatusContext['managerVerdict']>) =>
    ({ nowMs, alone: { type: 'worker' }, managerVerdict }) as const
  const verdict = { kinds: ['leader', 'new'], problemCount: 3, isUrgent: true, transitionCount: 0 }
  t.same(linesOf(view, asWorker({ type: 'verdict', verdict, sinceMs: nowMs })), [
    '! The cluster has 3 problems: the cluster has no leader; a problem of the kind "new".',
  ])
  t.same(linesOf(view, asWorker({ type: 'failed', reason: 'timed out', sinceMs: nowMs })), [
    '- The rest of the cluster could not be checked: timed out.',
  ])
  const old = asWorker({ type: 'unsupported', sinceMs: nowMs })
  t.same(linesOf(view, old), [])
  t.match(notesOf(view, old), [/^The other nodes and their tasks were not checked/])
})

t.test('a slow download is a transition, and a stalled download is a problem', async (t) => {
  const mode = { type: 'replicated', replicas: 2 } as const
  const old = { ...web, spec: { ...web.spec, mode }, updatedAtMs: minutesAgo(60) }
  const preparing = (slot: number, more: object): Task =>
    on(
      old,
      { state: 'preparing', atMs: minutesAgo(60), download: { ...download, ...more } },
      { slot, updatedAtMs: minutesAgo(60) },
    )
  const problemsWith = (more: object) =>
    conditionsOf(viewOf([n1, old, preparing(1, {}), preparing(2, more)]), { nowMs }).conditions
  t.strictSame(problemsWith({}), [])
  t.match(problemsWith({ bytesPerSecond: 0, isStalled: true }), [
    {
      message:
        'web: 0 of 2 tasks are running; web.2 on n1 is waiting for its image (stalled for over 2 min after 12 MB of 200 MB from docker.io).',
      help: /Check the network/,
    },
  ])
})
