// Tests that clients wait instead of failing while agents restart, and that the ports close when no
// agent follows. The cluster has two nodes, and no client ever retries.

import { copyFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import { agentCommand } from '../../support/agent.ts'
import { tail } from '../../support/daemon.ts'
import type { Host } from '../../support/lab.ts'
import { releasedCommand } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'
import { startTraffic } from '../support/traffic.ts'

t.setTimeout(400_000)

const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
const [n1, n2] = [cluster.lab.host(0), cluster.lab.host(1)]
const must = (...words: readonly string[]): Promise<string> => cluster.must(0, ...words)
const patience = { timeoutMs: 60_000 }

// The worker runs its own copy of the executable, which the tests replace.
const installed = join(n2.directory, 'agent')
const good = `${installed}.good`
copyFileSync(present(agentCommand()[0], 'the executable'), installed)
await cluster.agent(1).stop()
await cluster.start(1, [installed])

// BusyBox has no UDP server, so the host's Node and its libraries are mounted into the container.
const serverProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (data, from) => socket.send(data, from.port, from.address)).bind(5000)
require('node:http').createServer((_, response) => setTimeout(() => response.end('version 1 on ok'), 30)).listen(8080)
process.on('SIGTERM', () => process.exit(0))
`
const lent = [[dirname(process.execPath), '/lent'], ['/usr'], ['/lib'], ['/lib64']]
const create = (name: string, port: number, ...flags: readonly string[]): Promise<string> =>
  must(
    ...[
      'service',
      'create',
      '--detach',
      '--no-resolve-image',
      '--name',
      name,
      '--network',
      'net',
      ...flags,
    ],
    ...['-p', `${port}:8080`, '-p', `${port}:5000/udp`, '--label', `skep.host=${name}.lan:8080`],
    ...lent.flatMap(([from, to = from]) => ['--mount', `type=bind,src=${from},dst=${to},readonly`]),
    ...['--entrypoint', '/lent/node', web1, '-e', serverProgram],
  )
await must('swarm', 'update', '--acme', 'off')
await must('network', 'create', '--driver', 'overlay', 'net')
await create('everywhere', 8001, '--mode', 'global', '-p', '127.0.0.1:8003:8080')
await create('single', 8002, '--constraint', 'node.hostname==n2')
await cluster.awaitRunning('everywhere', 2)
const [single] = await cluster.awaitRunning('single', 1)
const containerPid = String(single?.Status.ContainerStatus?.PID)
for (const { address } of [n1, n2]) {
  for (const name of ['everywhere', 'single']) {
    const curl = ['curl', '-fsk', '--resolve', `${name}.lan:443:${address}`, `https://${name}.lan`]
    await waitFor({ what: `${name} at ${address}`, ...patience }, async () => {
      return (await n1.run(curl)).stdout.endsWith('ok')
    })
  }
}

const root = await must('host', 'ca')

type Client = () => Promise<readonly string[]>
let clientCount = 0

async function startQueries(
  host: Host,
  words: readonly string[],
  prefix: readonly string[] = [],
): Promise<Client> {
  const program = join(import.meta.dirname, 'queries.program.ts')
  const running = host.start(`queries-${++clientCount}`, [
    ...prefix,
    process.execPath,
    '--no-warnings',
    program,
    ...words,
  ])
  const describe = (): string => running.log()
  await waitFor({ what: words.join(' '), describe, ...patience }, () =>
    running.log().includes('started'),
  )
  return async () => {
    await running.stop(30_000)
    const { lost } = JSON.parse(running.log().trim().split('\n').at(-1) ?? '') as { lost: string[] }
    return lost.map((why) => `${words.join(' ')}: ${why}`)
  }
}

async function startRequests(
  host: Host,
  url: string,
  kind: 'fresh' | 'kept',
  name?: string,
): Promise<Client> {
  const site = name === undefined ? {} : { site: [name, root] as const }
  const { stop } = await startTraffic(host, {
    url,
    kind,
    ratePerSecond: name === undefined ? 20 : 5,
    sentMin: 1,
    ...site,
  })
  return async () => (await stop()).lost.map(({ why }) => `${url} ${kind} ${name ?? ''}: ${why}`)
}

const inContainer = ['nsenter', '--net', '--target', containerPid]

async function expectNoFailure(
  t: Test,
  starting: readonly (() => Promise<Client>)[],
  act: () => Promise<void>,
): Promise<void> {
  const clients: Client[] = []
  t.teardown(() => Promise.allSettled(clients.map((stop) => stop())))
  // On a slow machine, clients that start together would miss their time limit.
  for (const start of starting) clients.push(await start())
  const tasks = await cluster.tasks()
  await act()
  const failures = (await Promise.all(clients.map((stop) => stop()))).flat()
  if (failures.length > 0) for (const agent of cluster.agents) t.comment(tail(agent.log()))
  t.same(failures, [], 'no client has failed')
  t.same(await cluster.tasks(), tasks, 'no task was replaced')
}

async function awaitNoHolder(host: Host): Promise<void> {
  await waitFor({ what: `end of the holder on ${host.name}`, ...patience }, async () => {
    return (
      (await host.run(['sh', '-c', 'grep -qx skep-sockets /proc/[0-9]*/comm && echo found']))
        .stdout === ''
    )
  })
}

/** Replaces the worker's executable with a script, and keeps the real one. */
function installScript(script: string): void {
  renameSync(installed, good)
  writeFileSync(installed, `#!/bin/sh\n${script}\n`, { mode: 0o755 })
}

async function isPortOpen(): Promise<boolean> {
  return (await n2.run(['ss', '-Hltun', 'sport = :8002'])).stdout !== ''
}

t.test('no client fails while the leader and the worker restart in turn', async (t) => {
  const clients = [
    () => startRequests(n2, `http://${n1.address}:8002/`, 'fresh'),
    () => startRequests(n1, `http://${n2.address}:8001/`, 'fresh'),
    () => startRequests(n1, 'http://127.0.0.1:8003/', 'fresh'),
    () => startRequests(n2, `https://${n1.address}/`, 'fresh', 'single.lan'),
    () => startRequests(n1, `https://${n2.address}/`, 'kept', 'everywhere.lan'),
    () => startQueries(n2, ['udp-fresh', n1.address, '8002']),
    () => startQueries(n2, ['udp-kept', n1.address, '8002']),
    () => startQueries(n1, ['udp-fresh', n2.address, '8001']),
    () => startQueries(n2, ['dns-udp', '127.0.0.53', 'tasks.single'], inContainer),
    () => startQueries(n2, ['dns-tcp', '127.0.0.53', 'everywhere'], inContainer),
  ]
  await expectNoFailure(t, clients, async () => {
    for (const place of [0, 1]) {
      t.match(await cluster.cli(place, 'restart'), { code: 0, stdout: /^The agent has restarted/ })
    }
  })
  for (const host of [n1, n2]) await awaitNoHolder(host)
})

t.test('an executable that does not run is refused before anything stops', async (t) => {
  installScript('exit 3')
  const before = await cluster.agent(1).json({ path: '/skep/restart' })
  await t.rejects(cluster.must(1, 'restart'), { message: `${installed} exited with code 3` })
  t.same(await cluster.agent(1).json({ path: '/skep/restart' }), before)
  renameSync(good, installed)
})

t.test('clients wait for the next agent if the new executable crashes', async (t) => {
  const clients = [
    () => startRequests(n1, `https://${n2.address}/`, 'fresh', 'single.lan'),
    () => startQueries(n1, ['udp-kept', n2.address, '8002']),
    () => startQueries(n2, ['dns-udp', '127.0.0.53', 'single'], inContainer),
  ]
  await expectNoFailure(t, clients, async () => {
    installScript(`[ "$1" = daemon ] || exec ${good} "$@"; echo crashing >&2; kill -KILL $$`)
    const restarting = cluster.must(1, 'restart')
    await waitFor({ what: 'crash', ...patience }, () => cluster.agent(1).log().includes('crashing'))
    await cluster.agent(1).kill()
    renameSync(good, installed)
    await cluster.agent(1).start()
    t.match(await restarting, /^The agent has restarted/)
  })
  await awaitNoHolder(n2)
})

t.test(
  'the ports stay open during a restart by the init system, but not after a stop',
  async (t) => {
    const agent = cluster.agent(1)
    writeFileSync(`${agent.socket}.stop.restart`, '')
    await agent.stop()
    rmSync(`${agent.socket}.stop.restart`)
    t.ok(await isPortOpen())
    await agent.mustCli('stop', '--state-dir', agent.stateDirectory)
    await waitFor({ what: 'closed port', timeoutMs: 20_000 }, async () => !(await isPortOpen()))
    await agent.start()
    await waitFor({ what: 'open port', ...patience }, isPortOpen)
    await agent.stop()
    t.notOk(await isPortOpen())
  },
)

t.test('a released agent is reported as too old, and keeps running', async (t) => {
  const command = await releasedCommand(`${cluster.lab.directory}/released`, '5ce05ce3')
  await cluster.start(1, command)
  await t.rejects(cluster.must(1, 'restart'), /is too old to restart itself/)
  t.match(await cluster.agent(1).request({ path: '/_ping' }), { status: 200 })
})
