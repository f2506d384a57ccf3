// Measures what clients notice while the agents of five nodes, of which three are managers, are
// restarted, killed or upgraded one after another. 300 MQTT, WebSocket and PostgreSQL connections stay
// open and send a request every two seconds. A client opens 200 new connections a second: half to a
// published port, and half to a domain with HTTPS. One container on each node sends 20 DNS queries a
// second. The connections are spread evenly over the nodes, and nothing is ever retried.
//
//   node test/bench/upgrade.bench.ts [restart] [kill] [upgrade] [crash] [throw]      default: all
//
// The good file is a second build with another version and a changed source file. Set MONITOR=5s
// for a shorter run, and RATE=50 on a machine that cannot sustain the full load.

import { appendFileSync, cpSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { present } from '../../core/base/assert.ts'
import type { UpgradeProgress } from '../../core/status/upgrade-progress.ts'
import { run } from '../../scripts/process.ts'
import { Cluster } from '../e2e/support/cluster.ts'
import { web1 } from '../e2e/support/one-node.ts'
import type { Daemon } from '../support/daemon.ts'
import {
  type Fault,
  type InstalledAgent,
  startInstalled,
  writeVariant,
} from '../support/executables.ts'
import { applicationsOf, loadApplications } from '../support/images/applications.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import type { ClientPlan, GroupResult } from './support/upgrade-clients.program.ts'

const root = join(import.meta.dirname, '../..')
const [nodeCount, managerCount] = [5, 3]
const connectionsPerSecond = Number(process.env['RATE'] || 200)
const monitor = process.env['MONITOR'] || '30s'
const patience = { timeoutMs: 15 * 60_000, everyMs: 500 } as const
const none = { of: 'value', max: 0 } as const
const waitMsMax = 250
/** The number of open connections for each protocol and node. */
const heldCount = 20
const pingMs = 2_000
/** The time that a restarted agent gets to apply its tables, before the next agent's turn. */
const restMs = 3_000

/** The services, with the indexes of the nodes that run their tasks. */
const places = { web: [0, 2, 4], mqtt: [3], postgres: [1], asker: [0, 1, 2, 3, 4] } as const

/**
 * The replicas run the host's Node, because BusyBox's server has a listen queue of 9 connections and
 * no WebSockets. The server responds to every frame with a pong, and knows the client's only key.
 */
const nodeServer = [
  ...[[dirname(process.execPath), '/lent'], ['/usr'], ['/lib'], ['/lib64']].flatMap(
    ([from, to = from]) => ['--mount', `type=bind,src=${from},dst=${to},readonly`],
  ),
  ...['--entrypoint', '/lent/node', web1, '-e'],
  String.raw`require('node:http').createServer((_, reply) => reply.end('version 1.0'))
    .on('upgrade', (_, socket) => socket.on('error', () => {}).on('end', () => socket.end())
      .on('data', () => socket.write(Buffer.of(0x8a, 0)))
      .write('HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n' +
        'Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n'))
    .listen(8080)`,
]

const services: Readonly<Record<keyof typeof places, readonly string[]>> = {
  web: [
    ...['-p', '8000:8080', '--label', 'skep.host=web.lan:8080'],
    ...['--label', 'skep.ingress.prefer=local', ...nodeServer],
  ],
  mqtt: [
    ...['-p', '1883:1883', 'eclipse-mosquitto:2', 'sh', '-c'],
    String.raw`printf 'listener 1883\nallow_anonymous true\n' >/open.conf; exec mosquitto -c /open.conf`,
  ],
  postgres: [
    ...['-p', '5432:5432', '--env', 'POSTGRES_PASSWORD=unused', 'postgres:15', 'sh', '-c'],
    `echo host all all all trust >/open.conf
    exec docker-entrypoint.sh -c hba_file=/open.conf -c max_connections=250`,
  ],
  asker: [web1],
}

/** Builds the next minor version from a copy of the sources, and returns the executable's path. */
async function buildNextVersion(directory: string): Promise<string> {
  for (const name of ['core', 'net', 'agent', 'scripts', 'LICENSE', 'package-lock.json']) {
    cpSync(join(root, name), join(directory, name), { recursive: true })
  }
  symlinkSync(join(root, 'node_modules'), join(directory, 'node_modules'))
  const manifest = readFileSync(join(root, 'package.json'), 'utf8')
  const next = manifest.replace(/("version": "\d+\.)(\d+)/, (_, head, minor) => head + (+minor + 1))
  writeFileSync(join(directory, 'package.json'), next)
  appendFileSync(join(directory, 'agent/daemon/daemon.ts'), `process.env['SKEP_BUILD'] = 'next'\n`)
  const build = ['--disable-warning=ExperimentalWarning', 'scripts/build/build.ts']
  const built = await run(process.execPath, build, { cwd: directory, ...patience })
  if (built.code !== 0) throw new Error(`the second build failed: ${built.stderr}${built.stdout}`)
  return join(directory, 'dist/agent')
}

async function formCluster(cluster: Cluster): Promise<void> {
  await Promise.all(cluster.agents.map((agent) => importImage(agent, webImage('1.0'))))
  await loadApplications(
    cluster.agent(places.mqtt[0]),
    await applicationsOf(' image: eclipse-mosquitto:2'),
  )
  await loadApplications(
    cluster.agent(places.postgres[0]),
    await applicationsOf(' image: postgres:15'),
  )
  await cluster.must(0, 'swarm', 'init')
  for (let place = 1; place < nodeCount; place++) {
    const role = place < managerCount ? 'manager' : 'worker'
    await cluster.must(place, 'join', await cluster.must(0, 'token', role, '--quiet'))
  }
  await cluster.must(0, 'swarm', 'update', '--acme', 'off')
  await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'net')
  for (const name of Object.keys(places) as (keyof typeof places)[]) {
    const others = cluster.agents.filter((_, place) => !hasTask(name, place))
    await cluster.must(
      0,
      ...['service', 'create', '--detach', '--no-resolve-image', '--name', name],
      ...['--network', 'net', '--mode', 'global'],
      ...others.flatMap(({ host }) => ['--constraint', `node.hostname!=${host.name}`]),
      ...services[name],
    )
  }
}

function hasTask(service: keyof typeof places, place: number): boolean {
  return places[service].some((each) => each === place)
}

/** Waits until all tasks run, and returns the ID and the process of each. */
async function tasksOf(cluster: Cluster): Promise<readonly string[]> {
  const lists = Object.entries(places).map(([name, { length }]) =>
    cluster.awaitRunning(name, length, { timeoutMs: 180_000 }),
  )
  const tasks = (await Promise.all(lists)).flat()
  return tasks.map(({ ID, Status }) => `${ID} ${Status.ContainerStatus?.PID}`)
}

function plansOf(cluster: Cluster): readonly ClientPlan[] {
  const everyMs = (2_000 * nodeCount) / connectionsPerSecond
  const plans = cluster.agents.flatMap(({ host: { address: host } }, place): ClientPlan[] => {
    const where = (service: keyof typeof places): string =>
      hasTask(service, place) ? 'local task' : 'remote task'
    const held: readonly ClientPlan[] = [
      { group: `open, ${where('mqtt')}`, kind: 'mqtt', host, port: 1_883, everyMs: pingMs },
      { group: `open, ${where('web')}`, kind: 'websocket', host, port: 443, everyMs: pingMs },
      { group: `open, ${where('postgres')}`, kind: 'postgres', host, port: 5_432, everyMs: pingMs },
    ]
    return [
      ...held.flatMap((plan) => Array.from({ length: heldCount }, () => plan)),
      { group: `new, ${where('web')}`, kind: 'http', host, port: 8_000, everyMs },
      { group: `new, ${where('web')}`, kind: 'https', host, port: 443, everyMs },
    ]
  })
  return [...plans, { group: 'control', kind: 'control', host: '', port: 0, everyMs: 50 }]
}

let startedCount = 0

/** Starts the clients again until their services respond. */
function startClients(
  host: Host,
  plans: readonly ClientPlan[],
  enter: readonly string[] = [],
): Promise<Daemon> {
  const program = join(import.meta.dirname, 'support/upgrade-clients.program.ts')
  // The clients get the agents' priority and their own scheduling group. Otherwise they would mostly
  // measure their own wait for a processor.
  const node = ['setsid', 'nice', '-n', '-10', process.execPath, '--no-warnings']
  const command = [...enter, ...node, program, JSON.stringify(plans)]
  let clients: Daemon | undefined
  const describe = (): string => clients?.log() ?? ''
  return waitFor(
    { what: `clients on ${host.name}`, timeoutMs: 120_000, everyMs: 500, describe },
    () => {
      if (clients?.isRunning !== true) clients = host.start(`clients-${++startedCount}`, command)
      return clients.log().includes('started') && clients
    },
  )
}

async function startQueries(cluster: Cluster): Promise<readonly Daemon[]> {
  const nodes = await cluster.nodes()
  const plan = { group: 'DNS', kind: 'dns', host: '127.0.0.53', port: 53, everyMs: 50 } as const
  return Promise.all(
    (await cluster.running('asker')).map(({ NodeID, Status }) => {
      const name = nodes.find(({ id }) => id === NodeID)?.hostname
      const host = cluster.lab.hosts.find((each) => each.name === name)
      const enter = ['nsenter', '--net', '--target', String(Status.ContainerStatus?.PID)]
      return startClients(present(host, 'the host of the task'), [plan], enter)
    }),
  )
}

async function stopClients(clients: Daemon): Promise<readonly [string, GroupResult][]> {
  await clients.stop(60_000)
  return Object.entries(JSON.parse(clients.log().trim().split('\n').at(-1) ?? ''))
}

/** Disturbs the cluster, and returns further measurements. */
type Disturbance = (cluster: Cluster) => Promise<readonly Measurement[]>

async function measure(cluster: Cluster, title: string, disturb: Disturbance): Promise<void> {
  const tasks = await tasksOf(cluster)
  const plans = plansOf(cluster)
  const all = [
    await startClients(cluster.lab.host(nodeCount), plans),
    ...(await startQueries(cluster)),
  ]
  for (const clients of all) clients.signal('SIGUSR2')
  const fromMs = performance.now()
  const more = await disturb(cluster)
  const seconds = (performance.now() - fromMs) / 1_000
  const results = (await Promise.all(all.map(stopClients))).flat()
  const kept = await tasksOf(cluster)
  const ready = (await cluster.nodes()).filter(({ status }) => status === 'Ready')
  const resultsOf = (group: string): GroupResult[] =>
    results.flatMap(([name, result]) => (name === group ? [result] : []))
  const slowestMs = (group: string): number =>
    Math.max(...resultsOf(group).map((one) => one.slowestMs))
  const groups = [
    'open, local task',
    'open, remote task',
    'new, local task',
    'new, remote task',
    'DNS',
  ]
  const rows = groups.flatMap((group): Measurement[] => {
    const count = group.startsWith('open')
      ? plans.filter((plan) => plan.group === group).length
      : resultsOf(group).reduce((sum, one) => sum + one.count, 0)
    const failed = resultsOf(group).flatMap(({ failures }) => failures).length
    return [
      { what: `${group}: failures among ${count}`, value: failed, unit: '', budget: none },
      {
        what: `${group}: longest wait`,
        value: slowestMs(group),
        unit: 'ms',
        beside: { name: 'without Skep', value: slowestMs('control') },
        budget: { of: 'value', max: waitMsMax },
      },
    ]
  })
  const replaced = tasks.filter((task) => !kept.includes(task))
  printMeasurements(title, [
    ...rows,
    { what: 'replaced tasks', value: replaced.length, unit: '', budget: none },
    { what: 'nodes lost', value: nodeCount - ready.length, unit: '', budget: none },
    ...more,
    { what: 'duration', value: seconds, unit: 's' },
  ])
  const failures = results.flatMap(([, result]) => result.failures)
  for (const [why, { length }] of Map.groupBy(failures, (why) => why))
    console.log(`  ${length} times: ${why}`)
}

/** Ends each agent in turn, and waits until it is back. */
function inTurn(
  agents: readonly InstalledAgent[],
  end: (agent: InstalledAgent) => Promise<unknown>,
): Disturbance {
  return async (cluster) => {
    for (const [place, agent] of agents.entries()) {
      await end(agent)
      await waitFor(
        { what: `the agent on ${agent.host.name}`, ...patience },
        async () => (await agent.request({ path: '/_ping' })).status === 200,
      )
      await cluster.awaitNodes(
        (lines) =>
          lines.every(({ status, manager }) => status === 'Ready' && manager !== 'Unreachable'),
        { index: (place + 1) % managerCount },
      )
      await sleep(restMs)
    }
    return []
  }
}

function upgradeTo(path: string, expected: UpgradeProgress['State']): Disturbance {
  return async (cluster) => {
    await cluster.must(0, 'upgrade', '--detach', '--monitor', monitor, path)
    const { State, Message, Nodes } = await waitFor({ what: 'end', ...patience }, async () => {
      const progress = (await cluster.agent(0).json({ path: '/skep/upgrade' })) as UpgradeProgress
      return ['completed', 'paused'].includes(progress.State) && progress
    })
    if (State !== expected) throw new Error(`the upgrade to ${path} ended wrongly: ${Message}`)
    if (State === 'paused') await cluster.must(0, 'upgrade', '--cancel')
    const value = Math.max(...Nodes.map(({ ReceivedBytes }) => ReceivedBytes)) / 1e6
    return [{ what: 'most bytes for one node', value, unit: 'MB', budget: { of: 'value', max: 3 } }]
  }
}

const lab = await openLab({ hosts: nodeCount + 1 })
try {
  const hosts = lab.hosts.slice(0, nodeCount)
  const agents = await Promise.all(hosts.map((host) => startInstalled(host)))
  let good: string | undefined
  const upgrade = async (fault?: Fault): Promise<Disturbance> => {
    good ??= await buildNextVersion(join(lab.directory, 'next'))
    if (fault === undefined) return upgradeTo(good, 'completed')
    const path = join(lab.directory, fault)
    writeVariant(path, { from: good, fault })
    return upgradeTo(path, 'paused')
  }
  const kill = (agent: InstalledAgent): Promise<unknown> =>
    agent.host.run(['sh', '-c', `kill -KILL ${agent.daemonPid()}`])
  const parts: Readonly<
    Record<string, readonly [string, () => Disturbance | Promise<Disturbance>]>
  > = {
    restart: [
      'agent restart on each node',
      () => inTurn(agents, (agent) => agent.mustCli('restart')),
    ],
    kill: ['SIGKILL of each agent', () => inTurn(agents, kill)],
    upgrade: ['Upgrade with a good file', () => upgrade()],
    crash: ['Upgrade with a file that crashes immediately', () => upgrade('crash')],
    throw: ['Upgrade with a file that fails after its start', () => upgrade('throw')],
  }
  const asked = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(parts)
  const rounds = asked.map((name) => present(parts[name], `a part named ${name}`))
  const cluster = new Cluster({ lab, agents, engines: [] })
  await formCluster(cluster)
  for (const [title, prepare] of rounds) await measure(cluster, title, await prepare())
} finally {
  await lab.close()
}
