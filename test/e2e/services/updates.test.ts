// Tests rolling updates. New tasks must replace old tasks without losing requests, and the CLI must
// report an update that fails. test/core/machine/updates.test.ts checks delays and failure actions.

import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareNode, openOneNode, shell, web1, web2 } from '../support/one-node.ts'
import { startTraffic, type Traffic } from '../support/traffic.ts'

const node = await openOneNode(t)
const url = `http://${node.host.address}:8080/`
const quick = ['--update-monitor', '500ms', '--rollback-monitor', '500ms']
/** An exit must be reported within the monitoring period, also on a slow machine. */
const patient = ['--update-monitor', '50s']

/**
 * Runs a change while two clients each send 120 requests per second, and asserts that no request is
 * lost.
 */
async function underTraffic(t: Test, change: () => Promise<unknown>): Promise<readonly Traffic[]> {
  const kinds = ['fresh', 'kept'] as const
  const start = (kind: 'fresh' | 'kept'): ReturnType<typeof startTraffic> =>
    startTraffic(node.client, { url, ratePerSecond: 120, kind })
  const clients = await Promise.all(kinds.map(start))
  await change()
  const seen = await Promise.all(clients.map((client) => client.stop()))
  for (const [index, traffic] of seen.entries()) {
    const { sent, seconds, lost, answered } = traffic
    t.same(lost, [], `no request over ${kinds[index]} connections is lost`)
    t.equal(answered, sent)
    t.comment(`${sent} requests in ${seconds} s`)
  }
  return seen
}

async function awaitUpdate(name: string, state: string, timeoutMs = 60_000): Promise<string> {
  return waitFor(
    { what: `${state} of ${name}`, timeoutMs, describe: () => node.explain(name) },
    async () => {
      const { UpdateStatus: status } = await node.service(name)
      return status?.State === state ? status.Message : undefined
    },
  )
}

t.test('a rolling update loses no requests', async (t) => {
  await node.create('web', '--replicas', '4', '-p', '8080:8080', ...quick, web1)
  await node.awaitRunning('web', { count: 4 })

  for (const { order, image, version } of [
    { order: 'stop-first', image: web2, version: '2.0' },
    { order: 'start-first', image: web1, version: '1.0' },
  ]) {
    await t.test(`a ${order} update loses no requests`, async (t) => {
      const seen = await underTraffic(t, async () => {
        const flags = ['--update-order', order, '--update-parallelism', '2', '--detach']
        await node.must('service', 'update', '--image', image, ...flags, 'web')
        t.equal(await awaitUpdate('web', 'completed'), 'update completed')
        await node.awaitRunning('web', { count: 4, image })
      })
      for (const traffic of seen) t.ok((traffic.versions[version] ?? 0) > 0, `${version} was seen`)
    })
  }

  await t.test('a forced update without changes loses no requests', async (t) => {
    const before = (await node.running('web')).map((task) => task.ID)
    await underTraffic(t, async () => {
      await node.must('service', 'update', '--force', '--detach', 'web')
      await waitFor({ what: 'four new tasks', timeoutMs: 60_000 }, async () => {
        const now = await node.running('web')
        return now.length === 4 && now.every((task) => !before.includes(task.ID))
      })
    })
  })

  await t.test('scaling from 10 to 3 replicas loses no requests', async (t) => {
    await node.must('service', 'scale', '--detach', 'web=10')
    await node.awaitRunning('web', { count: 10 })
    await underTraffic(t, async () => {
      await node.must('service', 'scale', '--detach', 'web=3')
      await node.awaitRunning('web', { count: 3 })
      await waitFor({ what: 'removal of seven containers', timeoutMs: 60_000 }, async () => {
        const text = await node.engineMust('ps', '--format', '{{.Names}}')
        return text.split('\n').length === 3
      })
    })
  })
  await node.remove('web')
})

t.test('an update to a missing image pauses, and does not stop running tasks', async (t) => {
  await node.create('b', '--replicas', '3', ...quick, web1)
  const before = (await node.awaitRunning('b', { count: 3 })).map((task) => task.ID)
  await node.must('service', 'update', '--image', 'does/not:exist', '--detach', 'b')
  const message = await awaitUpdate('b', 'paused')
  const id = /^update paused due to failure or early termination of task (\w{25}): /.exec(message)
  t.not(id, null, message)
  const failed = (await node.tasks('b')).find((task) => task.ID === id?.[1])
  t.match(failed?.Status, {
    State: /^rejected$/,
    Err: /^registry-1.docker.io refuses connections: /,
  })
  t.same(
    (await node.running('b')).map((task) => task.ID),
    before,
  )
  await node.awaitPs('b', /Rejected .*"registry-1.docker.io refuses connections: /)
  await node.remove('b')
})

t.test(
  'no request is lost when a new version crashes later or the only replica is drained',
  async (t) => {
    const other = await openBareNode(node.lab, node.client)
    await other.must(
      'swarm',
      'join',
      '--token',
      await node.must('swarm', 'join-token', '-q', 'worker'),
      node.host.address,
    )
    const safely = ['--update-order', 'start-first', '--update-monitor', '4s']
    await node.create(
      'only',
      '-p',
      '8080:8080',
      ...safely,
      ...['--rollback-monitor', '500ms'],
      '--update-failure-action',
      'rollback',
      web1,
    )
    const [old] = await node.awaitRunning('only', { count: 1 })
    // A task waits only for the traffic process of its own node, and n1 may still be starting one.
    await waitFor({ what: `page at ${url}`, timeoutMs: 60_000 }, () => node.client.fetch(url))
    await underTraffic(t, async () => {
      const crash = ['--args', 'sleep 2', ...patient]
      await node.must('service', 'update', '--detach', ...crash, 'only')
      await awaitUpdate('only', 'rollback_completed')
    })
    t.same(
      (await node.running('only')).map((task) => task.ID),
      [old?.ID],
    )

    const at = old?.NodeID ?? ''
    await underTraffic(t, async () => {
      await node.must('node', 'update', '--availability', 'drain', at)
      await waitFor({ what: 'replacement of the drained task', timeoutMs: 60_000 }, async () => {
        const tasks = await node.running('only')
        return tasks.length === 1 && tasks[0]?.NodeID !== at
      })
    })
    await node.must('node', 'update', '--availability', 'active', at)
    await node.remove('only')
  },
)

t.test('service update exits with status 1 after a rollback or a pause', async (t) => {
  await node.create('d', ...quick, '--update-failure-action', 'rollback', shell)
  await node.awaitRunning('d', { count: 1 })
  const crash = ['--args', "sh -c 'exit 7'", ...patient]
  const back = await node.agent.cli('service', 'update', ...crash, 'd')
  t.equal(back.code, 1)
  t.notMatch(back.stdout, 'converged')
  t.match(back.stderr, /^service update failed: .*non-zero exit \(7\)\nService d was rolled back/m)
  t.match(back.stderr, '"agent service ps --no-trunc d"')
  const scaled = await node.agent.cli('service', 'scale', 'd=2')
  t.equal(scaled.code, 0, `the earlier rollback does not fail a later change: ${scaled.stderr}`)

  const pause = ['--update-failure-action', 'pause']
  for (const undo of [['rollback'], ['update', '--rollback']]) {
    const paused = await node.agent.cli('service', 'update', ...pause, ...crash, 'd')
    t.equal(paused.code, 1)
    t.notMatch(paused.stdout, 'converged')
    t.match(paused.stderr, /^service update paused: .*exit \(7\)\n.*"agent service rollback d"/m)
    const undone = await node.agent.cli('service', ...undo, 'd')
    t.equal(undone.code, 0, `a requested rollback succeeds: ${undone.stderr}`)
    t.match(undone.stdout, 'Service d converged')
  }

  // Both replicas get the broken version, so repeating the command starts no new update.
  const all = ['service', 'update', '--update-parallelism', '0', ...pause, ...crash, 'd']
  t.match(await node.agent.cli(...all), { code: 1, stderr: /^service update paused/m })
  const repeated = await node.agent.cli(...all)
  t.equal(repeated.code, 1, 'repeating a paused deployment fails instead of waiting forever')
  t.match(repeated.stderr, /^service update failed: .*exit \(7\)\nThe tasks of d still fail/m)
  await node.remove('d')
})

t.test('stack deploy reports every service that was rolled back or paused', async (t) => {
  const directory = await mkdtemp(join(tmpdir(), 'skep-deploy-'))
  t.teardown(() => rm(directory, { recursive: true }))
  const path = join(directory, 'compose.json')
  const service = (action: string, isBroken: boolean) => ({
    image: shell,
    ...(isBroken ? { command: ['sh', '-c', 'exit 7'] } : {}),
    deploy: {
      update_config: { failure_action: action, monitor: isBroken ? '50s' : '500ms' },
      rollback_config: { monitor: '500ms' },
    },
  })
  const deploy = async (isBroken: boolean) => {
    const services = {
      back: service('rollback', isBroken),
      fine: service('rollback', false),
      late: service('rollback', isBroken),
      stop: service('pause', isBroken),
    }
    await writeFile(path, JSON.stringify({ services }))
    const flags = ['--detach=false', '--resolve-image=never', '-c', path]
    return node.agent.cli('stack', 'deploy', ...flags, 's')
  }
  t.equal((await deploy(false)).code, 0)
  const failed = await deploy(true)
  t.equal(failed.code, 1)
  t.same(failed.stdout.match(/\w+ converged/g), ['s_fine converged'])
  t.match(failed.stderr, /^s_back: service update failed: .*exit \(7\)\nService s_back was rolled/m)
  t.match(failed.stderr, /^s_late: service update failed: .*exit \(7\)\nService s_late was rolled/m)
  t.match(
    failed.stderr,
    /^s_stop: service update paused: .*exit \(7\)\n.*\nTo undo .*"agent stack rollback s"/m,
  )
  t.equal(failed.stderr.match(/stack rollback/g)?.length, 1)
  const fixed = await deploy(false)
  t.equal(fixed.code, 0, `the earlier failures do not fail the next deployment: ${fixed.stderr}`)
  // The Docker client of Debian 12 does not know --detach.
  const removed = await node.agent.cli('stack', 'rm', '--detach=false', 's')
  t.equal(removed.code, 0, removed.stderr)
})
