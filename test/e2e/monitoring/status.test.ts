// Tests `agent status` with real agents: a dead node, a task that waits for it, a failing task and
// the loss of quorum.

import t from 'tap'
import { applyChange, type OverviewChange } from '../../../core/status/overview.ts'
import type { TaskEventJson } from '../../../core/status/task-event.ts'
import type { ProcessResult } from '../../../scripts/process.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 3, workers: 1 })

function awaitStatus(place: number, pattern: RegExp): Promise<ProcessResult> {
  let last: ProcessResult | undefined
  const what = `status like ${pattern}`
  return waitFor(
    { what, timeoutMs: 90_000, everyMs: 500, describe: () => JSON.stringify(last) },
    async () => {
      last = await cluster.cli(place, 'status')
      return pattern.test(last.stdout) && last
    },
  )
}

function create(name: string, node: string, ...rest: readonly string[]): Promise<string> {
  const flags = ['--detach', '--no-resolve-image', '--constraint', node]
  return cluster.must(0, 'service', 'create', '--name', name, ...flags, ...rest)
}

t.test(
  'a healthy cluster reports no problems, and a worker reports that it shows only itself',
  async (t) => {
    await cluster.must(0, 'node', 'update', '--label-add', 'printer=yes', 'n3')
    await create('report', 'node.labels.printer==yes', shell, 'sleep', '3600')
    await create('edge', 'node.hostname==n4', shell, 'sleep', '3600')
    await cluster.awaitRunning('report', 1)
    await cluster.awaitRunning('edge', 1)
    t.equal((await awaitStatus(1, /^Cluster n1: no problems\n/)).code, 0)
    const alone = await awaitStatus(3, /^n4: no problems\n/)
    t.match(
      alone.stdout,
      'Showing only n4, which is a worker. Connect to a manager to see the whole cluster.',
    )
    const line = (await cluster.agent(3).json({ path: '/skep/overview' })) as OverviewChange
    t.match(applyChange(undefined, line), {
      Cluster: { Scope: 'node' },
      Nodes: [{ Name: 'n4', Role: 'worker' }],
      Services: [
        { Name: 'edge', Running: 1, Desired: 1, Tasks: [{ Slot: 1, State: /^running$/ }] },
      ],
    })
  },
)

t.test('the other managers report that a manager is locked', async (t) => {
  await cluster.must(1, 'swarm', 'update', '--autolock=true')
  const key = await cluster.must(1, 'swarm', 'unlock-key', '-q')
  await cluster.agent(1).stop()
  await cluster.agent(1).start()
  for (const place of [0, 2]) {
    t.notMatch((await awaitStatus(place, /^n2 is locked .* unlock$/ms)).stdout, 'unreachable')
  }
  await cluster.agent(1).cliWith(key, 'unlock')
  await awaitStatus(0, /no problems/)
  await cluster.must(1, 'swarm', 'update', '--autolock=false')
})

t.test('the time of a backup is recorded', async (t) => {
  await cluster.must(1, 'backup', `${cluster.lab.host(1).directory}/cluster.backup`)
  const line = (await cluster.agent(0).json({ path: '/skep/overview' })) as OverviewChange
  t.type(line.Cluster?.LastBackupMs, 'number')
})

t.test(
  'a task that waits for a dead node is listed under that node, and a failing task separately',
  async (t) => {
    await create(
      'collector',
      'node.hostname==n2',
      '--restart-delay',
      '2s',
      shell,
      'sh',
      '-c',
      'exit 3',
    )
    await cluster.agent(2).kill()
    const { stdout, code } = await awaitStatus(1, /(?=.*has failed)(?=.*is pending until)/s)
    t.equal(code, 1)
    t.match(stdout, /^Cluster n1: 2 problems\n\n/)
    t.match(
      stdout,
      /^n3 has been down since \d\d:\d\d\.\n {2}n3 rejoins automatically .*\n {2}report\.1 is pending until n3 returns: only n3 satisfies node\.labels\.printer==yes\.\n {2}2 of 3 managers are reachable\. If one more manager fails, the cluster loses quorum and you cannot make changes\.\n/m,
    )
    const failing =
      /collector\.1 has failed \d+ times: non-zero exit \(3\)\.\n {2}agent service logs --tail 20 collector\n/
    t.match(stdout, failing)
    t.match((await cluster.cli(0, 'service', 'ps', 'collector')).stderr, failing)

    const window = ['--since', '1h', '--until', '0s', '--filter', 'type=task', '--format', 'json']
    // `--until 0s` is rounded down to a second, which can exclude the latest failure.
    const events = await waitFor({ what: 'a failure event', timeoutMs: 30_000 }, async () => {
      const messages = (await cluster.must(0, 'events', '--tasks', ...window))
        .split('\n')
        .map((line) => (JSON.parse(line) as TaskEventJson).Actor.Attributes.message)
      return messages.some((text) => text.startsWith('collector.1 failed')) && messages
    })
    t.equal(
      events.filter((text) => /^collector\.1 failed on n2, \d+ times since /.test(text)).length,
      1,
    )
    t.ok(events.includes('report.1 was lost because n3 is down'))
  },
)

t.test(
  'without quorum, a manager names the unreachable managers and a worker reports its disconnection',
  async (t) => {
    await cluster.agent(0).kill()
    const { stdout, code } = await awaitStatus(
      1,
      /\n\nThe cluster has had no leader since \d\d:\d\d /,
    )
    t.equal(code, 1)
    t.match(stdout, '(quorum lost: 1 of 3 managers reachable; n1 and n3 are unreachable)')
    t.match(stdout, 'n3 has been down since')
    const line = (await cluster.agent(1).json({ path: '/skep/overview' })) as OverviewChange
    t.same(
      applyChange(undefined, line).Nodes.map(({ Name, State }) => `${Name} ${State}`),
      ['n1 down', 'n2 ready', 'n3 down', 'n4 ready'],
    )
    t.equal(
      (await awaitStatus(3, /n4 cannot reach a leader \(disconnected since \d\d:\d\d/)).code,
      1,
    )
    const gone = await cluster.cli(0, 'status')
    t.equal(gone.code, 1)
    t.match(gone.stdout, 'Problem: the agent is installed but is not responding.')
  },
)
