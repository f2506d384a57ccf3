// Tests that clients are served while agents restart or crash, that the traffic process is supervised,
// and that the ports close when no agent follows. The cluster has two nodes, and no client ever retries.

import { copyFileSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import { agentCommand } from '../../support/agent.ts'
import { tail } from '../../support/daemon.ts'
import { withSyscallFaults } from '../../support/fuzz/syscall-faults.ts'
import type { Host } from '../../support/lab.ts'
import { releasedCommand, selectReleases } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import {
  awaitEcho,
  awaitTrafficCount,
  echoService,
  holdConnections,
  trafficPids,
} from '../support/held-connections.ts'
import { startTraffic } from '../support/traffic.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 1, expectsBugs: true })
const [n1, n2] = [cluster.lab.host(0), cluster.lab.host(1)]
const must = (...words: readonly string[]): Promise<string> => cluster.must(0, ...words)
const patience = { timeoutMs: 60_000 }

// The worker runs its own copy of the executable, which the tests replace.
const installed = join(n2.directory, 'agent')
const good = `${installed}.good`
copyFileSync(present(agentCommand()[0], 'the executable'), installed)
await cluster.agent(1).stop()
await cluster.start(1, [installed])

const create = (name: string, port: number, ...flags: readonly string[]): Promise<string> =>
  must(...echoService(name, port, '--network', 'net', ...flags))
await must('swarm', 'update', '--acme', 'off')
await must('network', 'create', '--driver', 'overlay', 'net')
await create('everywhere', 8001, '--mode', 'global', '-p', '127.0.0.1:8003:8080')
await create('single', 8002, '--constraint', 'node.hostname==n2', '--label', 'skep.host.log=true')
await cluster.awaitRunning('everywhere', 2)
const [single] = await cluster.awaitRunning('single', 1)
const containerPid = String(single?.Status.ContainerStatus?.PID)
for (const name of ['everywhere', 'single']) await awaitEcho(name, [n1, n2])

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

const holdAll = (): Promise<Client> =>
  holdConnections(n1, { name: 'single', port: 8002, hosts: [n1, n2] })

/** Replaces the worker's executable with a script, and keeps the real one. */
function installScript(script: string): void {
  renameSync(installed, good)
  writeFileSync(installed, `#!/bin/sh\n${script}\n`, { mode: 0o755 })
}

async function isPortOpen(): Promise<boolean> {
  return (await n2.run(['ss', '-Hltun', 'sport = :8002'])).stdout !== ''
}

// Each restart has only a few clients, because they compete with the agents for the CPU.
const restarts = [
  {
    name: 'the leader restarts',
    place: 0,
    clients: [
      () => startRequests(n2, `http://${n1.address}:8002/`, 'fresh'),
      () => startRequests(n1, 'http://127.0.0.1:8003/', 'fresh'),
      () => startQueries(n2, ['udp-fresh', n1.address, '8001']),
    ],
  },
  {
    name: 'a worker restarts',
    place: 1,
    clients: [
      () => startRequests(n1, `https://${n2.address}/`, 'kept', 'everywhere.lan'),
      () => startRequests(n2, `http://${n1.address}:8001/`, 'fresh'),
      () => startQueries(n2, ['dns-tcp', '127.0.0.53', 'tasks.single'], inContainer),
    ],
  },
  {
    name: "the node of a service's only task restarts",
    place: 1,
    clients: [
      () => startRequests(n2, `http://${n1.address}:8002/`, 'fresh'),
      () => startQueries(n2, ['udp-fresh', n1.address, '8002']),
      () => startQueries(n2, ['udp-kept', n1.address, '8002']),
    ],
  },
]
for (const { name, place, clients } of restarts) {
  t.test(`no client fails while ${name}`, async (t) => {
    const before = await trafficPids(cluster.lab.host(place))
    await expectNoFailure(t, [...clients, holdAll], async () => {
      t.match(await cluster.must(place, 'restart'), /^The agent has restarted/)
    })
    t.same(await trafficPids(cluster.lab.host(place)), before, 'the traffic process was adopted')
  })
}

t.test('an executable that does not run is refused before anything stops', async (t) => {
  installScript('exit 3')
  const before = await cluster.agent(1).json({ path: '/skep/restart' })
  await t.rejects(cluster.must(1, 'restart'), { message: `${installed} exited with code 3` })
  t.same(await cluster.agent(1).json({ path: '/skep/restart' }), before)
  renameSync(good, installed)
})

t.test('clients are served until the next agent if the new executable crashes', async (t) => {
  const clients = [
    () => startRequests(n1, `https://${n2.address}/`, 'fresh', 'single.lan'),
    () => startQueries(n1, ['udp-kept', n2.address, '8002']),
    () => startQueries(n2, ['dns-udp', '127.0.0.53', 'single'], inContainer),
    holdAll,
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
})

t.test(
  'ports, domains and DNS work without any agent, and no access log line is lost',
  async (t) => {
    const clients = [
      holdAll,
      () => startQueries(n2, ['dns-udp', '127.0.0.53', 'single'], inContainer),
    ]
    await expectNoFailure(t, clients, async () => {
      // The manager goes first, so that it cannot mark the worker as down.
      for (const agent of cluster.agents) await agent.kill()
      for (const { address } of [n1, n2]) {
        t.match(await n1.fetch(`http://${address}:8002/`), /ok$/)
        const site = [
          '--resolve',
          `single.lan:443:${address}`,
          `https://single.lan/away-${address}`,
        ]
        t.match(await n1.run(['curl', '-fsSk', ...site]), { code: 0, stdout: /ok$/ })
      }
      await Promise.all(cluster.agents.map((agent) => agent.start()))
      await cluster.awaitAllReady()
    })
    await waitFor({ what: 'both lines of the access log', ...patience }, async () => {
      return (
        (await must('service', 'logs', '--access', 'single')).match(/GET \/away-/g)?.length === 2
      )
    })
  },
)

t.test('the traffic process has few privileges, no open file and no key', async (t) => {
  const [pid] = await trafficPids(n1)
  const { stdout } = await n1.run(['sh', '-c', `cat /proc/${pid}/task/*/status`])
  const valuesOf = (name: string) =>
    [...new Set(stdout.match(new RegExp(`(?<=^${name}:\\s).*`, 'gm')))].sort()
  t.same(valuesOf('Uid'), ['65529\t65529\t65529\t65529'])
  t.same(valuesOf('CapPrm'), ['0000000000000000', '0000000000002400'])
  t.same(valuesOf('CapBnd'), ['0000000000000000'])
  t.same(valuesOf('NoNewPrivs'), ['1'])
  const files = await n1.run(['sh', '-c', `readlink /proc/${pid}/fd/* | grep ^/ | sort -u`])
  t.equal(files.stdout, '/dev/null\n')
  const secret = `a secret of ${process.pid}`
  await cluster.agent(0).cliWith(secret, 'secret', 'create', 'unseen', '-')
  await must('service', 'update', '--detach', '--label-add', 'changed=1', 'single')
  const token = (await must('token', 'manager', '-q')).slice(-20)
  const search = join(import.meta.dirname, 'search-memory.program.ts')
  const found = async (pid = '') =>
    (await n1.run([process.execPath, '--no-warnings', search, pid, secret, token, 'single.lan']))
      .stdout
  const agentPid = readFileSync(join(cluster.agent(0).stateDirectory, 'agent.pid'), 'utf8')
  t.equal(await found(agentPid), 'true true true\n', 'the search finds these texts in the agent')
  t.equal(await found(pid), 'false false true\n')
})

for (const [signal, reason] of [
  ['KILL', /the process (was killed by SIGKILL|has ended unexpectedly)/],
  ['STOP', /the process has not responded for \d+ seconds/],
] as const) {
  t.test(`a traffic process is replaced and reported after SIG${signal}`, async (t) => {
    const host = signal === 'KILL' ? n2 : n1
    const queries = await startQueries(n2, ['dns-tcp', '127.0.0.53', 'single'], inContainer)
    const [pid = ''] = await trafficPids(host)
    await host.run(['kill', `-${signal}`, pid])
    const status = await waitFor({ what: 'a report', ...patience }, async () => {
      const { stdout } = await cluster.cli(0, 'status')
      return stdout.includes(`${host.name}: the traffic process failed`) && stdout
    })
    t.match(status, reason)
    await awaitEcho('single', [n1, n2])
    t.notOk((await awaitTrafficCount(host, 1)).includes(pid))
    t.ok(
      (await queries()).length <= 2,
      'only the DNS queries that the process had read can be lost',
    )
  })
}

t.test(
  'a new traffic process waits for an agent that is delayed just after starting it',
  async (t) => {
    const agent = cluster.agent(1)
    const [pid = ''] = await awaitTrafficCount(n2, 1)
    const [tracePath, from] = [join(n2.directory, 'trace'), agent.log().length]
    // The agent renames the mailbox when the process exists.
    await withSyscallFaults(
      present(agent.pid, 'the pid'),
      'rename,?renameat:delay_exit=3s:when=1',
      {
        tracePath,
        work: async () => {
          await n2.run(['kill', '-KILL', pid])
          await waitFor({ what: 'a successor', ...patience }, () =>
            agent.log().includes('traffic.started', from),
          )
        },
      },
    )
    await awaitEcho('single', [n2])
    t.match(readFileSync(tracePath, 'utf8'), /traffic\.new.*DELAYED/s)
    const failures = agent
      .log()
      .slice(from)
      .match(/traffic\.failed.*/g)
    t.equal(failures?.length, 1, `only the killed process has failed: ${failures}`)
  },
)

t.test('the next agent ends a traffic process that it cannot reach', async (t) => {
  const agent = cluster.agent(1)
  const [stray = ''] = await awaitTrafficCount(n2, 1)
  await agent.kill()
  rmSync(`${agent.socket}.traffic.${stray}`)
  await agent.start()
  t.notOk((await trafficPids(n2)).includes(stray))
  t.match(agent.log(), /traffic\.ended.*socket has moved/)
  await awaitEcho('single', [n1, n2])

  await agent.kill()
  const elsewhere = ['--socket', `${agent.socket}2`, '--state-dir', agent.stateDirectory]
  t.match(await agent.mustCli('stop', ...elsewhere), 'Closed its published ports')
  t.same(await trafficPids(n2), [])
  t.notMatch((await n2.run(['ip', 'rule'])).stdout, '21323')
  await agent.start()
  await awaitEcho('single', [n1, n2])
})

t.test('a stop closes the ports, and only a restart keeps the traffic process', async (t) => {
  const agent = cluster.agent(1)
  const stopAll = async (): Promise<void> => {
    await agent.mustCli('stop', '--state-dir', agent.stateDirectory)
    t.same(await trafficPids(n2), [])
    t.notOk(await isPortOpen())
    t.same(
      readdirSync(n2.directory).filter((name) => /\.(traffic|holder)/.test(name)),
      [],
    )
    await agent.start()
    await waitFor({ what: 'open port', ...patience }, isPortOpen)
  }
  const held = await holdAll()
  await agent.stop()
  // A UDP port stays open for a moment, for the last responses.
  await waitFor({ what: 'closed port', timeoutMs: 20_000 }, async () => !(await isPortOpen()))
  await agent.start()
  await awaitEcho('single', [n2])
  t.same(await held(), [], 'open connections survive a stop that a start follows')

  writeFileSync(`${agent.socket}.stop.restart`, '')
  await agent.stop()
  rmSync(`${agent.socket}.stop.restart`)
  t.ok(await isPortOpen(), 'the ports stay open during a restart by the init system')
  await stopAll()
  await stopAll()
})

for (const release of selectReleases('5ce05ce3')) {
  t.test(
    'an early release that returns after a crash gets the ports, but cannot restart',
    async (t) => {
      await cluster.agent(1).kill()
      const command = await releasedCommand(`${cluster.lab.directory}/released`, release)
      await cluster.start(1, command)
      await awaitTrafficCount(n2, 0)
      await waitFor({ what: 'open port', ...patience }, isPortOpen)
      await t.rejects(cluster.must(1, 'restart'), /is too old to restart itself/)
      t.match(await cluster.agent(1).request({ path: '/_ping' }), { status: 200 })
    },
  )
}

t.test('a node that leaves its cluster keeps no traffic process', async (t) => {
  await must('leave', '--force')
  t.same(await trafficPids(n1), [])
  t.notMatch((await n1.run(['ip', 'rule'])).stdout, '21323')
})
