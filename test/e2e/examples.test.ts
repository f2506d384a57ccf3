// Deploys the stack files of docs/examples.md with real programs, on three nodes of each runtime.
// All applications then go through an update, a restart of the agents and a power failure together.
// The production example also gets a broken version and loses a table. After each event, every
// application must still have all its data and must accept new data, and the domain must answer.
//
// A power failure in the lab kills all processes without closing their connections. It does not
// discard the kernel's page cache, so this test cannot detect a missing fsync.

import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { agentCommand, startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { applicationsOf, loadApplications } from '../support/images/applications.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { selectVariants } from '../support/variants.ts'
import { waitFor } from '../support/wait.ts'
import { Cluster } from './support/cluster.ts'
import {
  type ExampleClient,
  type ExampleSite,
  exampleClients,
  psqlCommand,
  runOutside,
} from './support/example-clients.ts'
import { parseSteps, runCommand, type Terminal } from './support/manual-page.ts'

type Runtime = 'Docker' | 'the built-in runtime'

const runtimes: readonly Runtime[] = ['the built-in runtime', 'Docker']
const page = readFileSync(join(import.meta.dirname, '../../docs/examples.md'), 'utf8')
const replicas: Readonly<Record<string, number>> = {
  shop_db: 1,
  shop_web: 2,
  etcd_member: 3,
  valkey_node: 3,
  mqtt_broker: 1,
  site_web: 2,
  site_php: 1,
}
/** The commands with which the page verifies an application, which may still be starting. */
const verifying = /^(curl|agent exec|agent volume ls) (?!.*--cluster create)/
const timeoutMs = 120_000

const applications = await applicationsOf(page)

for (const runtime of selectVariants(runtimes, ['the built-in runtime'])) {
  t.test(`the examples keep their data on ${runtime}`, async (t) => {
    const lab = await openLab({ hosts: 3 })
    t.teardown(() => lab.close())
    const cluster = await formCluster(lab, runtime)
    const site = { cluster, home: join(lab.directory, 'home'), client: applications.client }
    const clients = exampleClients(site)
    const values: string[] = []
    for (const [event, cause] of [
      ['deployment', followPage],
      ['update', updateServices],
      ['agent-restart', restartAgents],
      ['power-failure', cutPower],
      ['mistakes', undoMistakes],
    ] as const) {
      // Each event builds on the previous one, so an exception ends the whole test.
      await cause(t, site).catch(async (error: unknown) => {
        t.comment(await describe(cluster).catch(String))
        throw error
      })
      values.push(`after-${event}`)
      await Promise.all(clients.map((client) => checkData(cluster, client, values)))
      await awaitDomain(site)
      await runningTasks(cluster)
      t.pass(`all applications accept data and have all earlier data after the ${event}`)
    }
  })
}

async function formCluster(lab: Lab, runtime: Runtime): Promise<Cluster> {
  const engines =
    runtime === 'Docker' ? await Promise.all(lab.hosts.map((h) => startEngine(h))) : []
  const agents = await Promise.all(
    lab.hosts.map(async (host, place) => {
      const engine = engines[place]
      const agent = await startAgent(host, engine === undefined ? {} : { engine })
      await loadApplications(engine ?? agent, applications)
      return agent
    }),
  )
  const cluster = new Cluster({ lab, agents, engines })
  await cluster.must(0, 'swarm', 'init')
  const token = await cluster.must(0, 'token', 'manager', '-q')
  for (const agent of agents.slice(1)) await agent.mustCli('join', token)
  await awaitReady(cluster)
  return cluster
}

/** Follows all sections of the page at the same time, because they are independent. */
async function followPage(t: Test, { cluster, home }: ExampleSite): Promise<void> {
  mkdirSync(join(home, 'bin'), { recursive: true })
  symlinkSync(agentCommand()[0] ?? '', join(home, 'bin/agent'))
  const terminal: Terminal = {
    shell: (line, machine) => {
      const { host, url } = cluster.agent(machine - 1)
      const env = [`HOME=${home}`, `PATH=${home}/bin:/usr/bin:/bin`, `AGENT_HOST=${url}`]
      return host.run(
        ['env', '-i', ...env, 'bash', '--norc', '-c', `exec 2>&1\n${line}`],
        timeoutMs,
      )
    },
  }
  await Promise.all(
    page.split(/^## /m).map(async (section) => {
      for (const step of parseSteps(section)) {
        if (step.type === 'file') writeFileSync(join(home, step.name), step.content)
        else await runCommand(terminal, step, verifying)
      }
    }),
  )
  const services = await cluster.must(0, 'service', 'ls', '--format', '{{.Name}}')
  t.same(services.split('\n').sort(), Object.keys(replicas).sort(), 'all services are deployed')
  await checkCopy(t, cluster)
  // The page keeps the database private, but the clients of this test run outside the cluster.
  await cluster.must(0, 'service', 'update', '--detach', '--publish-add', '5432:5432', 'shop_db')
}

/** Reads a file of the database from the disks of the nodes that store the volume. */
async function checkCopy(t: Test, cluster: Cluster): Promise<void> {
  const format = '{{.Mountpoint}}/global/pg_control'
  const holders = await waitFor({ what: 'copy of the database', timeoutMs }, async () => {
    const found = await Promise.all(
      cluster.lab.hosts.map(async (host) => {
        const inspect = ['volume', 'inspect', '--node', host.name, '--format', format, 'shop_data']
        const { code, stdout } = await cluster.cli(0, ...inspect)
        return code === 0 && (await host.run(['test', '-s', stdout.trim()])).code === 0
      }),
    )
    const count = found.filter(Boolean).length
    return count > 1 && count
  })
  t.equal(holders, 2, 'two nodes have the files of the database')
}

/** Waits until every node serves the domain with a certificate that the client trusts. */
async function awaitDomain(site: ExampleSite): Promise<void> {
  const curl = ['curl', '-fsS', '--noproxy', '*', '--max-time', '5']
  const trust = ['--cacert', join(site.home, 'cluster.crt')]
  for (const { name, address } of site.cluster.lab.hosts) {
    const request = ['--resolve', `shop.lan:443:${address}`, 'https://shop.lan/']
    await waitFor({ what: `page of shop.lan on ${name}`, timeoutMs, everyMs: 500 }, async () =>
      (await runOutside(site, [...curl, ...trust, ...request])).includes('Hello from the shop'),
    )
  }
}

async function undoMistakes(t: Test, site: ExampleSite): Promise<void> {
  await Promise.all([deployBrokenVersion(t, site), restoreDroppedTable(t, site)])
}

async function deployBrokenVersion(t: Test, { cluster }: ExampleSite): Promise<void> {
  const { code } = await cluster.cli(0, 'service', 'update', '--entrypoint', 'false', 'shop_web')
  t.equal(code, 1, 'the update to a broken version fails')
  const inspect = ['service', 'inspect', '--format', '{{.UpdateStatus.State}}', 'shop_web']
  await waitFor(
    { what: 'rollback of shop_web', timeoutMs },
    async () => (await cluster.must(0, ...inspect)) === 'rollback_completed',
  )
}

async function restoreDroppedTable(t: Test, site: ExampleSite): Promise<void> {
  const query = (sql: string): Promise<readonly string[]> =>
    runOutside(site, [...psqlCommand(site, 0), '-c', sql])
  const select = 'SELECT note FROM notes ORDER BY note'
  const rows = await query(select)
  await site.cluster.must(0, 'volume', 'backup', 'shop_data')
  await query('DROP TABLE notes')
  await site.cluster.must(0, 'volume', 'restore', 'shop_data')
  const wait = { what: 'restored table', timeoutMs, everyMs: 500 }
  t.same(await waitFor(wait, () => query(select)), rows, 'the backup restores the dropped rows')
}

/** Replaces all tasks while a client keeps a connection to PostgreSQL's published port busy. */
async function updateServices(t: Test, site: ExampleSite): Promise<void> {
  const { cluster, home } = site
  const before = await runningTasks(cluster)
  const script = join(home, 'busy.sql')
  const insert = 'INSERT INTO commits DEFAULT VALUES RETURNING id \\watch 0.05'
  writeFileSync(script, `CREATE TABLE commits (id serial);\n${insert}\n`)
  const withInput = ['sh', '-c', 'exec "$@" <"$0"', script]
  const busy = cluster.lab.startOnSwitch('psql', [...withInput, ...psqlCommand(site, 1)])
  const confirmed = (): readonly string[] => busy.log().match(/^\d+$/gm) ?? []
  const what = 'commit of the busy client'
  await waitFor({ what, timeoutMs, describe: () => busy.log() }, () => confirmed().length > 0)

  const { host, url } = cluster.agent(0)
  const update = ['env', `AGENT_HOST=${url}`, ...agentCommand(), 'service', 'update', '--force']
  await Promise.all(
    Object.entries(replicas).map(async ([name, count]) => {
      // The replicas are replaced one after the other, and all services share the processors.
      const { code, stderr } = await host.run([...update, '-q', name], (1 + count) * timeoutMs)
      if (code !== 0) throw new Error(`the update of ${name} exited with ${code}: ${stderr}`)
    }),
  )
  const kept = (await runningTasks(cluster)).filter((id) => before.includes(id))
  t.same(kept, [], 'the update replaces every task')
  await waitFor({ what: 'exit of the busy client', timeoutMs }, () => !busy.isRunning)
  const farewell = /terminating connection due to administrator command/
  t.match(busy.log(), farewell, 'PostgreSQL itself closes the busy connection')
  const log = await postgresLog(cluster)
  t.match(log, /database system was shut down at/, 'PostgreSQL has shut down cleanly')
  const stored = await runOutside(site, [...psqlCommand(site, 0), '-c', 'SELECT id FROM commits'])
  const lost = confirmed().filter((id) => !stored.includes(id))
  t.same(lost, [], 'every confirmed commit is stored')
}

/** Restarts one agent after the other, as an upgrade does. */
async function restartAgents(t: Test, { cluster }: ExampleSite): Promise<void> {
  const before = await runningContainers(cluster)
  for (const agent of cluster.agents) {
    await agent.restart()
    await awaitReady(cluster)
  }
  t.same(await runningContainers(cluster), before, 'a restart of the agents restarts no container')
}

async function cutPower(t: Test, { cluster }: ExampleSite): Promise<void> {
  const { hosts } = cluster.lab
  for (const host of hosts) host.cut()
  await Promise.all(hosts.map((host) => host.powerOff()))
  for (const host of hosts) host.resetNetwork()
  await Promise.all(
    hosts.map(async (host, place) => {
      await host.powerOn()
      await cluster.engines[place]?.start()
      await cluster.agent(place).start()
    }),
  )
  // The managers report the old tasks as running until the nodes have reported on them.
  await waitFor({ what: 'crash recovery of PostgreSQL', timeoutMs, everyMs: 500 }, async () =>
    (await postgresLog(cluster)).includes('automatic recovery in progress'),
  )
  t.pass('PostgreSQL recovers from the power failure')
}

/**
 * Writes the last value, and waits until all values can be read through every node. Earlier values
 * are never written again, so waiting cannot hide a loss.
 */
async function checkData(
  cluster: Cluster,
  { name, write, read }: ExampleClient,
  values: readonly string[],
): Promise<void> {
  const wait = { timeoutMs: 60_000, everyMs: 500, describe: () => describe(cluster) }
  const value = values.at(-1) ?? ''
  await waitFor({ ...wait, what: `write of ${value} to ${name}` }, () => write(value))
  for (const place of cluster.agents.keys()) {
    await waitFor({ ...wait, what: `complete data of ${name} ${value}` }, async () => {
      const stored = await read(place)
      if (values.every((each) => stored.includes(each))) return true
      throw new Error(`node or member ${place + 1} has only ${JSON.stringify(stored)}`)
    })
  }
}

/** Waits until all replicas are running, and returns the IDs of their tasks. */
async function runningTasks(cluster: Cluster): Promise<readonly string[]> {
  const ids: string[] = []
  for (const [name, count] of Object.entries(replicas)) {
    const tasks = await cluster.awaitRunning(name, count, { timeoutMs })
    ids.push(...tasks.map(({ ID }) => ID))
  }
  return ids.sort()
}

/** Returns the name and the start time of each running container. */
async function runningContainers(cluster: Cluster): Promise<readonly string[]> {
  const format = '{{.Name}} {{.State.StartedAt}}'
  const lists = cluster.agents.map(async (agent) => {
    const ids = (await agent.mustCli('container', 'ls', '--quiet')).split('\n')
    return (await agent.mustCli('container', 'inspect', '--format', format, ...ids)).split('\n')
  })
  return (await Promise.all(lists)).flat().sort()
}

async function awaitReady(cluster: Cluster): Promise<void> {
  await cluster.awaitNodes(
    (lines) =>
      lines.length === cluster.agents.length &&
      lines.every(({ status, manager }) => status === 'Ready' && manager !== 'Unreachable'),
  )
}

/** Returns the log of the running PostgreSQL task. */
async function postgresLog(cluster: Cluster): Promise<string> {
  const [task] = await cluster.awaitRunning('shop_db', 1)
  const { stdout, stderr } = await cluster.cli(0, 'service', 'logs', '--raw', task?.ID ?? '')
  return stdout + stderr
}

/** Returns the tasks and the latest log lines of all services, for the report of a failure. */
async function describe(cluster: Cluster): Promise<string> {
  const commands = Object.keys(replicas).flatMap((name) => [
    ['service', 'ps', '--no-trunc', name],
    ['service', 'logs', '--tail', '20', name],
  ])
  const results = await Promise.all(commands.map((command) => cluster.cli(0, ...command)))
  return results.map(({ stdout, stderr }) => stdout + stderr).join('')
}
