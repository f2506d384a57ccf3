// Counts the requests that are lost while a service changes. Clients send 200 requests a second to
// three nodes, each on a new connection and without retries. The baseline is a real Swarm on the
// same engines with ports in host mode, which is what users choose when Swarm's routing mesh is
// unavailable. Nothing is timed, so the agent runs from source.

import { startTraffic, type Traffic } from '../e2e/support/traffic.ts'
import { startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importTestImages } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { pageImage, pageImageNew } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

const nodes = 3
const ratePerSecond = 200
const port = 8000
const waitMsMax = 300_000

/** A cluster with one service, controlled with the docker CLI. */
interface Side {
  readonly name: string
  /** The API address of the manager. `engines` has the API address of each node's engine. */
  readonly manager: string
  readonly engines: readonly string[]
  readonly replicas: number
  readonly few: number
  readonly publish: string
  /** False if a new task cannot bind the port until the old task has stopped. */
  readonly canStartFirst: boolean
}

async function bench(
  side: Side,
  hosts: readonly Host[],
  client: Host,
): Promise<Map<string, Traffic[]>> {
  const cli = (...args: readonly string[]): Promise<string> =>
    mustDocker({ host: side.manager, timeoutMs: waitMsMax }, ...args)
  /** Waits until exactly `count` tasks are running, all of them on allowed nodes. */
  const settled = (count: number, isAllowed = (_node: string): boolean => true): Promise<true> =>
    waitFor({ what: `${count} tasks of ${side.name}`, timeoutMs: waitMsMax }, async () => {
      const format = '{{.Node}} {{.CurrentState}}'
      const text = await cli(
        'service',
        'ps',
        '--filter',
        'desired-state=running',
        '--format',
        format,
        'web',
      )
      const lines = text.split('\n').map((line) => line.split(' '))
      const isSo = lines.every(([node = '', state]) => state === 'Running' && isAllowed(node))
      return (isSo && lines.length === count) || undefined
    })
  const results = new Map<string, Traffic[]>()
  const during = async (what: string, act: () => Promise<unknown>): Promise<void> => {
    const running = await Promise.all(
      hosts.map(({ address }) =>
        startTraffic(client, {
          url: `http://${address}:${port}/`,
          ratePerSecond: ratePerSecond / hosts.length,
          kind: 'fresh',
        }),
      ),
    )
    await act()
    const seen = await Promise.all(running.map(({ stop }) => stop()))
    results.set(what, seen)
    const lost = seen.flatMap((one) => one.lost.map(({ why }) => why))
    const answered = seen.reduce((sum, one) => sum + one.answered, 0)
    console.log(`${side.name}, ${what}: ${answered} answered, ${lost.length} lost`, [
      ...new Set(lost),
    ])
  }
  const update = (image: string, order: string): Promise<string> =>
    cli(
      ...['service', 'update', '--quiet', '--image', image, '--update-order', order],
      ...['--update-parallelism', '2', '--update-monitor', '1s', 'web'],
    )

  await cli(
    ...['service', 'create', '--quiet', '--name', 'web', '--publish', side.publish],
    ...['--replicas', String(side.replicas), pageImage],
  )
  await during('update, stop-first', () => update(pageImageNew, 'stop-first'))
  if (side.canStartFirst)
    await during('update, start-first', () => update(pageImage, 'start-first'))
  await during('kill -9 of a container', async () => {
    const engine = { host: side.engines[0] ?? '' }
    const filter = 'label=com.docker.swarm.service.name=web'
    const [id = ''] = (await mustDocker(engine, 'ps', '--quiet', '--filter', filter)).split('\n')
    await mustDocker(engine, 'kill', '--signal', 'KILL', id)
    await waitFor({ what: 'word of its end', timeoutMs: waitMsMax }, async () => {
      const text = await cli('service', 'ps', '--format', '{{.CurrentState}}', 'web')
      return text.includes('Failed') || undefined
    })
    await settled(side.replicas)
  })
  const drained = (await cli('node', 'ls', '--format', '{{.Hostname}}')).split('\n').at(-1) ?? ''
  await during('drain of a node', async () => {
    await cli('node', 'update', '--availability', 'drain', drained)
    const left = side.canStartFirst ? side.replicas : side.replicas - 1
    await waitFor({ what: 'an empty node', timeoutMs: waitMsMax }, async () => {
      const text = await cli('node', 'ps', '--filter', 'desired-state=running', '-q', drained)
      return text === '' || undefined
    })
    if (left === side.replicas) await settled(left, (node) => node !== drained)
  })
  await cli('node', 'update', '--availability', 'active', drained)
  await settled(side.replicas)
  await during(`scale to ${side.few}`, async () => {
    await cli('service', 'scale', '--detach', `web=${side.few}`)
    await settled(side.few)
  })
  await cli('service', 'rm', 'web')
  return results
}

function lostIn(
  results: ReadonlyMap<string, readonly Traffic[]>,
  what: string,
): number | undefined {
  return results.get(what)?.reduce((sum, { lost }) => sum + lost.length, 0)
}

const lab = await openLab({ hosts: nodes + 1 })
try {
  const hosts = lab.hosts.slice(0, nodes)
  const client = lab.host(nodes)
  const engines = []
  for (const host of hosts) {
    const engine = await startEngine(host)
    await importTestImages(engine)
    engines.push(engine)
  }
  const urls = engines.map(({ url }) => url)
  const agents = []
  for (const [index, host] of hosts.entries()) {
    const engine = engines[index]
    if (engine !== undefined) agents.push(await startAgent(host, { engine }))
  }
  const [first, ...others] = agents
  if (first === undefined) throw new Error('no agent')
  await first.mustCli('swarm', 'init')
  const token = await first.mustCli('token', 'worker', '-q')
  for (const agent of others) await agent.mustCli('join', token)
  const common = { engines: urls, manager: first.url }
  const ours = await bench(
    { ...common, name: 'ours', replicas: 10, few: 3, publish: `${port}:8080`, canStartFirst: true },
    ...([hosts, client] as const),
  )
  for (const agent of agents) await agent.stop()

  const swarm = { host: urls[0] ?? '' }
  await mustDocker(swarm, 'swarm', 'init', '--advertise-addr', hosts[0]?.address ?? '')
  const joinToken = await mustDocker(swarm, 'swarm', 'join-token', '--quiet', 'worker')
  for (const host of urls.slice(1)) {
    await mustDocker({ host }, 'swarm', 'join', '--token', joinToken, `${hosts[0]?.address}:2377`)
  }
  const theirs = await bench(
    {
      engines: urls,
      manager: swarm.host,
      name: 'Swarm, mode=host',
      replicas: 3,
      few: 1,
      publish: `published=${port},target=8080,mode=host`,
      canStartFirst: false,
    },
    ...([hosts, client] as const),
  )

  const pairs = [
    ['update, stop-first'],
    ['update, start-first'],
    ['kill -9 of a container'],
    ['drain of a node'],
    ['scale to 3', 'scale to 1'],
  ] as const
  const measurements = pairs.map(([what, other = what]): Measurement => {
    const beside = lostIn(theirs, other)
    return {
      what: `requests lost: ${what}`,
      value: lostIn(ours, what) ?? Number.NaN,
      unit: '',
      ...(beside === undefined ? {} : { beside: { name: 'swarm, mode=host', value: beside } }),
      // Requests in flight to a killed container are lost. At 200 a second and 10 ms each, that is
      // two requests.
      budget: { of: 'value', max: what.startsWith('kill') ? 2 : 0 },
    }
  })
  printMeasurements(`Requests lost at ${ratePerSecond}/s`, measurements)
} finally {
  lab.close()
}
