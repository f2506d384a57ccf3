// Tests which version counts as the last good one, for a service and on one node.

import t from 'tap'
import { slotsOf } from '../../../../core/control/slots.ts'
import {
  isGoodVersion,
  lastGoodTask,
  lostPartOf,
  versionSinceMs,
} from '../../../../core/control/version/last-good.ts'
import { cluster, nowMs, service, viewOf } from '../../status/objects.ts'
import {
  ago,
  box,
  checked,
  checking,
  failures,
  fleet,
  oldOf,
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

const old = oldOf(web)
const stopped = { state: 'shutdown' }
const second = { slot: 2 }
const [updating, paused] = ['updating', 'paused'].map((state) => withUpdate(web, state))
/** Returns a task that has proved its version, and has been crashing since this time. */
const looping = (versionAgo: number, failingAgo: number, more = {}, of = web) =>
  waiting(of, {
    ...failures(3, {
      hasProved: true,
      versionSinceMs: ago(versionAgo),
      failingSinceMs: ago(failingAgo),
    }),
    ...more,
  })
const settled = (since: number) =>
  running(web, 9, { ...second, ...passed, ...failures(1, { versionSinceMs: ago(since) }) })

t.test('a version is good once it is proved, until it keeps failing while it is new', async (t) => {
  const [good, failed] = [ran(oldOf(fleet), [99, 9], stopped), ran(fleet, [9, 8], {}, passed)]
  const fallbacks = { a: { goodTaskId: good.id, failedTaskId: failed.id, sinceIndex: 3 } }
  for (const [what, subject, tasks, isGood] of [
    ['an open trial', web, [running(web, 1)], false],
    ['a passed trial', web, [running(web, 9, passed)], true],
    ['a replica that is added', web, [running(web, 9, passed), waiting(web, second)], true],
    ['an unfinished update', updating, [running(web, 9, passed), running(old, 99, second)], false],
    [
      'an update that only a circumstance delays',
      updating,
      [running(web, 9, passed), waiting(web, second, { state: 'preparing' })],
      true,
    ],
    [
      'an update that has failed',
      paused,
      [running(web, 9, passed), running(old, 99, second), ran(web, [9, 8], {}, second)],
      false,
    ],
    ['early crashes', web, [looping(9_000, 5_401)], false],
    ['crashes after an hour', web, [looping(9_000, 5_400)], true],
    ['crashes beside a replica that is also new', web, [looping(99, 9), settled(99)], false],
    ['crashes beside an established replica', web, [looping(99, 9), settled(9_000)], true],
    [
      'crashes beside an old replica that is restarting',
      web,
      [looping(99, 9), waiting(web, { ...second, ...failures(1, { versionSinceMs: 0 }) })],
      false,
    ],
    [
      'a check that fails after the trial',
      withUpdate(checked, 'completed'),
      [running(checked, 9, passed, unhealthy)],
      true,
    ],
    [
      'tolerated crashes',
      withSpec(web, { update: { maxFailureRatio: 0.5 } }),
      [looping(99, 9), settled(99)],
      true,
    ],
    ['a fallback', { ...fleet, fallbacks }, [good, failed], false],
  ])
    t.equal(
      isGoodVersion(viewOf([cluster(), box('a'), subject, ...tasks]), subject, nowMs),
      isGood,
      what,
    )
})

t.test('a version is as old as its update in the slot, or else in the service', async (t) => {
  const since = (seconds: number, more = {}) => ({ createdAtMs: ago(seconds), ...more })
  const before = () => ran(old, [999, 90], stopped, since(999))
  for (const [what, subject, tasks, atMs] of [
    ['an update', web, [before(), running(web, 9, since(9))], ago(9)],
    [
      'a move since then',
      web,
      [before(), ran(web, [90, 9], stopped, since(90)), running(web, 9, since(9))],
      ago(90),
    ],
    [
      'a version that never started',
      web,
      [taskOf(old, { state: 'rejected' }), running(web, 9, since(9))],
      web.createdAtMs,
    ],
    ['a new slot', web, [running(web, 9, since(9))], web.createdAtMs],
    ['an update without a history', updating, [running(web, 9, since(9))], ago(600)],
    ['a restart', web, [running(web, 9, failures(1, { versionSinceMs: ago(50) }))], ago(50)],
    ['a restart by a released leader', web, [running(web, 9, failures(1))], 0],
  ])
    t.equal(versionSinceMs(subject, slotsOf(tasks)[0], tasks.at(-1)), atMs, what)
})

t.test('a node falls back only to a version that has worked there', async (t) => {
  const oldChecked = oldOf(checked)
  for (const [what, task, isGood] of [
    ['the offered version', running(web, 99, passed), false],
    ['a passed trial', ran(old, [20, 9], stopped, passed), true],
    ['no trial', ran(old, [10, 9], stopped), false],
    ['a brief run and a crash', ran(old, [20, 9], {}, passed), false],
    ['a long run and a crash', ran(old, [99, 9], {}, passed), true],
    ['a brief run after a crash', ran(old, [20, 9], stopped, { ...passed, ...failures(1) }), false],
    ['a task that still runs after a crash', running(old, 20, { ...passed, ...failures(1) }), true],
    ['an hour with a wrong check', ran(oldChecked, [3_609, 9], { ...stopped, ...checking }), true],
    ['an hour that ends with a power failure', ran(old, [3_609, 9], { cause: 'machine' }), false],
  ])
    t.equal(lastGoodTask(web, slotsOf([task])[0], nowMs) === task, isGood, what)
})

t.test('an old version needs its secrets, configs, networks and ports', async (t) => {
  const container = {
    image: 'web:1',
    secrets: [{ secretId: 's', secretName: 'key' }],
    configs: [{ configId: 'c', configName: 'motd' }],
  }
  const task = running(withTaskSpec(old, { container, networks: [{ target: 'n' }] }), 9)
  const parts = ['secret', 'config', 'network'].map((kind) => ({
    kind,
    id: kind[0],
    spec: { name: kind, labels: {} },
  }))
  const lacking = (at: number) =>
    lostPartOf(viewOf(parts.filter((_, each) => each !== at)), web, task)
  t.match([0, 1, 2].map(lacking), [/^the secret key /, /^the config motd /, /^a network /])
  t.equal(lacking(3), undefined)
  t.match(lostPartOf(viewOf(parts), { ...web, revokedIndex: 2 }, running(old, 9)), /a grant/)
  const ports = [{ protocol: 'tcp', targetPort: 80, publishedPort: 80, publishMode: 'ingress' }]
  const other = service('other', {}, { endpoint: { ports, virtualIps: [] } })
  t.match(
    lostPartOf(viewOf([other]), withSpec(web, { endpoint: { ports } }), running(old, 9)),
    /another service/,
  )
})
