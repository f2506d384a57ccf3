// Tests when a wait for services ends and what it explains. A fake manager derives the tasks from
// the simulated time, so that minutes of backoff take no real time.

import t, { type Test } from 'tap'
import { encodeFrame } from '../../../../agent/base/log-frames.ts'
import { ApiClient } from '../../../../agent/cli/api.ts'
import { waitTimeoutFlag } from '../../../../agent/cli/flags/common-flags.ts'
import { flagValues } from '../../../../agent/cli/flags/flags.ts'
import { waitOnServices } from '../../../../agent/cli/services/progress.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { memoryIo } from '../support/memory-io.ts'

const startMs = Date.parse('2026-11-22T17:00:00Z')
const exit1 = 'task: non-zero exit (1)'

/** Returns the tasks of a service at a time, in seconds since the wait began. */
type Tasks = (now: number) => readonly object[]

function task(State: string, at = 0, Err?: string) {
  const time = new Date(startMs + at * 1000).toISOString()
  const isEnded = ['failed', 'rejected', 'complete', 'shutdown'].includes(State)
  return {
    ID: `task${at}`,
    Slot: 1,
    NodeID: 'n',
    CreatedAt: time,
    DesiredState: isEnded ? 'shutdown' : 'running',
    Status: { State, Err, Timestamp: time },
  }
}

const runsAt =
  (at: number): Tasks =>
  (now) => [task(now < at ? 'starting' : 'running')]
const failsAt =
  (times: readonly number[], { state = 'failed', error = exit1, upAt = Infinity } = {}): Tasks =>
  (now) => [
    ...times.filter((at) => at <= now).map((at) => task(state, at, error)),
    task(now < upAt ? 'ready' : 'running', 999),
  ]
const backoff = [1, 2, 12, 32, 72]

interface Scenario {
  readonly services: Readonly<Record<string, Tasks>>
  readonly fields?: object
  readonly isChanged?: boolean
  readonly timeout?: string
  readonly stopAt?: number
  readonly routes?: Routes
}

async function wait(t: Test, { services, fields, isChanged = true, ...more }: Scenario) {
  const written = { out: '', err: '' }
  const memory = memoryIo(written, { nowMs: startMs })
  const io = { ...memory, sleep: (_: number, signal: AbortSignal) => memory.sleep(1000, signal) }
  const now = (): number => (io.now() - startMs) / 1000
  const names = Object.keys(services)
  const Mode = { Replicated: { Replicas: 1 } }
  const log = Buffer.from('\x1b[31mFATAL\x1b[0m: no\rdatabase\x1b[2J\n')
  const server = await startApiServer({
    'GET /services': () => ({
      body: names.map((Name) => ({ ID: Name, Spec: { Name, Mode }, ...fields })),
    }),
    'GET /tasks/': () => ({ body: encodeFrame('stderr', log) }),
    'GET /tasks': () => ({
      body: Object.entries(services).flatMap(([ServiceID, tasks]) =>
        tasks(now()).map((each) => ({ ...each, ServiceID })),
      ),
    }),
    'GET /nodes': () => ({ body: [{ ID: 'n' }, { ID: 'drained' }] }),
    ...more.routes,
  })
  const api = new ApiClient(server.host)
  t.teardown(server.close)
  t.teardown(() => api.close())
  const flags = flagValues([waitTimeoutFlag], new Map([['timeout', [more.timeout ?? '100s']]]))
  const result = await waitOnServices(
    { api, io, flags, path: 'agent', args: [] },
    names.map((name) => ({ id: name, name, isChanged })),
    { isQuiet: true, shouldStop: async () => now() === more.stopAt },
  )
  return { ...result, ...written, seconds: now(), requests: server.requests }
}

const many = (count: number, tasks: Tasks) =>
  Object.fromEntries(Array.from({ length: count }, (_, at) => [`s${at}`, tasks]))
const completed = { UpdateStatus: { State: 'completed' } }

/** Each row gives the second at which the wait ends, and the number of services that fail. */
const endings: readonly (readonly [string, Scenario, number, number])[] = [
  ['new services are monitored together', { services: many(8, runsAt(1)) }, 6, 0],
  [
    'unchanged healthy services are not monitored',
    { services: many(8, runsAt(0)), isChanged: false },
    0,
    0,
  ],
  [
    'an unchanged service that is down is awaited, although its last update completed',
    { services: { web: runsAt(4) }, isChanged: false, fields: completed },
    9,
    0,
  ],
  [
    'an unchanged service that has just crashed is monitored',
    { services: { web: failsAt([-5], { upAt: 0 }) }, isChanged: false },
    5,
    0,
  ],
  [
    'a global service does not wait for a drained node',
    {
      services: { web: () => [task('running'), { ...task('shutdown'), NodeID: 'drained' }] },
      isChanged: false,
      fields: { Spec: { Mode: { Global: {} } } },
    },
    0,
    0,
  ],
  [
    'a global service ignores the tasks of a node that is down',
    {
      services: { web: () => [task('running'), { ...task('pending'), NodeID: 'down' }] },
      fields: { Spec: { Mode: { Global: {} } } },
    },
    5,
    0,
  ],
  [
    'a global job does not wait for a node that has dropped out',
    {
      services: {
        job: () =>
          [task('complete'), { ...task('orphaned'), NodeID: 'down' }].map((each) => ({
            ...each,
            JobIteration: {},
          })),
      },
      fields: { Spec: { Mode: { GlobalJob: {} } }, JobStatus: {} },
    },
    0,
    0,
  ],
  ['the third failure ends the wait', { services: { web: failsAt(backoff) } }, 12, 1],
  [
    'failures of last week do not count',
    { services: { web: failsAt([-6e5, -5e5, 1], { upAt: 2 }) } },
    7,
    0,
  ],
  [
    'a service that was failing gets one more attempt',
    { services: { web: failsAt([-30, -20, -10, 9]) }, isChanged: false },
    9,
    1,
  ],
  [
    'a program may crash while its database starts',
    { services: { db: runsAt(3), web: failsAt([1, 2, 12], { upAt: 32 }) } },
    37,
    0,
  ],
  [
    'a program that still crashes after its database has started fails',
    { services: { db: runsAt(3), web: failsAt(backoff) } },
    32,
    1,
  ],
  [
    'a missing image needs no time for other services',
    { services: { db: runsAt(3), web: failsAt(backoff, { state: 'rejected' }) } },
    12,
    1,
  ],
  [
    'a service fails together with its dependency',
    {
      services: {
        db: failsAt(backoff),
        web: () => [task('pending', 0, 'waits for db to be healthy')],
      },
    },
    12,
    2,
  ],
  [
    'a task that is not restarted fails',
    { services: { web: () => [task('failed', 0, exit1)] } },
    3,
    1,
  ],
  [
    'a task without a node gets a minute',
    { services: { web: () => [task('pending', 0, 'no suitable node (x)')] } },
    60,
    1,
  ],
  [
    'a task without an address gets a minute',
    { services: { web: () => [task('pending', 0, 'network shop has no free address: x')] } },
    60,
    1,
  ],
  [
    'the count of a delayed task replaces a missing task history',
    {
      services: {
        web: (now) => [
          task('ready', now, `${exit1}; failed ${now} times in a row; restarting after 10s`),
        ],
      },
    },
    3,
    1,
  ],
  ['a slow start is no failure', { services: { web: runsAt(80) } }, 85, 0],
  [
    'the manager judges the failures of an update',
    {
      services: { web: failsAt(backoff) },
      fields: { UpdateStatus: { State: 'updating' } },
      stopAt: 40,
    },
    40,
    0,
  ],
  [
    'an update may complete despite failures',
    { services: { web: failsAt([0]) }, fields: completed },
    0,
    0,
  ],
  [
    'a removed service fails',
    { services: { web: runsAt(0) }, routes: { 'GET /services': () => ({ body: [] }) } },
    0,
    1,
  ],
]

for (const [name, scenario, ...want] of endings) {
  t.test(name, async (t) => {
    const { seconds, errors } = await wait(t, scenario)
    t.strictSame([seconds, errors.length], want)
  })
}

t.test('a pause is reported if its job fails between two requests of one poll', async (t) => {
  const Spec = { Mode: { Replicated: { Replicas: 1 } } }
  const JobIteration = { Index: 0 }
  const job = { ID: 'job', Spec: { Mode: { ReplicatedJob: {} } }, JobStatus: { JobIteration } }
  let hasFailed = false
  const { errors } = await wait(t, {
    services: {
      job: (now) => {
        hasFailed = now >= 5
        return [{ ...(hasFailed ? task('failed', 0, exit1) : task('running')), JobIteration }]
      },
      web: () => [task('ready', 0, 'waits for job to complete')],
    },
    routes: {
      'GET /services': () => {
        const UpdateStatus = { State: hasFailed ? 'paused' : 'updating', Message: 'job has failed' }
        return { body: [job, { ID: 'web', Spec, UpdateStatus }] }
      },
    },
  })
  t.match(errors, [/^job: job failed/, /^web: service update paused: job has failed/])
})

t.test('thousands of services need three requests for a poll, and few for logs', async (t) => {
  const healthy = await wait(t, { services: many(3000, runsAt(0)), isChanged: false })
  t.strictSame(
    healthy.requests.map(({ path }) => path),
    ['/services', '/tasks', '/nodes'],
  )
  const broken = await wait(t, { services: many(300, failsAt([0])), stopAt: 0 })
  t.equal(broken.requests.filter(({ path }) => path.endsWith('/logs')).length, 20)
})

const quote = '  | FATAL: no database [2J\n'
const explanation = `web.1 has failed: non-zero exit (1)\n${quote}`

t.test('a failure is explained once as inert text, even if the service recovers', async (t) => {
  const { errors, out, err } = await wait(t, { services: { web: failsAt([1, 2], { upAt: 3 }) } })
  t.strictSame({ errors, out, err }, { errors: [], out: '', err: explanation })
})

t.test('a program that exits with status 0 is explained', async (t) => {
  const { errors, err } = await wait(t, {
    services: { web: failsAt(backoff, { state: 'complete', error: '' }) },
  })
  t.equal(
    err,
    `web.1 has failed: its program exited with code 0, but is expected to keep running\n${quote}`,
  )
  t.equal(errors.length, 1)
})

t.test('a stopped wait explains a task that a rollback has already replaced', async (t) => {
  const tasks = [task('running', 1), task('failed', 0, exit1)].map((each) => ({
    ...each,
    ServiceID: 'web',
  }))
  const routes: Routes = {
    'GET /tasks': ({ query }) => ({
      body: query.get('filters')?.includes('_up-to-date') ? tasks.slice(0, 1) : tasks,
    }),
  }
  const { ending, err } = await wait(t, { services: { web: runsAt(0) }, stopAt: 5, routes })
  t.strictSame({ ending, err }, { ending: 'stopped', err: explanation })
})

t.test('a timeout names the limit and the cause, even if the log cannot be read', async (t) => {
  const routes = { 'GET /tasks/': () => ({ status: 500, body: { message: 'node is down' } }) }
  const result = await wait(t, { services: { web: failsAt([1]) }, timeout: '90s', routes })
  t.match(result, { ending: 'timeout', seconds: 90, err: /cannot be shown: .*node is down/ })
  t.strictSame(result.errors, [
    'web: service did not converge within 90s (--timeout): web.1 has failed: non-zero exit (1)\nThe deployment of web continues in the background. Run "agent service ps --no-trunc web" to see the task errors.',
  ])
})

t.test('a wait says how many nodes are absent, and ends immediately if all are', async (t) => {
  const Spec = { Mode: { Global: {} } }
  const some = await wait(t, {
    services: many(2, runsAt(0)),
    fields: { Spec, Nodes: { Present: 1, Absent: 2, Inactive: 0 } },
  })
  t.match(some.err, /^WARNING: s0, s1: 2 of 3 nodes are down\./)
  const old = { ...task('failed', -600, exit1), NodeID: 'down' }
  const all = await wait(t, {
    services: { web: () => [old] },
    fields: { Spec, Nodes: { Present: 0, Absent: 3, Inactive: 0 } },
  })
  t.same([all.seconds, all.errors], [0, []])
  t.match(all.err, /^WARNING: web: all nodes are down \(3\), so the change is unproven[^\n]*\n$/)
})

t.test('a deployment does not wait for the first box of a fleet', async (t) => {
  const Spec = { Mode: { Global: {} }, Labels: { 'io.skep.stack.each-node': 'true' } }
  const fields = { Spec, Nodes: { Present: 0, Absent: 0, Inactive: 0 } }
  const { seconds, errors } = await wait(t, { services: { web: () => [] }, fields })
  t.same([seconds, errors], [0, []])
})

t.test(
  'a task that waits for a node is explained sooner than one that waits for a service',
  async (t) => {
    const errorsAt = async (state: string, error: string) => {
      const { err } = await wait(t, {
        services: { web: (now) => [now < 30 ? task(state, 0, error) : task('running')] },
      })
      return err
    }
    t.match(
      await errorsAt('pending', 'waits for n3 (down), which stores its volume data.'),
      'n3 (down)',
    )
    t.equal(await errorsAt('ready', 'waits for db to be healthy'), '')
  },
)
