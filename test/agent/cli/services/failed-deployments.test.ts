// Tests the exit status and the error of commands that wait for a deployment. A fake manager plays
// a sequence of update states, which makes the races between the CLI and the manager repeatable.

import t, { type Test } from 'tap'
import { pauseError } from '../../../../agent/cli/services/deployment-errors.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const status = (State: string, Message = '', StartedAt = 'now') => ({
  UpdateStatus: { State, Message, StartedAt },
})
const updating = status('updating')
const rollingBack = status('rollback_started', 'update rolled back due to task x')
const rolledBack = status('rollback_completed', 'rollback completed')
const earlier = (state: string) => status(state, 'earlier', 'yesterday')
/** A poll at which the manager has no leader, and knows only the state from before the change. */
const leaderless = {}

interface Script {
  /** The fields of each service before the change. */
  readonly before?: object
  /** The fields of each service at each poll after the change. The last entry repeats. */
  readonly polls: readonly object[]
}

/** Starts a manager with the services shop_db and shop_web, whose current tasks are running. */
async function startManager(t: Test, { before = {}, polls }: Script) {
  const names = ['shop_db', 'shop_web']
  const changed = new Set<string>()
  let pollCount = 0
  const TaskTemplate = { ContainerSpec: { Image: 'a' } }
  const Steps = names.map((Name) => ({ Action: 'update', Kind: 'service', Name, Details: [] }))
  const service = (name: string, fields: object) => ({
    ID: name,
    Spec: {
      Name: name,
      TaskTemplate,
      Mode: { Replicated: { Replicas: changed.has(name) ? 1 : 2 } },
      UpdateConfig: { Delay: 10e9 },
      RollbackConfig: { Monitor: 10e9 },
    },
    PreviousSpec: { TaskTemplate },
    ...fields,
  })
  const running = { Slot: 1, NodeID: 'n', DesiredState: 'running', Status: { State: 'running' } }
  const failed = (CreatedAt: string, Err: string) => ({ CreatedAt, Status: { Err } })
  const history = [failed('2026-02-01T00:00:00Z', 'exit 7'), failed('2026-01-01T00:00:00Z', 'old')]
  const server = await startApiServer({
    'GET /info': () => ({ body: { Swarm: { ControlAvailable: true } } }),
    'GET /networks': () => ({ body: [{ Name: 'shop_default' }] }),
    'POST /skep/stacks/shop/': () => {
      for (const name of names) changed.add(name)
      return { body: { Steps, Orphans: [], Warnings: [], Refusals: [] } }
    },
    'POST /services/': ({ path }) => {
      changed.add(path.split('/')[2] ?? '')
      return { body: {} }
    },
    'GET /services/': ({ path }) => ({ body: service(path.split('/')[2] ?? '', before) }),
    'GET /services': ({ query, headers }) => {
      const isPoll = query.get('filters')?.startsWith('{"id"') === true
      const fields = isPoll ? (polls[pollCount++] ?? polls.at(-1) ?? {}) : before
      if (fields === leaderless && headers['skep-read'] === 'strict') return { status: 503 }
      return { body: names.map((name) => service(name, fields === leaderless ? before : fields)) }
    },
    'GET /tasks': ({ query }) => {
      const tasks = query.get('filters')?.includes('_up-to-date')
        ? [running]
        : [...history, running]
      return { body: names.flatMap((ServiceID) => tasks.map((task) => ({ ...task, ServiceID }))) }
    },
    'GET /nodes': () => ({ body: [{ ID: 'n', Status: { State: 'ready' } }] }),
  })
  t.teardown(server.close)
  const files = { 'a.yml': 'services: {db: {image: a}, web: {image: a}}' }
  return (line: string, options = {}) =>
    run(['-H', server.host, ...line.split(' ')], { files, ...options })
}

const deploy = 'stack deploy --detach=false --resolve-image=never -c a.yml shop'
const commands = [
  'service update --force shop_web',
  'service update --force --quiet shop_web',
  'service scale shop_db=1 shop_web=1',
  deploy,
  `${deploy} --quiet`,
]
const inspect = 'Run "agent service ps --no-trunc shop_web" to see the task errors'
const rollbackAdvice = `Service shop_web was rolled back, so your change is not deployed. ${inspect}.\n`
const seenRollback = `service update failed: update rolled back due to task x\n${rollbackAdvice}`
const missedRollback = `service update failed: exit 7\n${rollbackAdvice}`

const failures: readonly (Script & { readonly name: string; readonly want: string })[] = [
  { name: 'a rollback', polls: [{}, updating, rollingBack, rolledBack], want: seenRollback },
  {
    name: 'a rollback that completed before the first poll',
    polls: [rolledBack],
    want: missedRollback,
  },
  {
    name: 'a rollback that starts after the monitoring period, within the update delay',
    polls: [...Array.from({ length: 40 }, () => updating), rollingBack, rolledBack],
    want: seenRollback,
  },
  {
    name: 'a new rollback that follows an earlier rollback',
    before: earlier('rollback_completed'),
    polls: [rolledBack],
    want: missedRollback,
  },
  {
    name: 'a paused update',
    polls: [updating, status('paused', 'task x failed')],
    want: `service update paused: task x failed\nThe update of shop_web is paused. ${inspect}, or "agent service rollback shop_web" to undo the update.\n`,
  },
  {
    name: 'a paused rollback',
    polls: [rollingBack, status('rollback_paused', 'task y failed')],
    want: `service rollback paused: task y failed\nThe rollback of shop_web is paused. ${inspect}.\n`,
  },
]

for (const { name, want, ...script } of failures) {
  t.test(`${name} makes every waiting command exit with status 1`, async (t) => {
    for (const command of commands) {
      const { exitCode, out, err } = await (await startManager(t, script))(command)
      const both = `shop_db: ${want.replaceAll('shop_web', 'shop_db')}shop_web: ${want}`
      t.equal(exitCode, 1, command)
      t.notMatch(out, 'converged', command)
      t.equal(err, command.startsWith('service update') ? want : both, command)
    }
  })
}

const successes: readonly (Script & { readonly name: string })[] = [
  {
    name: 'a completed rollback',
    before: earlier('rollback_completed'),
    polls: [earlier('rollback_completed')],
  },
  {
    name: 'a running rollback',
    before: earlier('rollback_started'),
    polls: [earlier('rollback_started'), earlier('rollback_completed')],
  },
]

for (const { name, ...script } of successes) {
  t.test(`${name} of an earlier deployment does not fail a later command`, async (t) => {
    for (const command of commands) {
      const { exitCode, err } = await (await startManager(t, script))(command)
      t.strictSame({ exitCode, err }, { exitCode: 0, err: '' }, command)
    }
  })
}

t.test('a command waits for a leader instead of judging an outdated state', async (t) => {
  const polls = [leaderless, leaderless, updating, status('completed')]
  const agent = await startManager(t, { before: earlier('paused'), polls })
  t.match(await agent(deploy), { exitCode: 0, err: /^Waiting for the manager[^\n]*\n$/ })
})

t.test(
  'every waiting command exits with 1 after --timeout, and with 130 after Ctrl-C',
  async (t) => {
    const rollbacks = ['service rollback shop_web', 'service update --rollback shop_web']
    for (const command of [...commands, ...rollbacks]) {
      const agent = await startManager(t, { polls: [updating] })
      t.match(await agent(`${command} --timeout 1s`), { exitCode: 1, err: /within 1s/ }, command)
      t.match(await agent(command, { interruptAtSleep: 1 }), { exitCode: 130 }, command)
    }
  },
)

t.test('--timeout makes a deployment wait, unless --detach is given', async (t) => {
  const agent = await startManager(t, { polls: [updating] })
  const line = deploy.replace('--detach=false', '--timeout=1s')
  t.match(await agent(line), { exitCode: 1 })
  t.match(await agent(`${line} --detach`), { exitCode: 0, err: /--timeout was ignored/ })
})

t.test('a requested rollback succeeds if it completes, and fails if it pauses', async (t) => {
  for (const command of ['service rollback shop_web', 'service update --rollback shop_web']) {
    const completed = await (await startManager(t, { polls: [rollingBack, rolledBack] }))(command)
    t.equal(completed.exitCode, 0, command)
    t.match(completed.out, 'Service shop_web converged')
    const polls = [...Array.from({ length: 40 }, () => rollingBack), status('rollback_paused')]
    t.equal((await (await startManager(t, { polls }))(command)).exitCode, 1, command)
  }
})

t.test('Ctrl-C during an automatic rollback still exits with status 1', async (t) => {
  const agent = await startManager(t, { polls: [rollingBack] })
  const { exitCode, err } = await agent('service update --force shop_web', { interruptAtSleep: 2 })
  t.equal(exitCode, 1)
  t.match(err, 'Service shop_web is being rolled back')
})

t.test('a failed job is reported with its name, its error and the next command', async (t) => {
  const JobIteration = { Index: 3 }
  const Spec = { Name: 'migrate', Mode: { ReplicatedJob: {} } }
  const task = {
    ServiceID: 'id',
    JobIteration,
    DesiredState: 'shutdown',
    Status: { State: 'failed', Err: 'exit 3', ContainerStatus: { ContainerID: 'c1' } },
  }
  const server = await startApiServer({
    'POST /services/create': () => ({ body: { ID: 'id' } }),
    'GET /services': () => ({ body: [{ ID: 'id', Spec, JobStatus: { JobIteration } }] }),
    'GET /tasks/': () => ({}),
    'GET /tasks': () => ({ body: [task] }),
    'GET /nodes': () => ({ body: [] }),
  })
  t.teardown(server.close)
  const create = ['service', 'create', '--quiet', '--no-resolve-image', 'a']
  t.strictSame(await run(['-H', server.host, ...create]), {
    exitCode: 1,
    out: 'id\n',
    err: 'migrate has failed: exit 3\njob failed: 1 of 1 tasks did not complete\nJob migrate failed (exit 3). Run "agent service logs migrate" to see its output.\n',
  })
})

t.test("the paused update of a stack's service leads to the rollback of the stack", async (t) => {
  const Spec = { Name: 'shop_web', Labels: { 'com.docker.stack.namespace': 'shop' } }
  const { message } = pauseError({ ID: 's', Spec, PreviousSpec: Spec, ...status('paused') })
  t.match(message, 'or "agent stack rollback shop" to undo the update')
})

t.test(
  'a paused update offers no failed version, and leaves a deployment its own advice',
  async (t) => {
    const Spec = { Name: 'shop_web', Labels: { 'com.docker.stack.namespace': 'shop' } }
    const paused = { ID: 's', Spec, PreviousSpec: Spec, ...status('paused') }
    t.notMatch(pauseError({ ...paused, Rollback: 'none' }).message, 'rollback')
    t.match(pauseError({ ...paused, Rollback: 'service' }).message, 'service rollback shop_web')
    t.notMatch(pauseError(paused, true).message, 'rollback')
  },
)
