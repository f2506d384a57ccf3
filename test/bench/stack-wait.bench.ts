// Measures `agent stack deploy --detach=false`. For eight services, the baseline is
// `docker compose up --wait`, which does not monitor the containers for five seconds as Skep does.
// Large stacks have no replicas and no monitoring period, so that only the deployment is measured.
// The size of the stored state is the size of a backup, which holds every object uncompressed.

import { mkdirSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { composeRoot } from '../../scripts/lab/engines.ts'
import { Site } from '../e2e/support/compose-sites.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const rounds = Number(process.env['ROUNDS'] || 3)
const image = shellImage()
const sleeper = {
  image: `${image.name}:${image.tag}`,
  command: ['sleep', '9999'],
  pull_policy: 'never',
  stop_signal: 'SIGKILL',
}

function servicesOf(count: number, service: object): Readonly<Record<string, object>> {
  return Object.fromEntries(Array.from({ length: count }, (_, at) => [`s${at}`, service]))
}

/** Runs a command in the directory of a project, and returns the seconds that it took. */
async function timed(site: Site, project: string, args: readonly string[]): Promise<number> {
  const startMs = performance.now()
  const { code, stderr } = await site.run(project, ...args)
  if (code !== 0) throw new Error(`${args.join(' ')} exited with ${code}: ${stderr}`)
  return (performance.now() - startMs) / 1000
}

function deploy(site: Site, project: string, file: object): Promise<number> {
  const directory = site.first.host.pathOf(`/srv/${project}`)
  mkdirSync(directory, { recursive: true })
  writeFileSync(join(directory, 'compose.yaml'), JSON.stringify(file))
  return timed(
    site,
    project,
    site.isSkep ? ['stack', 'deploy', '--detach=false'] : ['up', '--wait'],
  )
}

function remove(site: Site, project: string): Promise<number> {
  return timed(site, project, site.isSkep ? ['stack', 'rm', '--detach=false', project] : ['down'])
}

async function measureEight(site: Site): Promise<Record<'new' | 'unchanged', number>> {
  const file = { services: servicesOf(8, sleeper) }
  const first: number[] = []
  const second: number[] = []
  for (let round = 0; round < rounds; round++) {
    first.push(await deploy(site, `eight${round}`, file))
    second.push(await deploy(site, `eight${round}`, file))
    await remove(site, `eight${round}`)
  }
  return { new: median(first), unchanged: median(second) }
}

async function storedBytes(agent: Agent): Promise<number> {
  const path = join(agent.host.directory, `${performance.now()}.backup`)
  await agent.mustCli('backup', path)
  return statSync(path).size
}

async function measureLarge(agent: Agent, count: number): Promise<readonly Measurement[]> {
  const site = new Site('Skep', [agent])
  const idle = { ...sleeper, deploy: { replicas: 0, update_config: { monitor: '1ms' } } }
  const all = servicesOf(count, idle)
  const networks = { default: { ipam: { config: [{ subnet: '10.200.0.0/20' }] } } }
  const steps = {
    first: all,
    unchanged: all,
    'one service changed': { ...all, s0: { ...idle, environment: { VERSION: '2' } } },
  }
  const measurements: Measurement[] = []
  for (const [step, services] of Object.entries(steps)) {
    const beforeBytes = await storedBytes(agent)
    const seconds = await deploy(site, `large${count}`, { services, networks })
    const addedBytes = (await storedBytes(agent)) - beforeBytes
    measurements.push(
      { what: `${step}, time`, value: seconds, unit: 's' },
      { what: `${step}, added state`, value: addedBytes / 1000, unit: 'kB' },
    )
  }
  await remove(site, `large${count}`)
  return measurements
}

const lab = await openLab({ hosts: 2, root: await composeRoot() })
try {
  const engine = await startEngine(lab.host(0))
  const agent = await startAgent(lab.host(1), { engine: await startEngine(lab.host(1)) })
  for (const daemon of [engine, agent]) await importImage(daemon, image)
  await agent.mustCli('init', '--acme', 'off')
  const compose = await measureEight(new Site('Docker Compose', [engine]))
  const ours = await measureEight(new Site('Skep', [agent]))
  const row = (what: keyof typeof ours, max: number): Measurement => ({
    what,
    value: ours[what],
    unit: 's',
    beside: { name: 'compose', value: compose[what] },
    budget: { of: 'value', max },
  })
  printMeasurements('deployment of 8 services on Docker', [row('new', 8), row('unchanged', 1)])
  for (const count of [100, 1000]) {
    printMeasurements(`deployment of ${count} services`, await measureLarge(agent, count))
  }
} finally {
  await lab.close()
}
