// Tests which slots fail, and when their version is to blame.

import t from 'tap'
import { slotsOf } from '../../../../core/control/slots.ts'
import {
  failureOf,
  hasCrashed,
  hasUnprovedTry,
  isBlamed,
  isEarlierFailure,
  reasonOfFailure,
} from '../../../../core/control/version/failure.ts'
import { nowMs, service, viewOf } from '../../status/objects.ts'
import {
  ago,
  box,
  checked,
  everywhere,
  failures,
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
} from './slots.ts'

const complete = { state: 'complete' }

t.test('a slot fails only while its program does', async (t) => {
  // The last column has the failure's type, and the position of the task that shows it.
  for (const [what, tasks, expected] of [
    ['no task', [], undefined],
    ['one crash', [ran(web, [9, 8]), waiting(web, failures(1))], undefined],
    ['a crash whose restart is due', [ran(web, [9, 8])], undefined],
    ['a crash without a restart', [ran(once, [9, 8])], 'stopped 0'],
    ['a missing image without a restart', [taskOf(once, { state: 'rejected' })], 'stopped 0'],
    ['a lost node without a restart', [taskOf(once, { state: 'orphaned' })], 'stopped 0'],
    ['a success without a restart', [ran(once, [9, 8], complete)], undefined],
    [
      'a completed job and a failed duplicate',
      [ran(job, [9, 8], complete), ran(job, [9, 8], {}, failures(3))],
      undefined,
    ],
    ['three crashes', [ran(web, [9, 8]), waiting(web, failures(3))], 'looping 0'],
    ['three crashes without a history', [waiting(web, failures(3))], 'looping 0'],
    ['a fourth crash', [ran(web, [99, 98]), ran(web, [9, 8], {}, failures(3))], 'looping 1'],
    ['a fourth crash after a long run', [ran(web, [99, 8], {}, failures(3))], 'looping 0'],
    [
      'a brief run after three crashes',
      [ran(web, [99, 98]), running(web, 29, failures(3))],
      'looping 0',
    ],
    [
      'a long run after three crashes',
      [ran(web, [99, 98]), running(web, 30, failures(3))],
      undefined,
    ],
    [
      'old crashes and a reboot',
      [ran(web, [99, 8], { cause: 'machine' }), waiting(web, failures(3))],
      undefined,
    ],
    [
      'three crashes and a move after a brief run',
      [ran(web, [99, 98]), ran(web, [9, 8], { state: 'shutdown' }), waiting(web, failures(3))],
      'looping 0',
    ],
    [
      'old crashes, a long run and a move',
      [ran(web, [999, 998]), ran(web, [99, 8], { state: 'shutdown' }), waiting(web, failures(3))],
      undefined,
    ],
    [
      'old crashes and a move that has just begun',
      [ran(web, [999, 998]), running(web, 99), waiting(web, failures(3))],
      undefined,
    ],
    ['old crashes and a move', [running(web, 99), waiting(web, failures(3))], undefined],
    ['a failing check', [running(checked, 9, {}, unhealthy)], 'unhealthy 0'],
  ]) {
    const failure = failureOf(slotsOf(tasks)[0] ?? { tasks, active: [] }, nowMs)
    t.equal(failure && `${failure.type} ${tasks.indexOf(failure.task)}`, expected, what)
  }
})

t.test('a server crashes by exiting at all', async (t) => {
  for (const [what, task, isCrash] of [
    ['an error', ran(web, [9, 8]), true],
    ['a missing image', taskOf(web, { state: 'rejected' }), true],
    ['a reboot', ran(web, [9, 8], { cause: 'machine' }), false],
    ['a stop', ran(web, [9, 8], { state: 'shutdown' }), false],
    ['a server that exits', ran(web, [9, 8], complete), true],
    ['a job', ran(job, [9, 8], complete), false],
    ['a program that runs once', ran(once, [9, 8], complete), false],
    ['a periodic program', ran(nightly, [9, 8], complete), false],
  ])
    t.equal(hasCrashed(task), isCrash, what)
})

const db = service('db')
const needs = (of, text = 'db:healthy') => withSpec(of, { labels: { 'skep.depends-on': text } })
const client = needs(web)

t.test('the machine excuses a failure, and nothing excuses a missing image', async (t) => {
  const view = viewOf([db, waiting(db)])
  t.ok(isBlamed(view, ran(web, [9, 8]), nowMs))
  t.notOk(isBlamed(view, ran(web, [9, 8], { state: 'orphaned' }), nowMs))
  t.notOk(isBlamed(view, ran(web, [9, 8], { cause: 'machine' }), nowMs))
  t.ok(isBlamed(view, taskOf(client, { state: 'rejected' }), nowMs))
  t.ok(
    isBlamed(view, ran(needs(web, 'db:healthy:optional'), [9, 8]), nowMs),
    'an optional dependency',
  )
})

t.test('a dependency excuses a crash if it was away during that run', async (t) => {
  const steady = () => running(db, 999, { slot: 2 })
  const dbJob = { ...db, job: { iteration: 1 } }
  const reported = withSpec(db, { labels: checked.spec.labels })
  const healthy = { hasBeenHealthy: true }
  const lateHealth = (hasBeenHealthy) => ({ atMs: ago(70), hasBeenHealthy })
  // The client runs from 100 to 60 seconds ago.
  for (const [what, objects, isExcused] of [
    ['no such service', [], false],
    ['no task', [db], false],
    ['a job', [dbJob, waiting(dbJob)], false],
    ['a stopped service', [db, ran(db, [999, 80], { state: 'shutdown' })], false],
    ['a finished program', [db, ran(db, [999, 80], complete, { desiredState: 'running' })], false],
    ['a steady task', [db, steady()], false],
    ['a task that never ran', [db, waiting(db)], true],
    ['a late start', [db, running(db, 80)], true],
    ['a late first health', [reported, running(reported, 999, {}, lateHealth(true))], true],
    ['a check that has never passed', [reported, running(reported, 999, {}, unhealthy)], false],
    ['a brief run between crashes', [db, running(db, 110, failures(2))], true],
    ['a run after one crash', [db, running(db, 110, failures(1))], false],
    ['a crash of one replica', [db, steady(), ran(db, [999, 80])], true],
    [
      'a replica that is being stopped',
      [db, steady(), running(db, 999, { desiredState: 'shutdown', updatedAtMs: ago(80) })],
      true,
    ],
    ['a replica that was merely changed', [db, running(db, 999, { updatedAtMs: ago(80) })], false],
    [
      'a replica that never started',
      [db, steady(), taskOf(db, { state: 'rejected', atMs: ago(80) })],
      false,
    ],
    ['an earlier crash', [db, steady(), ran(db, [999, 200])], false],
    ['an earlier crash without a restart', [db, ran(db, [999, 200]), waiting(db)], true],
    ['a later crash', [db, ran(db, [999, 20]), waiting(db)], false],
    [
      'a later crash of a checked task',
      [db, ran(db, [999, 20], healthy, passed), waiting(db)],
      false,
    ],
    [
      'a later stop in its trial',
      [db, ran(db, [999, 20], { ...healthy, state: 'shutdown' }), waiting(db)],
      false,
    ],
    ...[false, true].map((hasProved) => [
      `a later stop of a restarted task whose version has ${hasProved ? 'a' : 'no'} proof`,
      [
        db,
        ran(
          db,
          [999, 20],
          { ...healthy, state: 'shutdown' },
          { restarts: { count: 1, failures: 0, hasProved } },
        ),
        waiting(db),
      ],
      !hasProved,
    ]),
    [
      'a restarted task in its trial',
      [db, running(db, 999, { restarts: { count: 1, failures: 0 } }, healthy)],
      false,
    ],
    ['a later crash in its trial', [db, ran(db, [999, 20], healthy), waiting(db)], true],
    [
      'a check that has passed before',
      [
        reported,
        ran(reported, [2999, 999], healthy, passed),
        running(reported, 999, {}, unhealthy),
      ],
      true,
    ],
    [
      'a node that was lost later',
      [db, ran(db, [999, 20], { state: 'orphaned' }), waiting(db)],
      true,
    ],
    [
      'a power cut that was reported later',
      [db, ran(db, [999, 20], { cause: 'machine' }), waiting(db)],
      true,
    ],
  ])
    t.equal(isBlamed(viewOf(objects), ran(client, [100, 60]), nowMs), !isExcused, what)
  const view = viewOf([db, steady(), ran(db, [999, 20])])
  t.notOk(isBlamed(view, running(client, 100), nowMs), 'an unhealthy client is judged until now')
  const longAgo = viewOf([db, steady(), ran(db, [999, 600])])
  t.ok(isBlamed(longAgo, running(client, 900), nowMs), 'the excuse of an unhealthy client expires')
  t.notOk(isBlamed(longAgo, ran(client, [900, 60]), nowMs), 'the excuse of a crash does not')
})

t.test(
  'a crash is blamed only when the node of its dependency would have been missed',
  async (t) => {
    const crashed = (secondsAgo) => ran(client, [100, 60], {}, { updatedAtMs: ago(secondsAgo) })
    const elsewhere = running(db, 999, { nodeId: 'b', slot: 2 })
    const stoppedHere = ran(db, [999, 200])
    for (const [what, objects, task, expected] of [
      ['a fresh report', [db, elsewhere], crashed(14), false],
      ['an older report', [db, elsewhere], crashed(15), true],
      ['a dependency on the same node', [db, running(db, 999)], crashed(0), true],
      ['a former task on the same node', [db, stoppedHere, elsewhere], crashed(0), false],
      ['a failing check', [db, elsewhere], running(client, 100, { updatedAtMs: nowMs }), true],
    ])
      t.equal(isBlamed(viewOf(objects), task, nowMs), expected, what)
  },
)

t.test('a global service depends on the task on its own node', async (t) => {
  const local = withSpec(db, { mode: { type: 'global' } })
  const other = running(web, 999)
  const onB = (of) => running(of, 999, { nodeId: 'b', ...(of === db && { slot: 2 }) })
  const crash = (of) => ran(needs(of), [100, 60])
  t.notOk(isBlamed(viewOf([local, waiting(local), onB(local), other]), crash(everywhere), nowMs))
  t.ok(isBlamed(viewOf([local, waiting(local), onB(local)]), crash(web), nowMs), 'a replica')
  t.ok(
    isBlamed(viewOf([db, waiting(db), onB(db)]), crash(everywhere), nowMs),
    'a replicated dependency',
  )
  const elsewhere = waiting(local, { nodeId: 'b' })
  t.notOk(isBlamed(viewOf([local, elsewhere, other]), crash(everywhere), nowMs), 'no local task')
})

t.test('the reason of a failure is a clause', async (t) => {
  t.equal(
    reasonOfFailure(ran(web, [9, 8], { error: 'task: non-zero exit (1)' })),
    'non-zero exit (1)',
  )
  t.equal(reasonOfFailure(running(web, 9, {}, unhealthy)), 'its health check fails')
  t.equal(reasonOfFailure(ran(web, [9, 8], { state: 'shutdown' })), 'its health check fails')
})

t.test('a version has been tried where it has started without a proof', async (t) => {
  for (const [what, of, task, isTried] of [
    ['a crash', web, ran(web, [9, 8]), true],
    ['a trial under way', web, running(web, 1), true],
    ['a passed trial', web, running(web, 99, passed), false],
    ['a task that has not started', web, waiting(web), false],
    ['another version', web, ran(oldOf(web), [9, 8]), false],
    ['a completed job', job, ran(job, [9, 8], complete, { desiredState: 'complete' }), false],
    ['a periodic program that has succeeded', nightly, ran(nightly, [9, 8], complete), false],
    ['a server that has exited with the status 0', web, ran(web, [9, 8], complete), true],
  ])
    t.equal(hasUnprovedTry(of, [task]), isTried, what)
})

t.test(
  'a failure before the latest deployment is earlier only if a new attempt follows soon',
  async (t) => {
    const history = {
      kind: 'stack',
      id: 'shop/history',
      history: { rollout: { sinceIndex: 5, sinceMs: ago(1), startedAtMs: ago(5) } },
    }
    const inStack = (of) => withSpec(of, { labels: { 'com.docker.stack.namespace': 'shop' } })
    const crash = (of, version = 4, from = 9) => ran(inStack(of), [from, 2], {}, { version })
    const [good, failed] = [ran(oldOf(web), [20, 9]), ran(web, [9, 8])]
    const fallen = { ...web, fallbacks: { a: { goodTaskId: good.id, failedTaskId: failed.id } } }
    for (const [what, type, task, isEarlier, stored = web] of [
      ['a series of crashes', 'looping', crash(web), true],
      ['a try beside the old version', 'rejected', crash(once), true],
      ['a later attempt', 'looping', crash(web, 5, 5), false],
      ['a later crash of an earlier attempt', 'looping', crash(web, 5), true],
      ['an earlier report from a clock that is ahead', 'looping', crash(web, 4, 3), true],
      [
        'a later attempt that has never run',
        'looping',
        ran(inStack(web), [9, 2], { runningSinceMs: undefined }, { version: 5 }),
        false,
      ],
      ['a service without a stack', 'looping', ran(web, [9, 8], {}, { version: 4 }), false],
      [
        'an old successor',
        'looping',
        waiting(inStack(web), { version: 6, createdAtMs: ago(6) }),
        true,
      ],
      [
        'a new successor',
        'looping',
        waiting(inStack(web), { version: 4, createdAtMs: ago(4) }),
        false,
      ],
      ['data outside the volumes', 'data', crash(web), false],
      ['no further attempt', 'looping', crash(once), false],
      ['a long restart delay', 'looping', crash(nightly), false],
      ['a try with a long restart delay', 'rejected', crash(nightly), false],
      ['a fallback', 'rejected', crash(web), false, fallen],
    ])
      t.equal(
        isEarlierFailure(viewOf([history, stored, box('a'), good, failed]), { type, task }),
        isEarlier,
        what,
      )
  },
)
