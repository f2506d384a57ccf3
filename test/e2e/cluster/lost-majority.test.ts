// Tests recovery from a single manager after quorum is lost. It also tests nodes that return after
// they were removed, demoted, copied, or excluded by a recovery.

import { cpSync, rmSync } from 'node:fs'
import t from 'tap'
import { mustDocker } from '../../support/docker-cli.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 3, workers: 2 })
await cluster.must(0, 'service', 'create', '--detach', '--name', 'web', '--replicas', '5', web1)
await cluster.awaitRunning('web', 5)

interface Swarm {
  readonly LocalNodeState: string
  readonly ControlAvailable: boolean
  readonly Error: string
}

async function swarmOf(index: number): Promise<Swarm> {
  return ((await cluster.agent(index).json({ path: '/info' })) as { Swarm: Swarm }).Swarm
}

/** Waits until the node reports an error that matches `text`. */
function awaitError(index: number, text: RegExp): Promise<unknown> {
  let last: unknown
  return waitFor(
    { what: `error on node ${index}`, timeoutMs: 60_000, describe: () => JSON.stringify(last) },
    async () => {
      const swarm = await swarmOf(index)
      last = swarm
      return swarm.LocalNodeState === 'error' && text.test(swarm.Error)
    },
  )
}

/** Waits until the node is a worker without an error. */
function awaitWorker(index: number): Promise<unknown> {
  return waitFor({ what: `node ${index} as a worker`, timeoutMs: 60_000 }, async () => {
    const swarm = await swarmOf(index)
    return swarm.LocalNodeState === 'active' && !swarm.ControlAvailable
  })
}

/** Waits until no container runs on the host. */
function awaitIdle(index: number): Promise<unknown> {
  return waitFor({ what: `idle engine ${index}`, timeoutMs: 60_000 }, async () => {
    return (await mustDocker({ host: cluster.engines[index]?.url ?? '' }, 'ps', '-q')) === ''
  })
}

t.test(
  'a removed node that returns reports its removal, stops its tasks and can join again',
  async (t) => {
    await cluster.agent(4).kill()
    await cluster.awaitNodes((lines) =>
      lines.some(({ hostname, status }) => hostname === 'n5' && status === 'Down'),
    )
    await cluster.must(0, 'node', 'rm', 'n5')
    await cluster.agent(4).start()
    await awaitError(4, /is not a member of this cluster.*agent leave --force/)
    const remedy = /Swarm: error\n.*Error: .*is not a member of this cluster.*agent leave --force/s
    t.match(await cluster.must(4, 'info'), remedy)
    t.match(await mustDocker({ host: cluster.agent(4).url }, 'info'), remedy)
    await awaitIdle(4)
    t.match(
      cluster.agent(0).log() + cluster.agent(1).log() + cluster.agent(2).log(),
      /peer\.refused .*not a member of this cluster/,
    )
    await cluster.must(4, 'leave', '--force')
    await cluster.must(4, 'join', await cluster.must(1, 'token', 'worker', '-q'))
    await cluster.awaitNodes((lines) =>
      lines.some(({ hostname, status }) => hostname === 'n5' && status === 'Ready'),
    )
  },
)

t.test('a manager that was demoted while offline returns as a worker', async (t) => {
  const leader = await cluster.leader()
  const away = [0, 1, 2].find((index) => index !== leader) ?? 0
  const { name } = cluster.lab.host(away)
  await cluster.agent(away).kill()
  await cluster.must(leader, 'node', 'demote', name)
  await cluster.agent(away).start()
  await cluster.awaitNodes(
    (lines) => lines.some((line) => line.hostname === name && line.status === 'Ready'),
    { index: leader },
  )
  await awaitWorker(away)
  await cluster.must(leader, 'node', 'promote', name)
  await cluster.awaitNodes(
    (lines) => lines.some((line) => line.hostname === name && line.manager === 'Reachable'),
    { index: leader },
  )
  t.pass('the node can be promoted again')
})

t.test(
  'when two nodes run with copies of one state directory, the second reports an error',
  async (t) => {
    const [one, two] = [cluster.agent(3), cluster.agent(4)]
    await cluster.must(4, 'leave')
    await two.stop()
    await one.stop()
    rmSync(two.stateDirectory, { recursive: true })
    cpSync(one.stateDirectory, two.stateDirectory, { recursive: true })
    await one.start()
    await waitFor({ what: 'session', timeoutMs: 30_000 }, () =>
      /session\.open/.test(one.currentLog()),
    )
    await two.start()
    await awaitError(4, /this machine is a clone of node .*agent leave --force/)
    await awaitIdle(4)
    t.equal((await swarmOf(3)).LocalNodeState, 'active')
    await cluster.must(4, 'leave', '--force')
    await cluster.must(4, 'join', await cluster.must(0, 'token', 'worker', '-q'))
    await cluster.awaitNodes(
      (lines) => lines.filter(({ status }) => status === 'Ready').length === 5,
    )
    await cluster.awaitRunning('web', 5)
  },
)

t.test('recovery is rejected while the cluster has a leader', async (t) => {
  for (const args of [['recover'], ['init', '--force-new-cluster']]) {
    const ended = await cluster.cli(0, ...args)
    t.equal(ended.code, 1)
    t.match(ended.stderr, /the managers have a leader/)
  }
})

t.test(
  'one manager recovers the cluster with all services, and the workers reconnect',
  async (t) => {
    await cluster.agent(1).kill()
    await cluster.agent(2).kill()
    await waitFor({ what: 'loss of the quorum', timeoutMs: 30_000 }, async () => {
      return (await swarmOf(0)).Error.includes('does not have a leader')
    })
    const dry = await cluster.must(0, 'recover', '--dry-run')
    t.match(dry, /would become the only manager, in epoch 2, with 1 service and [56] nodes/)
    t.match(dry, /Nothing was changed/)
    t.match((await swarmOf(0)).Error, /does not have a leader/)
    const done = await cluster.must(0, 'recover')
    t.match(done, /is now the only manager, in epoch 2/)
    const lines = await cluster.awaitNodes((all) =>
      ['n4', 'n5'].every((name) =>
        all.some(({ hostname, status }) => hostname === name && status === 'Ready'),
      ),
    )
    t.equal(lines.filter(({ manager }) => manager === 'Leader').length, 1)
    t.equal(lines.filter(({ manager }) => manager !== '').length, 1)
    await cluster.must(0, 'service', 'scale', '--detach', 'web=6')
    await cluster.awaitRunning('web', 6)
    await cluster.agent(0).restart()
    await cluster.awaitRunning('web', 6)
    t.equal((await cluster.nodes()).filter(({ manager }) => manager !== '').length, 1)
  },
)

t.test('a manager from before the recovery returns as a worker and can be promoted', async (t) => {
  await cluster.agent(1).start()
  await awaitWorker(1)
  await cluster.must(0, 'node', 'promote', 'n2')
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, manager }) => hostname === 'n2' && manager === 'Reachable'),
  )
  t.pass('the node is a manager in the new epoch')
})

t.test('--yes-the-others-are-gone recovers the cluster even though it has a leader', async (t) => {
  const ended = await cluster.cli(0, 'recover')
  t.match(
    ended.stderr,
    /if the other managers are permanently lost anyway, use --yes-the-others-are-gone/,
  )
  const gone = '--yes-the-others-are-gone'
  t.match(await cluster.must(0, 'recover', '--dry-run', gone), /in epoch 3.*Nothing was changed/s)
  t.match(await cluster.must(0, 'recover', gone), /is now the only manager, in epoch 3/)
  const lines = await cluster.awaitNodes((all) =>
    ['n4', 'n5'].every((name) =>
      all.some(({ hostname, status }) => hostname === name && status === 'Ready'),
    ),
  )
  t.equal(lines.filter(({ manager }) => manager !== '').length, 1)
  await awaitWorker(1)
  await cluster.awaitRunning('web', 6)
})
