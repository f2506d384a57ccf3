// Measures how long PostgreSQL is unavailable during `service update --force`, with the stack file
// of docs/examples.md. One client keeps a connection to the published port busy, and another client
// opens a new connection for each commit. The outage is the longest time between two commits of the
// second client. The baseline is a real Swarm on Debian's newest engine. Each cluster has one node,
// because Swarm would otherwise move the task away from its volume.
//
// Swarm's routing mesh needs IPVS, which not every kernel has, so there are two comparisons:
//
//   host mode      Both systems publish the port in host mode, which ignores the health check.
//   routing mesh   Skep runs the unchanged file. Swarm's mesh would send connections to the new task
//                  only once the task is healthy, so Swarm's outage in host mode is counted until
//                  then. That is a lower bound for its mesh.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { engineRoot } from '../../scripts/lab/engines.ts'
import { parseSteps } from '../e2e/support/manual-page.ts'
import { startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { applicationsOf, loadApplications } from '../support/images/applications.ts'
import { type Host, openLab } from '../support/lab.ts'
import { requestJson } from '../support/unix-http.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

interface Side {
  readonly name: string
  readonly system: 'Skep' | 'Skep without Docker' | 'Swarm'
  readonly stack: string
}

/** A cluster of one node that runs the stack. */
interface Site {
  readonly host: Host
  readonly socket: string
  readonly cli: (...args: readonly string[]) => Promise<string>
}

interface Outage {
  readonly seconds: number
  /** The time from the start of the outage until the new task was reported as running. */
  readonly untilHealthySeconds: number
}

const rounds = 5
const timeoutMs = 180_000
const password = 'benchmark'

const page = readFileSync(join(import.meta.dirname, '../../docs/examples.md'), 'utf8')
const file = parseSteps(page).find((step) => step.type === 'file' && step.name === 'postgres.yaml')
const meshStack = file?.type === 'file' ? file.content : ''
const hostStack = meshStack.replace('"5432:5432"', '{published: 5432, target: 5432, mode: host}')
if (hostStack === meshStack) throw new Error('docs/examples.md does not publish port 5432')
const applications = await applicationsOf(meshStack)
const root = await engineRoot('forky')

async function must(host: Host, command: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await host.run(command, timeoutMs)
  if (code !== 0) throw new Error(`${command.join(' ')} exited with ${code}: ${stderr.trim()}`)
  return stdout.trim()
}

async function deploy(host: Host, { system, stack }: Side): Promise<Site> {
  const engine = system === 'Skep without Docker' ? undefined : await startEngine(host)
  const server =
    system === 'Swarm' && engine !== undefined
      ? engine
      : await startAgent(host, { command: [builtAgent()], ...(engine && { engine }) })
  const program = system === 'Swarm' ? 'docker' : builtAgent()
  const cli: Site['cli'] = (...args) => must(host, [program, '--host', server.url, ...args])
  await loadApplications(engine ?? server, applications)
  await cli('swarm', 'init', '--advertise-addr', host.address)
  const path = join(host.directory, 'postgres.yaml')
  writeFileSync(path, stack)
  writeFileSync(join(host.directory, 'postgres-password.txt'), password)
  await cli('stack', 'deploy', '-c', path, '--detach=false', 'postgres')
  if (system === 'Swarm') console.log(`Swarm ${await cli('version', '-f', '{{.Server.Version}}')}`)
  return { host, socket: server.socket, cli }
}

function psql({ host }: Site): readonly string[] {
  const target = `host=${host.address} user=postgres password=${password} connect_timeout=2`
  return [...applications.client, 'psql', '--no-psqlrc', '-qAt', target]
}

async function query(site: Site, sql: string): Promise<string> {
  const { code, stdout, stderr } = await site.host.lab.runOnSwitch([...psql(site), '-c', sql])
  if (code !== 0) throw new Error(stderr.trim())
  return stdout.trim()
}

/** Starts both clients. Each client reconnects until the lab is closed. */
async function startClients(site: Site): Promise<void> {
  const create = 'CREATE TABLE commits (client text, at float8 DEFAULT extract(epoch FROM now()))'
  await waitFor({ what: 'table', timeoutMs }, () => query(site, create))
  const loop = 'while :; do printf "%s\\n" "$0" | "$@"; sleep 0.02; done'
  for (const [client, end] of [
    ['busy', '\\watch 0.02'],
    ['new', ';'],
  ] as const) {
    const sql = `INSERT INTO commits VALUES ('${client}') ${end}`
    site.host.lab.startOnSwitch(client, ['sh', '-c', loop, sql, ...psql(site)])
  }
}

/** Waits until both clients have committed again, and returns the time at which the wait began. */
async function awaitCommits(site: Site): Promise<number> {
  const nowSeconds = Date.now() / 1000
  const sql = `SELECT count(DISTINCT client) FROM commits WHERE at > ${nowSeconds}`
  await waitFor({ what: 'commits', timeoutMs }, async () => (await query(site, sql)) === '2')
  return nowSeconds
}

async function update(site: Site): Promise<Outage> {
  const sinceSeconds = await awaitCommits(site)
  await site.cli('service', 'update', '--quiet', '--force', 'postgres_db')
  await awaitCommits(site)
  const gap = await query(
    site,
    `SELECT at, lead(at) OVER (ORDER BY at) - at AS gap FROM commits
     WHERE client = 'new' AND at > ${sinceSeconds} ORDER BY gap DESC NULLS LAST LIMIT 1`,
  )
  const [startSeconds = Number.NaN, seconds = Number.NaN] = gap.split('|').map(Number)
  const tasks = (await requestJson({ socket: site.socket, path: '/tasks' })) as readonly {
    readonly Status: { readonly State: string; readonly Timestamp: string }
  }[]
  const running = tasks.find(({ Status }) => Status.State === 'running')
  const healthySeconds = Date.parse(running?.Status.Timestamp ?? '') / 1000
  return { seconds, untilHealthySeconds: healthySeconds - startSeconds }
}

/** Returns the medians of all rounds. */
async function measure(side: Side): Promise<Outage> {
  const lab = await openLab({ hosts: 1, root })
  try {
    const site = await deploy(lab.host(0), side)
    await startClients(site)
    const outages: Outage[] = []
    for (let round = 0; round < rounds; round++) outages.push(await update(site))
    const listed = outages.map(
      (o) => `${o.seconds.toFixed(2)} (${o.untilHealthySeconds.toFixed(2)})`,
    )
    console.log(`${side.name}, outage (until healthy) in seconds: ${listed.join(', ')}`)
    return {
      seconds: median(outages.map(({ seconds }) => seconds)),
      untilHealthySeconds: median(outages.map(({ untilHealthySeconds }) => untilHealthySeconds)),
    }
  } finally {
    lab.close()
  }
}

const sides: readonly Side[] = [
  { name: 'host mode', system: 'Skep', stack: hostStack },
  { name: 'routing mesh', system: 'Skep', stack: meshStack },
  { name: 'routing mesh, built-in runtime', system: 'Skep without Docker', stack: meshStack },
]
const swarm = await measure({ name: 'Swarm, host mode', system: 'Swarm', stack: hostStack })
const measurements: Measurement[] = []
for (const side of sides) {
  measurements.push({
    what: side.name,
    value: (await measure(side)).seconds,
    unit: 's',
    beside:
      side.stack === hostStack
        ? { name: 'Swarm', value: swarm.seconds }
        : { name: 'Swarm, until healthy', value: swarm.untilHealthySeconds },
    budget: { of: 'ratio', max: 1 },
  })
}
printMeasurements(`Outage of PostgreSQL during an update, median of ${rounds}`, measurements)
