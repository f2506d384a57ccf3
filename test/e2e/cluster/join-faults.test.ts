// Tests joins that must fail. Each time, the node reports the reason and keeps no state from the
// attempt. The file also tests joining with the docker CLI and across protocol versions.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Agent, sourceCommand } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { waitFor } from '../../support/wait.ts'
import { type NodeLine, openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 1, workers: 0, spares: 2 })
const spare = cluster.agent(1)
const { address } = cluster.lab.host(0)
const worker = await cluster.must(0, 'token', 'worker', '-q')
const manager = await cluster.must(0, 'token', 'manager', '-q')

/** Returns the token in Swarm's format, without the manager addresses. */
function bare(token: string): string {
  return token.split('-').slice(0, 4).join('-')
}

function isManaging({ manager: is }: NodeLine): boolean {
  return is === 'Leader' || is === 'Reachable'
}

/**
 * Runs a join that must fail, checks that it leaves no state behind, and returns the error message.
 */
async function refused(t: Test, ...args: readonly string[]): Promise<string> {
  const ended = await spare.cli('join', ...args)
  t.equal(ended.code, 1, `${ended.stdout}${ended.stderr}`)
  for (const name of ['node.state', 'node.key', 'manager.key', 'members.state', 'raft']) {
    t.notOk(existsSync(join(spare.stateDirectory, name)), name)
  }
  const info = (await spare.json({ path: '/info' })) as { Swarm: { LocalNodeState: string } }
  t.equal(info.Swarm.LocalNodeState, 'inactive')
  return ended.stderr.trim()
}

t.test('malformed tokens and tokens of another cluster are rejected', async (t) => {
  for (const token of ['SWMTKN-1-bad', bare(worker).slice(0, -3)]) {
    t.match(
      await refused(t, token, `${address}:2377`),
      /^Error response from daemon: invalid join token: .*"agent token worker"/,
    )
  }
  const foreign =
    'SWMTKN-1-0ylieng8i6egc0gbhqfprvuf66xfybwofsh4vqqi1ouiox6xe9-1byhgnbnny5zlyk215nhft0fk'
  t.match(
    await refused(t, foreign, `${address}:2377`),
    /^Error response from daemon: remote CA does not match fingerprint. Expected: 268f1daac122d1d1/,
  )
  t.match(
    await refused(t, `${bare(worker).slice(0, -4)}aaaa`, `${address}:2377`),
    /^Error response from daemon: rpc error: code = InvalidArgument desc = A valid join token is necessary to join this cluster\n.*"agent token worker"/,
  )
})

t.test(
  'a join fails when the address refuses connections, is unreachable or is missing',
  async (t) => {
    const { address: own } = cluster.lab.host(1)
    t.match(
      await refused(t, bare(worker), `${own}:2999`),
      new RegExp(`cannot connect to ${own}:2999: connection refused`),
    )
    t.match(
      await refused(t, bare(worker), '10.99.0.99:2377'),
      /10\.99\.0\.99:2377.*(no route to host|did not respond within)/,
    )
    t.match(await refused(t, bare(worker)), /does not contain a manager address/)
  },
)

t.test('a manager cannot join if its own address is unreachable or in use', async (t) => {
  t.match(
    await refused(t, manager, '--advertise-addr', '10.99.0.98:2377'),
    /could not connect to prospective new cluster member using its advertised address: .*10\.99\.0\.98:2377/,
  )
  const { address: own } = cluster.lab.host(1)
  const program = `require('node:net').createServer().listen(2377, '${own}')`
  const taker = cluster.lab.host(1).start('taker', [process.execPath, '-e', program])
  await waitFor({ what: 'listener on 2377', timeoutMs: 10_000 }, async () => {
    const ended = await cluster.lab.host(1).run(['ss', '-ltn'])
    return ended.stdout.includes(':2377')
  })
  t.match(await refused(t, manager), /cannot listen on \S+:2377: the address is in use/)
  const init = await spare.cli('init')
  t.equal(init.code, 1)
  t.match(init.stderr, /cannot listen on \S+:2377: the address is in use/)
  await taker.kill()
  t.same(
    (await cluster.nodes()).map(({ hostname }) => hostname),
    ['n1'],
    'no node was added',
  )
})

t.test(
  'a rotated token is rejected, and the new token works even if it lists dead addresses',
  async (t) => {
    const text = await cluster.must(0, 'token', 'worker', '--rotate')
    t.match(text, /^Successfully rotated worker join token\./)
    const fresh = await cluster.must(0, 'token', 'worker', '-q')
    t.not(fresh, worker)
    t.match(await refused(t, worker), /A valid join token is necessary to join this cluster/)
    const [, , digest, secret] = fresh.split('-')
    const several = `SWMTKN-1-${digest}-${secret}-10.99.0.99,10.99.0.98:2399,${address}`
    t.equal(await spare.mustCli('join', several), 'This node joined a swarm as a worker.')
    await spare.mustCli('leave')
  },
)

t.test('docker swarm join adds workers and managers', async (t) => {
  const host = { host: spare.url }
  const shown = await mustDocker({ host: cluster.agent(0).url }, 'swarm', 'join-token', 'worker')
  t.match(shown, /docker swarm join --token SWMTKN-1-\S+ \S+:2377/)
  const rotated = await mustDocker(
    { host: cluster.agent(0).url },
    ...['swarm', 'join-token', '-q', '--rotate', 'worker'],
  )
  const join = (token: string): Promise<string> =>
    mustDocker(host, 'swarm', 'join', '--token', token, `${address}:2377`)
  t.equal(await join(rotated), 'This node joined a swarm as a worker.')
  const again = await docker(host, 'swarm', 'join', '--token', rotated, `${address}:2377`)
  t.equal(
    again.stderr.trim(),
    'Error response from daemon: This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.',
  )
  t.equal(await mustDocker(host, 'swarm', 'leave'), 'Node left the swarm.')
  t.equal(await join(bare(manager)), 'This node joined a swarm as a manager.')
  await cluster.awaitNodes((lines) => lines.some((line) => line.manager === 'Reachable'))
})

t.test('without quorum, a join fails and reports the reason', async (t) => {
  await spare.kill()
  const ended = await cluster.cli(2, 'join', manager)
  t.equal(ended.code, 1)
  t.match(ended.stderr, /The swarm does not have a leader/)
  const refusals =
    cluster
      .agent(0)
      .log()
      .match(/peer\.refused.*no-leader/g) ?? []
  t.ok(refusals.length > 1, 'the node has waited for an election')
  await spare.start()
  // The managers are electing a leader and may still process the first attempt. Both attempts use
  // the same node ID and keys, so their order does not matter.
  await cluster.must(2, 'join', manager)
  const lines = await cluster.awaitNodes(
    (all) => all.filter(({ manager: is }) => is === 'Reachable').length === 2,
  )
  t.equal(lines.filter(({ hostname }) => hostname === 'n3').length, 1, 'the node is listed once')
  t.equal(lines.filter(({ hostname }) => hostname === '').length, 0, 'no nameless node is listed')
})

/**
 * Replaces the agent on a host with one that supports the given protocol versions and uses the same
 * state.
 */
async function startOther(index: number, versions: string): Promise<Agent> {
  await cluster.agent(index).stop()
  const engine = cluster.engines[index]
  const preload = join(import.meta.dirname, '../../support/programs/other-protocol.program.ts')
  const [node = '', ...args] = sourceCommand
  const other = new Agent(cluster.lab.host(index), {
    ...(engine === undefined ? {} : { engine }),
    command: [node, '--import', preload, ...args],
    env: { AGENT_PROTOCOL: versions },
  })
  await other.start()
  return other
}

t.test(
  'agents with different protocol versions form one cluster, whichever connects or leads',
  async (t) => {
    // As in a rolling upgrade, one manager restarts with a newer version.
    const newer = await startOther(1, '1-2')
    await cluster.awaitNodes((lines) => lines.filter(isManaging).length === 3)
    const create = ['service', 'create', '--detach', '--mode', 'global', '--name', 'all']
    await cluster.must(0, ...create, shell)
    await cluster.awaitRunning('all', 3)
    // A leader that stops transfers leadership to either of the others, so this repeats until the
    // newer manager leads.
    await waitFor({ what: 'newer leader', timeoutMs: 120_000 }, async () => {
      const leader = await cluster.leader(1)
      if (leader !== 1) await cluster.agent(leader).restart()
      return leader === 1
    })
    await cluster.awaitNodes((lines) => lines.filter(isManaging).length === 3)
    await cluster.must(0, 'service', 'update', '--detach', '--force', 'all')
    await cluster.awaitRunning('all', 3, { index: 2 })
    await cluster.must(2, 'leave', '--force')
    await cluster.awaitNodes((lines) => lines.filter(isManaging).length === 2)
    const own = `${cluster.lab.host(1).address}:2377`
    await cluster.must(2, 'join', bare(await newer.mustCli('token', 'worker', '-q')), own)
    await cluster.awaitNodes(
      (lines) => lines.filter(({ status }) => status === 'Ready').length === 3,
    )
    await cluster.awaitRunning('all', 3)
    t.pass('an older agent has joined through a newer agent and runs tasks')
  },
)

t.test(
  'agents without a common protocol version report the versions that they support',
  async (t) => {
    await cluster.must(2, 'leave')
    const other = await startOther(2, '2-3')
    const token = await cluster.must(0, 'token', 'worker', '-q')
    const ended = await other.cli('join', bare(token), `${address}:2377`)
    t.equal(ended.code, 1)
    const range = 'agent \\S+ speaks protocol versions'
    const why = `no common protocol version: the local ${range} 2 to 3, and the remote ${range} 1 to 1; upgrade the older`
    t.match(ended.stderr, new RegExp(why))
    t.notOk(existsSync(join(other.stateDirectory, 'node.state')), 'the failed join left no state')
    const through = `${cluster.lab.host(1).address}:2377`
    t.equal(
      await other.mustCli('join', bare(token), through),
      'This node joined a swarm as a worker.',
      'the agent can join through a manager with a common version',
    )
  },
)
