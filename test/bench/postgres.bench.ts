// Measures how long PostgreSQL is unavailable during `service update --force`, with the health check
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

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { engineRoot } from '../../scripts/lab/engines.ts'
import { startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { applicationsOf, loadApplications } from '../support/images/applications.ts'
import { type Host, openLab } from '../support/lab.ts'
import { requestJson } from '../support/unix-http.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { median, printMeasurements } from './support/measurements.ts'

interface Side {
  readonly name: string
  readonly system: 'Skep' | 'Skep without Docker' | 'Swarm'
  readonly stack: string
}

/** A cluster of one node that runs the stack. */
interface Site {
  readonly side: Side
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

const meshStack = `x-skep-rules: swarm
services:
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: ["CMD", "pg_isready", "-h", "127.0.0.1", "-U", "postgres"]
      interval: 2s
      retries: 15
      start_period: 5m
    stop_grace_period: 1m
volumes:
  data:
secrets:
  password:
    file: ./postgres-password.txt
`
const hostStack = meshStack.replace('"5432:5432"', '{published: 5432, target: 5432, mode: host}')
const applications = await applicationsOf(meshStack)

async function must(host: Host, command: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await host.run(command, timeoutMs)
  if (code !== 0) throw new Error(`${command.join(' ')} exited with ${code}: ${stderr.trim()}`)
  return stdout.trim()
}

async function deploy(host: Host, side: Side): Promise<Site> {
  const { system, stack } = side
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
  const site = { side, host, socket: server.socket, cli }
  const create = 'CREATE TABLE commits (client text, at float8 DEFAULT extract(epoch FROM now()))'
  await waitFor({ what: 'table', timeoutMs }, () => query(site, create))
  return site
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

function insert(client: 'busy' | 'new'): string {
  return `INSERT INTO commits VALUES ('${client}')`
}

/** Waits for the client's next commit, and returns the time at which the wait began. */
async function awaitCommit(site: Site, client: 'busy' | 'new'): Promise<number> {
  const nowSeconds = Date.now() / 1000
  const sql = `SELECT count(*) > 0 FROM commits WHERE client = '${client}' AND at > ${nowSeconds}`
  await waitFor({ what: 'commit', timeoutMs }, async () => (await query(site, sql)) === 't')
  return nowSeconds
}

/** Updates the service while both clients are running. Returns the time at which they started. */
async function updateUnderLoad(site: Site): Promise<number> {
  const { lab, directory } = site.host
  const script = join(directory, 'busy.sql')
  writeFileSync(script, `${insert('busy')} \\watch 0.02\n`)
  // This client exits when the old task closes its connection.
  lab.startOnSwitch('busy', ['sh', '-c', 'exec "$@" <"$0"', script, ...psql(site)])
  const loop = ['sh', '-c', 'while :; do "$@"; sleep 0.02; done', 'sh']
  const connecting = lab.startOnSwitch('new', [...loop, ...psql(site), '-c', insert('new')])
  await awaitCommit(site, 'busy')
  const sinceSeconds = await awaitCommit(site, 'new')
  await site.cli('service', 'update', '--quiet', '--force', 'postgres_db')
  await awaitCommit(site, 'new')
  await connecting.stop()
  return sinceSeconds
}

async function measureOutage(site: Site): Promise<Outage> {
  const sinceSeconds = await updateUnderLoad(site)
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

const swarm: Side = { name: 'Swarm, host mode', system: 'Swarm', stack: hostStack }
const ours: readonly Side[] = [
  { name: 'host mode', system: 'Skep', stack: hostStack },
  { name: 'routing mesh', system: 'Skep', stack: meshStack },
  { name: 'routing mesh, built-in runtime', system: 'Skep without Docker', stack: meshStack },
]
const sides = [swarm, ...ours]
const results: (Outage & { readonly side: Side })[] = []
const lab = await openLab({ hosts: sides.length, root: await engineRoot('forky') })
try {
  const sites = await Promise.all(sides.map((side, place) => deploy(lab.host(place), side)))
  // The sides take turns, so that other load on the machine affects all of them alike.
  for (let round = 0; round < rounds; round++) {
    for (const site of sites) {
      const { seconds, untilHealthySeconds } = await measureOutage(site)
      const healthy = `healthy after ${untilHealthySeconds.toFixed(2)} s`
      console.log(`${site.side.name}: outage of ${seconds.toFixed(2)} s, ${healthy}`)
      results.push({ side: site.side, seconds, untilHealthySeconds })
    }
  }
} finally {
  lab.close()
}

function medianOf(side: Side, field: keyof Outage): number {
  return median(results.filter((result) => result.side === side).map((result) => result[field]))
}

printMeasurements(
  `Outage of PostgreSQL during an update, median of ${rounds}`,
  ours.map((side) => ({
    what: side.name,
    value: medianOf(side, 'seconds'),
    unit: 's',
    beside:
      side.stack === hostStack
        ? { name: 'Swarm', value: medianOf(swarm, 'seconds') }
        : { name: 'Swarm, until healthy', value: medianOf(swarm, 'untilHealthySeconds') },
    budget: side.stack === hostStack ? { of: 'ratio', max: 1 } : { of: 'value', max: 1.5 },
  })),
)
