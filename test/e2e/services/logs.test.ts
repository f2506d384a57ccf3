// Checks that every manager shows logs, events and status from all nodes, with either CLI.

import { spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { waitFor } from '../../support/wait.ts'
import { withoutAgentOnlyOutput } from '../support/agent-only-output.ts'
import { openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 3, workers: 2 })
const hostnames = cluster.lab.hosts.map(({ name }) => name)

/** Returns the sorted names of the nodes that appear in the output of `service logs`. */
function nodesIn(text: string): string[] {
  const names = text.split('\n').flatMap((line) => /^\S+@(\S+)\s+\|/.exec(line)?.[1] ?? [])
  return [...new Set(names)].toSorted()
}

function dockerAt(index: number, ...args: readonly string[]): Promise<string> {
  return mustDocker({ host: cluster.agent(index).url }, ...args)
}

t.test('every manager shows the service logs of all nodes in chronological order', async (t) => {
  const script =
    "trap 'exit 0' TERM; for i in 1 2 3; do echo line $i; sleep 1; done; sleep 1000000 & wait"
  const create = ['service', 'create', '--detach', '--mode', 'global', '--name', 'talk']
  await cluster.must(1, ...create, shell, 'sh', '-c', script)
  await cluster.awaitRunning('talk', 5)
  const all = await waitFor({ what: 'three lines of each node', timeoutMs: 20_000 }, async () => {
    const text = await cluster.must(1, 'service', 'logs', '--timestamps', 'talk')
    return text.split('\n').length === 15 ? text : undefined
  })
  const times = all.split('\n').map((line) => line.split(' ')[0] ?? '')
  t.same(times, times.toSorted(), 'the lines are in chronological order')
  for (const index of [0, 1, 2]) {
    t.same(nodesIn(await cluster.must(index, 'service', 'logs', 'talk')), hostnames)
    t.same(nodesIn(await dockerAt(index, 'service', 'logs', 'talk')), hostnames)
  }
  const newest = ['service', 'logs', '--timestamps', '--tail', '7', 'talk']
  t.same(
    (await cluster.must(2, ...newest)).split('\n'),
    all.split('\n').slice(-7),
    '--tail applies to the merged log',
  )
  t.equal((await dockerAt(0, ...newest)).split('\n').length, 7)
  const since = times[7] ?? ''
  // `--since` has millisecond resolution, and two nodes may have logged in the same millisecond.
  const later = all.split('\n').filter((line) => line >= since.slice(0, 23))
  const ask = ['service', 'logs', '--timestamps', '--since', since, 'talk']
  t.same((await cluster.must(2, ...ask)).split('\n'), later, '--since applies to all nodes')
  t.same((await dockerAt(0, ...ask)).split('\n').length, later.length)
  const [task] = (await cluster.running('talk')).filter(({ NodeID }) => NodeID !== '')
  const one = await cluster.must(0, 'service', 'logs', '--raw', task?.ID ?? '')
  t.equal(one, 'line 1\nline 2\nline 3')
})

t.test('a manager shows the agent log of any node', async (t) => {
  for (const name of hostnames) {
    t.match(await cluster.must(0, 'node', 'logs', name), /INFO {2}agent\.started version=/, name)
  }
  const worker = cluster.agent(4)
  t.equal(
    readFileSync(`/proc/${worker.pid}/comm`, 'utf8'),
    'agent\n',
    'ps and top show the process as "agent"',
  )
  t.match(
    (await worker.cli('logs', '--tail', '1')).stdout,
    /^\S+ \w+ +\S+.*\n$/,
    'a worker can show its own log',
  )
})

t.test(
  'an unreachable node is reported once, and the logs of the other nodes are shown',
  async (t) => {
    const gone = cluster.lab.host(4)
    gone.cut()
    for (const how of ['agent', 'docker'] as const) {
      const ended =
        how === 'agent'
          ? await cluster.cli(0, 'service', 'logs', 'talk')
          : await docker({ host: cluster.agent(0).url }, 'service', 'logs', 'talk')
      t.equal(ended.code, 0, how)
      t.same(nodesIn(ended.stdout), hostnames.slice(0, 4), how)
      t.equal(ended.stderr.match(/warning: incomplete log stream/g)?.length, 1, ended.stderr)
      t.match(ended.stderr, `node ${gone.name} is not available`, how)
    }
    gone.repair()
    await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
    await waitFor({ what: 'logs of all nodes', timeoutMs: 20_000 }, async () => {
      const text = await cluster.must(0, 'service', 'logs', 'talk')
      return nodesIn(text).length === 5 ? true : undefined
    })
    t.pass('the logs include all nodes again')
  },
)

t.test('followed logs come from all nodes and continue when a manager dies', async (t) => {
  const tick = "trap 'exit 0' TERM; while :; do echo $(date +%s) $((++count)); sleep 1; done"
  const create = ['service', 'create', '--detach', '--mode', 'global', '--name', 'ticks']
  await cluster.must(0, ...create, shell, 'sh', '-c', tick)
  await cluster.awaitRunning('ticks', 5)
  const leader = await cluster.leader()
  const [reader = 0, dying = 0] = [0, 1, 2].filter((index) => index !== leader)
  const seen: Record<string, { readonly atMs: number; readonly count: number }[]> = {}
  const { host, url } = cluster.agent(reader)
  const [program = '', ...rest] = [...host.enter, ...agentCommand()]
  const words = ['service', 'logs', '--follow', '--tail', '2', 'ticks']
  const child = spawn(program, [...rest, ...words], { env: { ...process.env, AGENT_HOST: url } })
  t.teardown(() => child.kill())
  createInterface({ input: child.stdout }).on('line', (line) => {
    const [, name = '', time = '', count = ''] = /^\S+@(\S+)\s+\| (\d+) (\d+)$/.exec(line) ?? []
    seen[name] ??= []
    seen[name]?.push({ atMs: Number(time) * 1_000, count: Number(count) })
  })
  const awaitLines = (names: readonly string[], afterMs: number): Promise<true> =>
    waitFor(
      { what: `lines of ${names}`, timeoutMs: 30_000, describe: () => JSON.stringify(seen) },
      () => names.every((name) => (seen[name]?.at(-1)?.atMs ?? 0) > afterMs) || undefined,
    )
  await awaitLines(hostnames, 0)
  await cluster.agent(dying).kill()
  const alive = hostnames.filter((_, index) => index !== dying)
  await awaitLines(alive, Date.now() + 2_000)
  await cluster.agent(dying).start()
  await awaitLines(hostnames, Date.now() + 1_000)
  for (const [name, lines] of Object.entries(seen)) {
    const counts = lines.map(({ count }) => count)
    const wanted = counts.map((_, index) => (counts[0] ?? 0) + index)
    t.strictSame(counts, wanted, `${name}: each line once, in order, and no line is missing`)
  }
  child.kill()
  await cluster.must(reader, 'service', 'rm', 'ticks')
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
})

t.test('info on each node shows its role and the addresses of the managers', async (t) => {
  const managers = ['10.99.0.11:2377', '10.99.0.12:2377', '10.99.0.13:2377']
  for (const index of [0, 1, 2, 3, 4]) {
    const text = await dockerAt(index, 'info', '--format', '{{json .Swarm}}')
    const swarm = JSON.parse(text) as Record<string, unknown> & {
      RemoteManagers: readonly { Addr: string }[]
      Cluster?: { TLSInfo: { TrustRoot: string }; RootRotationInProgress: boolean }
    }
    t.match(swarm, {
      NodeAddr: cluster.lab.host(index).address,
      LocalNodeState: /^active$/,
      ControlAvailable: index < 3,
      Error: '',
      ...(index < 3 ? { Nodes: 5, Managers: 3 } : {}),
    })
    t.same(swarm.RemoteManagers.map(({ Addr }) => Addr).toSorted(), managers)
    t.equal(swarm.Cluster?.RootRotationInProgress, index < 3 ? false : undefined)
    t.equal(swarm.Cluster?.TLSInfo.TrustRoot.startsWith('-----BEGIN'), index < 3 ? true : undefined)
  }
})

t.test('both CLIs print the same output on every manager', async (t) => {
  const questions = [
    ['node', 'ls'],
    ['node', 'ps', 'n4'],
    ['node', 'inspect', 'n4'],
    ['node', 'inspect', '--pretty', 'n1'],
    ['service', 'ps', 'talk'],
    ['service', 'ps', '--no-trunc', 'talk'],
  ]
  for (const index of [0, 1, 2]) {
    for (const words of index === 1 ? questions : questions.slice(0, 1)) {
      // With five tasks, some age almost always changes between two slow commands. Its digits are ignored,
      // and the comparison is retried because its width can change too.
      let outputs: readonly string[] = []
      const describe = (): string => outputs.join('\n\n')
      await waitFor({ what: `equal ${words.join(' ')}`, timeoutMs: 20_000, describe }, async () => {
        outputs = [
          withoutAgentOnlyOutput(await cluster.must(index, ...words)),
          await dockerAt(index, ...words),
        ].map((text) => text.replace(/\d(?=\d* seconds ago)/g, '0'))
        return outputs[0] === outputs[1]
      })
    }
  }
  t.pass('the outputs are identical')
})

t.test('the join command contains the address of the manager that printed it', async (t) => {
  t.match(await cluster.must(1, 'token', 'worker'), /agent join SWMTKN-1-/)
  t.match(
    await dockerAt(1, 'swarm', 'join-token', 'worker'),
    /docker swarm join --token SWMTKN-1-\S+ 10\.99\.0\.12:2377/,
  )
})

t.test('every manager reports cluster events', async (t) => {
  const since = (Date.now() - 1_000) / 1_000
  const id = await cluster.must(1, 'service', 'create', '--detach', '--name', 'told', shell)
  await cluster.awaitRunning('told', 1)
  for (const index of [0, 1, 2]) {
    const until = Date.now() / 1_000
    const filters = encodeURIComponent(JSON.stringify({ type: ['service'] }))
    const { body } = await cluster
      .agent(index)
      .request({ path: `/events?since=${since}&until=${until}&filters=${filters}` })
    const events = body
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line) as { Action: string; Actor: { ID: string } })
    t.same(
      events.map(({ Action, Actor }) => [Action, Actor.ID]),
      [['create', id]],
      `manager ${index}`,
    )
  }
})

t.test('a service is created on a follower while the leader dies', async (t) => {
  const leader = await cluster.leader()
  const other = [0, 1, 2].find((index) => index !== leader) ?? 0
  const creating = cluster.cli(
    other,
    'service',
    'create',
    '--name',
    'lives',
    '--replicas',
    '4',
    shell,
  )
  await waitFor({ what: 'the service', timeoutMs: 20_000 }, async () => {
    const names = await cluster.must(other, 'service', 'ls', '--format', '{{.Name}}')
    return names.includes('lives') ? true : undefined
  })
  await cluster.agent(leader).kill()
  const ended = await creating
  t.equal(ended.code, 0, ended.stderr)
  t.match(ended.stdout, /verify: Service \S+ converged/)
  await cluster.agent(leader).start()
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
})

t.test(
  'without a leader, reads are marked as stale and writes fail with an explanation',
  async (t) => {
    for (const index of [1, 2]) await cluster.agent(index).kill()
    const agent = cluster.agent(0)
    const noLeader =
      "Error response from daemon: rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    const listed = await cluster.cli(0, 'service', 'ls', '--format', '{{.Name}}')
    t.equal(listed.code, 0)
    t.match(listed.stdout, 'talk')
    t.match(listed.stderr, /warning/i)
    t.match(
      await dockerAt(0, 'node', 'inspect', '--format', '{{.Description.Hostname}}', 'n4'),
      'n4',
    )
    t.match(await dockerAt(0, 'node', 'ls'), 'n4')
    const others = ['n2', 'n3']
    const states = await dockerAt(0, 'node', 'ls', '--format', '{{.Hostname}} {{.ManagerStatus}}')
    for (const name of others)
      t.match(states, `${name} Unknown`, 'reachability is unknown without a leader')
    const leaving = await docker({ host: agent.url }, 'swarm', 'leave')
    t.equal(
      leaving.stderr.trim(),
      'Error response from daemon: You are attempting to leave the swarm on a node that is participating as a manager. The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message.',
    )

    const stale = await agent.request({ path: '/services' })
    t.equal(stale.status, 200)
    t.ok(Number(stale.headers['skep-stale']) >= 0, String(stale.headers['skep-stale']))
    const strict = await agent.request({ path: '/services', headers: { 'Skep-Read': 'strict' } })
    t.equal(strict.status, 503)
    const refused = await docker({ host: agent.url }, 'service', 'create', '--detach', shell)
    t.equal(refused.code, 1)
    t.equal(refused.stderr.trim(), noLeader)
    const info = await dockerAt(
      0,
      'info',
      '--format',
      '{{.Swarm.ControlAvailable}} {{.Swarm.Error}}',
    )
    t.match(info, 'true rpc error: code = Unknown desc = The swarm does not have a leader.')

    for (const index of [1, 2]) await cluster.agent(index).start()
    await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
    const fresh = await agent.request({ path: '/services' })
    t.equal(fresh.headers['skep-stale'], undefined)
  },
)
