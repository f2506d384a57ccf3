// Tests managers that are promoted, demoted, removed, restarted or moved to another address, or
// that leave. The cluster must keep working, and must explain why it rejects an unsafe change.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Answer, recordClients } from '../../sim/object-client.ts'
import { type Act, findObjectAnomaly } from '../../sim/objects.ts'
import { Agent } from '../../support/agent.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'

const cluster = await openCluster(t, { managers: 3, workers: 1 })
const nodes = await cluster.nodes()

/** Returns the ID of the node on the host with this index. */
function idOf(index: number): string {
  const { name } = cluster.lab.host(index)
  const found = nodes.find(({ hostname }) => hostname === name)
  if (found === undefined) throw new Error(`no node ${name}`)
  return found.id
}

/** Waits until the manager at `index` lists the named node with the given manager status. */
function awaitManager(name: string, status: string, index: number): Promise<unknown> {
  return cluster.awaitNodes(
    (lines) => lines.some(({ hostname, manager }) => hostname === name && manager === status),
    { index },
  )
}

t.test('a worker can be promoted, demoted and promoted again', async (t) => {
  const promoted = await cluster.cli(1, 'node', 'promote', 'n4')
  t.equal(promoted.stdout, 'Node n4 promoted to a manager in the swarm.\n')
  t.match(
    promoted.stderr,
    /WARNING: A cluster with 4 managers tolerates no more manager failures than a cluster with 3/,
  )
  await awaitManager('n4', 'Reachable', 0)
  await waitFor({ what: 'response from the new manager', timeoutMs: 30_000 }, async () => {
    return (await cluster.cli(3, 'node', 'ls')).code === 0
  })
  t.ok(existsSync(join(cluster.agent(3).stateDirectory, 'raft')))
  t.equal(await cluster.must(0, 'node', 'promote', 'n4'), 'Node n4 is already a manager.')

  t.equal(await cluster.must(0, 'node', 'demote', 'n4'), 'Manager n4 demoted in the swarm.')
  await awaitManager('n4', '', 0)
  const state = cluster.agent(3).stateDirectory
  await waitFor({ what: 'removal of the manager state', timeoutMs: 30_000 }, () => {
    return !existsSync(join(state, 'raft')) && !existsSync(join(state, 'manager.key'))
  })
  const refused = await cluster.cli(3, 'node', 'ls')
  t.match(refused.stderr, /This node is not a swarm manager. Worker nodes can't be used to view/)
  t.equal(await cluster.must(0, 'node', 'demote', 'n4'), 'Node n4 is already a worker.')

  await cluster.must(0, 'node', 'promote', 'n4')
  await awaitManager('n4', 'Reachable', 0)
  await waitFor({ what: 'response from the new manager', timeoutMs: 30_000 }, async () => {
    return (await cluster.cli(3, 'node', 'ls')).code === 0
  })
  const logs = [0, 1, 2, 3].map((index) => cluster.agent(index).log()).join('\n')
  t.notMatch(logs, /WARN +(peer\.(message-)?refused|manager\.doubted)/, 'no false alarm')
  t.match(cluster.agent(3).log(), new RegExp(`manager.opened .*member=${idOf(3)}.2`))
  await cluster.must(0, 'node', 'demote', 'n4')
  await awaitManager('n4', '', 0)
})

t.test('a demoted leader transfers leadership first', async (t) => {
  const leader = await cluster.leader()
  const other = [0, 1, 2].find((index) => index !== leader) ?? 0
  const { name } = cluster.lab.host(leader)
  await cluster.must(leader, 'node', 'demote', name)
  await cluster.must(other, 'config', 'create', 'after-demotion', '/etc/hostname')
  await awaitManager(name, '', other)
  t.not(await cluster.leader(other), leader)
  await cluster.must(other, 'node', 'promote', name)
  await awaitManager(name, 'Reachable', other)
  // The others can list the node as reachable shortly before it serves commands itself.
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'), {
    index: leader,
  })
})

t.test(
  'unsafe removals are rejected with the messages of Swarm, node names and hints',
  async (t) => {
    const text = async (...args: readonly string[]): Promise<string> => {
      const ended = await cluster.cli(0, ...args)
      t.equal(ended.code, 1, args.join(' '))
      return ended.stderr.trim()
    }
    const precondition = 'Error response from daemon: rpc error: code = FailedPrecondition desc ='
    t.equal(
      await text('node', 'rm', 'n4'),
      `${precondition} node n4 is not down and can't be removed\nRun "agent node exec n4 agent leave" and wait until the node is down, or add --force to remove it now.`,
    )
    for (const force of [[], ['--force']]) {
      t.equal(
        await text('node', 'rm', ...force, 'n2'),
        `${precondition} node n2 is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal\nRun "agent node demote n2" first.`,
      )
    }
    t.match(
      await text('leave'),
      /^Error response from daemon: You are attempting to leave the swarm on a node that is participating as a manager\. The only way to restore/,
    )
    t.equal(await text('node', 'rm', 'nope'), 'Error response from daemon: node nope not found')
    t.equal(await text('node', 'demote', 'nope'), 'Error response from daemon: node nope not found')
  },
)

t.test('a leader that stops gracefully transfers leadership before it exits', async (t) => {
  const leader = await cluster.leader()
  const other = [0, 1, 2].find((index) => index !== leader) ?? 0
  const write = (count: number): Promise<unknown> =>
    cluster.agent(other).json({
      method: 'POST',
      path: '/configs/create',
      body: { Name: `w${count}`, Data: 'eA==' },
    })
  await write(0)
  let isOver = false
  let longestMs = 0
  const writing = (async () => {
    for (let count = 1; !isOver; count++) {
      const beganMs = performance.now()
      await write(count)
      longestMs = Math.max(longestMs, performance.now() - beganMs)
    }
  })()
  const stopped = cluster
    .agent(leader)
    .stop()
    .finally(() => {
      isOver = true
    })
  await Promise.all([stopped, writing])
  t.comment(`the longest write took ${Math.round(longestMs)} ms`)
  t.match(cluster.agent(leader).log(), /raft\.transfer-started/)
  await cluster.must(other, 'config', 'create', 'while-away', '/etc/hostname')
  await cluster.agent(leader).start()
  await awaitManager(cluster.lab.host(leader).name, 'Reachable', other)
  t.match(
    await cluster.must(leader, 'config', 'ls'),
    /while-away/,
    'the restarted manager has caught up',
  )
})

t.test('the cluster recovers after all managers are restarted', async (t) => {
  await Promise.all([0, 1, 2].map((index) => cluster.agent(index).stop()))
  await Promise.all([0, 1, 2].map((index) => cluster.agent(index).start()))
  const lines = await cluster.awaitNodes((all) => all.every(({ status }) => status === 'Ready'))
  t.equal(lines.length, 4)
  t.match(await cluster.must(1, 'config', 'ls'), /while-away/)
})

/** Returns the API request that performs the operation. */
function requestOf(name: string, act: Act): { method: string; path: string; body?: unknown } {
  if (act.type === 'read') return { method: 'GET', path: `/configs/${name}` }
  if (act.type === 'remove') return { method: 'DELETE', path: `/configs/${act.target.id}` }
  const { value } = act
  const initial = act.type === 'create' ? value : act.target.initial
  const body = { Name: name, Data: btoa(initial), Labels: { value } }
  if (act.type === 'create') return { method: 'POST', path: '/configs/create', body }
  const { id, version } = act.target
  return { method: 'POST', path: `/configs/${id}/update?version=${version}`, body }
}

let turn = 0

/** Performs the operation through the API, using each manager in turn. */
async function askApi(name: string, act: Act): Promise<Answer> {
  const asked = { headers: { 'Skep-Read': 'strict' }, timeoutMs: 15_000, ...requestOf(name, act) }
  const answer = await cluster
    .agent(turn++ % 3)
    .request(asked)
    .catch((error: NodeJS.ErrnoException) => error)
  // A refused connection means that the request was never sent. After any other error, the outcome
  // is unknown.
  if (answer instanceof Error) return answer.code === 'ECONNREFUSED' ? 'untried' : undefined
  const { status, body } = answer
  if (act.type === 'read') {
    if (status === 404) return { seen: undefined }
    if (status !== 200) return 'untried'
    const { ID: id, Version, Spec } = JSON.parse(body)
    const { Data, Labels } = Spec
    return { seen: { id, version: Version.Index, initial: atob(Data), value: Labels.value } }
  }
  if (status < 300) return 'done'
  if (status === 409) return 'already-exists'
  if (status === 404) return 'not-found'
  return /out of sequence/.test(body) ? 'out-of-sequence' : undefined
}

t.test(
  'responses, including errors, stay consistent while leaders are disconnected and killed',
  async (t) => {
    const recording = recordClients(askApi, 2)
    const another = async (leader: number): Promise<number> => {
      const other = [0, 1, 2].find((index) => index !== leader) ?? 0
      return waitFor({ what: 'another leader', timeoutMs: 30_000 }, async () => {
        const next = await cluster.leader(other).catch(() => leader)
        return next === leader ? undefined : next
      })
    }
    const first = await cluster.leader()
    cluster.lab.host(first).cut()
    const second = await another(first)
    cluster.lab.host(first).repair()
    await cluster.agent(second).kill()
    await another(second)
    await cluster.agent(second).start()
    const all = await recording.stop()
    const refused = all.filter(({ outcome }) => outcome === 'already-exists').length
    t.comment(`${all.length} operations, ${refused} name conflicts`)
    t.ok(refused > 0)
    t.equal(findObjectAnomaly(all), undefined)
    await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
  },
)

t.test('all nodes learn the new address of a manager that has moved', async (t) => {
  const leader = await cluster.leader()
  const moved = [0, 1, 2].find((index) => index !== leader) ?? 0
  const host = cluster.lab.host(moved)
  const [address, at] = ['10.99.0.77', '10.99.0.77:2377']
  await cluster.agent(moved).stop()
  const change = async (from: string, to: string): Promise<void> => {
    await host.run(['ip', 'addr', 'del', `${from}/24`, 'dev', 'eth0'])
    await host.run(['ip', 'addr', 'add', `${to}/24`, 'dev', 'eth0'])
  }
  await change(host.address, address)
  const [engine] = cluster.engines.slice(moved)
  if (engine === undefined) throw new Error('no engine')
  const agent = new Agent(host, {
    engine,
    flags: ['--listen-addr', at, '--advertise-addr', address],
  })
  await agent.start()
  t.teardown(() => agent.stop())
  const managers = async (index: number): Promise<readonly string[]> => {
    const info = (await cluster.agent(index).json({ path: '/info' })) as {
      Swarm: { RemoteManagers: { Addr: string }[] }
    }
    return info.Swarm.RemoteManagers.map(({ Addr }) => Addr)
  }
  for (const index of [leader, 3]) {
    await waitFor({ what: 'propagation of the new address', timeoutMs: 30_000 }, async () => {
      return (await managers(index)).includes(at)
    })
  }
  await awaitManager(host.name, 'Reachable', leader)
  const rest = [0, 1, 2].filter((index) => index !== leader && index !== moved)
  await cluster.agent(rest[0] ?? 0).stop()
  await cluster.must(leader, 'config', 'create', 'by-two', '/etc/hostname')
  t.pass('two managers form a quorum using the new address')
  await cluster.agent(rest[0] ?? 0).start()
  await agent.stop()
  await change(address, host.address)
  await cluster.agent(moved).start()
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'), {
    index: leader,
  })
})

t.test('a manager that leaves by force no longer counts toward quorum', async (t) => {
  const leader = await cluster.leader()
  const { name } = cluster.lab.host(leader)
  const other = [0, 1, 2].find((index) => index !== leader) ?? 0
  t.equal(await cluster.must(leader, 'leave', '--force'), 'Node left the swarm.')
  await cluster.awaitNodes(
    (all) =>
      all.some((line) => line.hostname === name && line.status === 'Down' && line.manager === ''),
    { index: other },
  )
  t.equal(await cluster.must(other, 'node', 'rm', name), name)
  const last = [0, 1, 2].filter((index) => index !== leader)
  const info = (await cluster.agent(other).json({ path: '/info' })) as { Warnings: string[] | null }
  t.match(info.Warnings?.join(), /A cluster with two managers cannot tolerate a manager failure/)
  await cluster.must(
    other,
    'node',
    'demote',
    cluster.lab.host(last.find((i) => i !== other) ?? 0).name,
  )
  await waitFor({ what: 'a single member', timeoutMs: 30_000 }, async () => {
    return (await cluster.nodes(other)).filter(({ manager }) => manager !== '').length === 1
  })
  const demoted = await cluster.cli(other, 'node', 'demote', cluster.lab.host(other).name)
  t.equal(
    demoted.stderr.trim(),
    'Error response from daemon: rpc error: code = FailedPrecondition desc = attempting to demote the last manager of the swarm\nFirst promote another node that all nodes can reach, with "agent node promote NODE".',
  )
  const leave = await cluster.cli(other, 'leave')
  t.equal(
    leave.stderr.trim(),
    'Error response from daemon: You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message.',
  )
})
