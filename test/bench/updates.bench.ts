// Measures the duration of successful and failing updates, and how many of 10,000 requests are lost
// at 200 a second. The baseline is a real Swarm on Debian's newest engine with ports in host mode,
// which is what users choose when Swarm's routing mesh is unavailable. In that mode, a new task
// cannot bind the port until the old task has stopped. The same client is used for both, and moves
// to the next node when a node rejects a connection or does not respond.
//
// The agent runs from source, because its speed does not affect these results. Set REQUESTS=2000
// for a shorter run.

import { engineRoot } from '../../scripts/lab/engines.ts'
import { startTraffic, type Traffic } from '../e2e/support/traffic.ts'
import { startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importTestImages } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { pageImage, pageImageNew } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

const nodes = 4
const ratePerSecond = 200
const port = 8000
const sentMin = Number(process.env['REQUESTS'] || 10_000)
/** An update that has not finished after this time is abandoned. */
const endMsMax = 90_000
const waitMsMax = 120_000

interface Side {
  readonly name: string
  readonly order: 'start-first' | 'stop-first'
  readonly publish: string
  /**
   * Forms a cluster from the hosts, and returns the API address of the first host, which is the
   * manager.
   */
  readonly form: (hosts: readonly Host[]) => Promise<string>
}

const ours: Side = {
  name: 'ours',
  order: 'start-first',
  publish: `${port}:8080`,
  form: async (hosts) => {
    const agents = []
    for (const host of hosts) agents.push(await startAgent(host, { engine: await engineOn(host) }))
    const [first, ...others] = agents
    if (first === undefined) throw new Error('no host')
    await first.mustCli('swarm', 'init')
    const token = await first.mustCli('token', 'worker', '-q')
    for (const agent of others) await agent.mustCli('join', token)
    return first.url
  },
}

const swarm: Side = {
  name: 'Swarm',
  order: 'stop-first',
  publish: `published=${port},target=8080,mode=host`,
  form: async (hosts) => {
    const urls = []
    for (const host of hosts) urls.push((await engineOn(host)).url)
    const [first = '', ...others] = urls
    const address = hosts[0]?.address ?? ''
    await mustDocker({ host: first }, 'swarm', 'init', '--advertise-addr', address)
    const token = await mustDocker({ host: first }, 'swarm', 'join-token', '-q', 'worker')
    for (const host of others)
      await mustDocker({ host }, 'swarm', 'join', '--token', token, address)
    return first
  },
}

async function engineOn(host: Host): Promise<Awaited<ReturnType<typeof startEngine>>> {
  const engine = await startEngine(host)
  await importTestImages(engine)
  return engine
}

/** A service on a cluster, with the operations that the scenarios perform on it. */
class Trial {
  readonly #side: Side
  readonly #manager: string
  readonly #hosts: readonly Host[]

  constructor(side: Side, manager: string, hosts: readonly Host[]) {
    this.#side = side
    this.#manager = manager
    this.#hosts = hosts
  }

  cli(...args: readonly string[]): Promise<string> {
    return mustDocker({ host: this.#manager, timeoutMs: waitMsMax }, ...args)
  }

  async create(...flags: readonly string[]): Promise<void> {
    const { order, publish } = this.#side
    const policy = ['--update-failure-action', 'rollback', '--update-order', order]
    await this.cli(
      ...['service', 'create', '--quiet', '--no-resolve-image', '--name', 'web'],
      ...['--publish', publish, ...policy, '--rollback-order', order, ...flags, pageImage],
    )
  }

  /** Returns the hosts of the running tasks, optionally only of the tasks with this image. */
  async places(image?: string): Promise<readonly Host[]> {
    const format = '{{.Node}} {{.CurrentState}} {{.Image}}'
    const filter = ['--filter', 'desired-state=running']
    const text = await this.cli('service', 'ps', ...filter, '--format', format, 'web')
    const running = text.split('\n').flatMap((line) => {
      const [node, state] = line.split(' ')
      const isIt = state === 'Running' && (image === undefined || line.endsWith(image))
      return isIt ? this.#hosts.filter(({ name }) => name === node) : []
    })
    return running
  }

  /** Updates the service, and waits until the update has completed, rolled back or paused. */
  update(...flags: readonly string[]): Promise<void> {
    return this.#change('update', '--no-resolve-image', ...flags)
  }

  rollback(): Promise<void> {
    return this.#change('rollback')
  }

  async #change(verb: string, ...flags: readonly string[]): Promise<void> {
    const before = await this.#lastUpdate()
    await this.cli('service', verb, '--quiet', '--detach', ...flags, 'web')
    const what = `end of the update of ${this.#side.name}`
    const isOver = async (): Promise<boolean> => {
      const now = await this.#lastUpdate()
      return now !== before && /completed|paused/.test(now)
    }
    await waitFor({ what, timeoutMs: endMsMax, everyMs: 100 }, isOver).catch((error: Error) =>
      console.log(error.message.split('\n')[0]),
    )
  }

  #lastUpdate(): Promise<string> {
    return this.cli('service', 'inspect', '--format', '{{json .UpdateStatus}}', 'web')
  }
}

interface Scenario {
  readonly what: string
  /** Flags for creating the service. By default, it has one replica. */
  readonly service?: readonly string[]
  /** Runs before the client starts. */
  readonly before?: (trial: Trial) => Promise<unknown>
  readonly act: (trial: Trial) => Promise<unknown>
  /** Whether the client uses only the safe nodes, because one of the other nodes fails. */
  readonly isAskedOfSafe?: boolean
}

/** The number of nodes, counted from the first, that are never powered off. */
const safeNodes = 2

const scenarios: readonly Scenario[] = [
  { what: 'a new version', act: (trial) => trial.update('--image', pageImageNew) },
  { what: 'a version that exits immediately', act: (trial) => trial.update('--args', 'false') },
  {
    what: 'a version that exits after 7 s, 3 replicas',
    service: ['--replicas', '3', '--update-delay', '10s'],
    act: (trial) => trial.update('--args', 'sh -c "/start.sh & sleep 7"'),
  },
  {
    what: 'a version that never becomes healthy',
    act: (trial) =>
      trial.update(
        ...['--health-cmd', 'false', '--health-interval', '1s', '--health-retries', '3'],
      ),
  },
  {
    what: 'rollback',
    before: (trial) => trial.update('--image', pageImageNew),
    act: (trial) => trial.rollback(),
  },
  {
    what: 'drain of the only replica',
    act: async (trial) => {
      const [from] = await trial.places()
      const name = from?.name ?? ''
      await trial.cli('node', 'update', '--availability', 'drain', name)
      await waitFor({ what: 'copy elsewhere', timeoutMs: endMsMax }, async () => {
        const places = await trial.places()
        return places.length === 1 && places[0] !== from
      })
      await trial.cli('node', 'update', '--availability', 'active', name)
    },
  },
  {
    what: 'a node dies during the update, 3 replicas',
    isAskedOfSafe: true,
    service: ['--replicas', '3'],
    act: async (trial) => {
      const updating = trial.update('--image', pageImageNew)
      await waitFor({ what: 'first new copy', timeoutMs: endMsMax }, async () => {
        return (await trial.places(pageImageNew)).length > 0
      })
      await cutPower((await trial.places()).find(isDoomed))
      await updating
    },
  },
  {
    what: 'a node is off, service on all nodes',
    isAskedOfSafe: true,
    service: ['--mode', 'global'],
    before: async (trial) => {
      const lost = (await trial.places()).find(isDoomed)
      await cutPower(lost)
      await waitFor({ what: `${lost?.name} Down`, timeoutMs: waitMsMax }, async () => {
        const text = await trial.cli('node', 'ls', '--format', '{{.Hostname}} {{.Status}}')
        return text.includes(`${lost?.name} Down`)
      })
    },
    act: (trial) => trial.update('--image', pageImageNew),
  },
]

const isDoomed = ({ name }: Host): boolean => Number(name.slice(1)) > safeNodes

async function cutPower(host: Host | undefined): Promise<void> {
  host?.cut()
  await host?.powerOff()
}

interface Outcome {
  readonly traffic: Traffic
  readonly seconds: number
}

async function bench(side: Side, root: string | undefined): Promise<readonly Outcome[]> {
  const lab = await openLab({ hosts: nodes + 1, root })
  try {
    const hosts = lab.hosts.slice(0, nodes)
    const trial = new Trial(side, await side.form(hosts), hosts)
    const outcomes = []
    for (const { what, service = [], before, act, isAskedOfSafe = false } of scenarios) {
      await trial.create(...service)
      await before?.(trial)
      const asked = isAskedOfSafe ? hosts.slice(0, safeNodes) : hosts
      const [url = '', ...others] = asked.map(({ address }) => `http://${address}:${port}/`)
      const plan = { url, others, ratePerSecond, kind: 'fresh', sentMin } as const
      const client = await startTraffic(lab.host(nodes), plan)
      const beganMs = performance.now()
      await act(trial)
      const seconds = (performance.now() - beganMs) / 1_000
      const traffic = await client.stop()
      const status = await trial.cli('service', 'inspect', '--format', '{{.UpdateStatus}}', 'web')
      const whys = [...new Set(traffic.lost.map(({ why }) => why))]
      console.log(`${side.name}, ${what}: ${traffic.lost.length} of ${traffic.sent} lost`, whys)
      console.log(`  after ${seconds.toFixed(1)} s: ${status}`)
      outcomes.push({ traffic, seconds })
      await trial.cli('service', 'rm', 'web')
    }
    const versions = await trial.cli('version', '--format', '{{json .Server.Components}}')
    const named = JSON.parse(versions) as readonly { Name: string; Version: string }[]
    console.log(side.name, named.map(({ Name, Version }) => `${Name} ${Version}`).join(', '))
    return outcomes
  } finally {
    lab.close()
  }
}

const root = await engineRoot('forky')
const mine = await bench(ours, root)
const theirs = await bench(swarm, root)
const measurements = scenarios.flatMap(({ what }, index): readonly Measurement[] => {
  const [own, other] = [mine[index], theirs[index]]
  if (own === undefined || other === undefined) return []
  const lost = own.traffic.lost.length
  return [
    {
      what: `lost: ${what}`,
      value: lost,
      unit: '',
      beside: { name: 'Swarm', value: other.traffic.lost.length },
      // Requests in flight on a failed node are lost. At 200 a second and 10 ms each, that is two
      // requests.
      budget: { of: 'value', max: what.includes('dies') ? 2 : 0 },
    },
    {
      what: '  duration',
      value: own.seconds,
      unit: 's',
      beside: { name: 'Swarm', value: other.seconds },
    },
  ]
})
printMeasurements(`Updates at ${ratePerSecond} requests a second, ${sentMin} in all`, measurements)
