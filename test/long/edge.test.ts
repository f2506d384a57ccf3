// Tests edge nodes behind NAT and on links with high latency, low bandwidth and packet loss. The
// hosts use Reno congestion control, which slows down after every loss.

import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { openCluster } from '../e2e/support/cluster.ts'
import { shell } from '../e2e/support/one-node.ts'
import { agentCommand } from '../support/agent.ts'
import { waitFor } from '../support/wait.ts'

const thin = { bitsPerSecond: 2_000_000, delayMs: 100, loss: 0.02 }
const cluster = await openCluster(t, {
  managers: 3,
  workers: 0,
  spares: 1,
  lab: { congestion: 'reno' },
})
const edge = 3
const edgeHost = cluster.lab.host(edge)

/** Polls `agent node ls` for the given time, and returns the unhealthy node states of each poll. */
async function pollTrouble(seconds: number): Promise<readonly (readonly string[])[]> {
  const polls: string[][] = []
  const until = Date.now() + seconds * 1_000
  while (Date.now() < until) {
    polls.push(
      (await cluster.nodes())
        .filter(({ status, manager }) => status !== 'Ready' || manager === 'Unreachable')
        .map(({ hostname, status, manager }) => `${hostname} ${status} ${manager}`),
    )
  }
  return polls
}

async function trouble(seconds: number): Promise<readonly string[]> {
  return (await pollTrouble(seconds)).flat()
}

/** Creates a config with the given amount of incompressible data. */
async function createConfig(name: string, bytes: number): Promise<void> {
  const file = join(cluster.lab.directory, name)
  writeFileSync(file, randomBytes(bytes))
  // On a busy machine, the cluster may briefly have no leader.
  await waitFor({ what: `config ${name}`, timeoutMs: 20_000 }, async () => {
    const { code, stderr } = await cluster.cli(0, 'config', 'create', name, file)
    return code === 0 || stderr.includes('already exists')
  })
}

t.test('a manager keeps working with a thousand half-open connections', async (t) => {
  const { address } = cluster.lab.host(0)
  const source = `const { connect } = require('node:net')
    let count = 0
    const tell = () => ++count === 1000 && console.log('all')
    const later = () => setTimeout(again, 1000)
    const again = () => connect(2377, '${address}', tell).on('error', () => {}).on('close', later)
    for (let at = 0; at < 1000; at++) again()`
  // The limit is fair between sources, so the crowd must not share the address of the client below.
  const crowd = cluster.lab.host(0).start('crowd', [process.execPath, '-e', source])
  await waitFor({ what: 'a thousand connections', timeoutMs: 20_000 }, () =>
    crowd.log().includes('all'),
  )
  t.same(await trouble(5), [])
  await createConfig('crowded', 1_000)
  // A new connection must get through even though the limit on pending handshakes is constantly
  // reached.
  const token = await cluster.must(0, 'token', 'worker', '-q')
  const wrong = `${token.split('-').slice(0, 4).join('-').slice(0, -4)}aaaa`
  const { stderr } = await cluster.cli(edge, 'swarm', 'join', '--token', wrong, `${address}:2377`)
  t.match(
    stderr,
    'A valid join token is necessary to join this cluster',
    'the manager processed the request',
  )
  await crowd.kill()
})

t.test('a worker behind NAT joins although it cannot accept connections', async (t) => {
  edgeHost.putBehindNat()
  const page = `http://${edgeHost.publicAddress}:2377/`
  await t.rejects(cluster.lab.host(0).fetch(page, 2_000), /timed out|No route|refused/i)
  await cluster.must(edge, 'join', await cluster.must(0, 'token', 'worker', '-q'))
  await cluster.awaitNodes(
    (lines) => lines.length === 4 && lines.every(({ status }) => status === 'Ready'),
  )
  const pinned = ['--constraint', `node.hostname==${edgeHost.name}`]
  await cluster.must(
    0,
    'service',
    'create',
    '--detach',
    '--name',
    'far',
    ...pinned,
    shell,
    'sleep',
    '100000',
  )
  await cluster.awaitRunning('far', 1)
})

t.test('a worker stays Ready while its slow link is saturated', async (t) => {
  await edgeHost.addSlowLink(thin)
  const noise = ['sh', '-c', 'while :; do head -c 30000 /dev/urandom | base64; sleep 0.1; done']
  const here = ['--constraint', `node.hostname==${edgeHost.name}`]
  await cluster.must(
    0,
    'service',
    'create',
    '--detach',
    '--name',
    'noisy',
    ...here,
    shell,
    ...noise,
  )
  await cluster.awaitRunning('noisy', 1)
  const logs = cluster.lab
    .host(0)
    .start('logs', [
      ...agentCommand(),
      ...['--host', cluster.agent(0).url, 'service', 'logs', '--follow', 'noisy'],
    ])
  const source = `require('node:net').createServer((socket) => {
    const more = () => { while (socket.write(Buffer.alloc(65536))); }
    socket.on('drain', more).on('error', () => {})
    more()
  }).listen(8000, '0.0.0.0')`
  cluster.lab.host(0).start('source', [process.execPath, '-e', source])
  const drink = edgeHost.run(
    ...([
      [
        'sh',
        '-c',
        `exec 3<>/dev/null; timeout 40 bash -c 'cat </dev/tcp/${cluster.lab.host(0).address}/8000 >/dev/null'; true`,
      ],
      60_000,
    ] as const),
  )
  const names = ['big1', 'big2']
  for (const name of names) await createConfig(name, 500_000)
  const configs = names.flatMap((name) => ['--config', name])
  const pinned = ['--constraint', `node.hostname==${edgeHost.name}`]
  const beganMs = Date.now()
  await cluster.must(
    ...([
      0,
      'service',
      'create',
      '--detach',
      '--name',
      'heavy',
      ...pinned,
      ...configs,
      shell,
    ] as const),
    ...['sleep', '100000'],
  )
  t.same(await trouble(30), [])
  t.ok(logs.isRunning, 'logs are followed')
  t.comment(`${logs.log().length} bytes of logs arrived`)
  t.ok(logs.log().length > 100_000)
  await cluster.awaitRunning('heavy', 1, { timeoutMs: 120_000 })
  t.comment(`the task with 1 MB of configs ran after ${Date.now() - beganMs} ms`)
  const lost = /session\.lost.*(no message from manager|no answer|no response|were lost)/
  t.notMatch(cluster.agent(edge).log(), lost, 'the session never timed out')
  await drink
  await logs.stop()
  await cluster.must(0, 'service', 'rm', 'noisy')
})

t.test('a manager on a slow link causes no election', async (t) => {
  const place = (await cluster.leader()) === 1 ? 2 : 1
  await cluster.lab.host(place).addSlowLink(thin)
  // Only elections after this point can be caused by the link.
  const leader = await cluster.leader()
  const mark = [0, 1, 2].map((index) => cluster.agent(index).log().length)
  for (let count = 0; count < 10; count++) await createConfig(`c${count}`, 200_000)
  // If a retransmission is lost too, TCP delivers nothing for seconds, and the leader rightly says so.
  const silent = `${cluster.lab.host(place).name} Ready Unreachable`
  const polls = await pollTrouble(20)
  t.same(
    polls.flat().filter((state) => state !== silent),
    [],
  )
  t.ok(polls.flat().length < polls.length / 4, 'the transfer does not block the heartbeats')
  await waitFor({ what: 'the last config on the slow manager', timeoutMs: 60_000 }, async () => {
    return (await cluster.must(place, 'config', 'ls', '--format', '{{.Name}}')).includes('c9')
  })
  for (const index of [0, 1, 2]) {
    const log = cluster.agent(index).log().slice(mark[index])
    // The slow manager's pre-votes are rejected and do no harm.
    t.notMatch(log, /raft\.role role=(candidate|leader)/, `no election by manager ${index + 1}`)
  }
  t.equal(await cluster.leader(), leader)
})
