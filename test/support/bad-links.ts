// Runs small clusters through dropouts and over narrow links. test/long/bad-links.test.ts checks the
// outcomes, and test/bench/links.bench.ts prints the times.

import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { present } from '../../core/base/assert.ts'
import { type Agent, startAgent } from './agent.ts'
import type { Daemon } from './daemon.ts'
import { awaitRunning, loadLayers, randomLayer } from './images/transfers.ts'
import { type Lab, openLab } from './lab.ts'
import { waitFor } from './wait.ts'
import { wireHost } from './wire.ts'

const timeoutMs = 150_000
const echoClient = join(import.meta.dirname, 'programs/echo-client.program.ts')

/** Opens a lab, and closes it after `use`. */
export async function withLab<T>(hosts: number, use: (lab: Lab) => Promise<T>): Promise<T> {
  const lab = await openLab({ hosts })
  try {
    return await use(lab)
  } finally {
    lab.close()
  }
}

/** Forms a cluster whose last host is the only worker. All nodes have the image `base:1`. */
export async function formSite(
  lab: Lab,
  ...initFlags: readonly string[]
): Promise<{ readonly manager: Agent; readonly worker: Agent }> {
  const options = { flags: ['--runtime', 'embedded'], startTimeoutMs: timeoutMs }
  const agents = await Promise.all(lab.hosts.map((host) => startAgent(host, options)))
  const [manager, worker] = [present(agents[0], 'a manager'), present(agents.at(-1), 'a worker')]
  await manager.mustCli('swarm', 'init', ...initFlags)
  for (const agent of agents) {
    await loadLayers(agent, 'base:1', [])
    if (agent === manager) continue
    const role = agent === worker ? 'worker' : 'manager'
    const token = await manager.mustCli('token', role, '-q')
    await agent.mustCli('join', token)
  }
  return { manager, worker }
}

export async function createService(
  manager: Agent,
  { name, on, count = 1 }: { name: string; on?: Agent; count?: number },
  ...args: readonly string[]
): Promise<void> {
  const place = on === undefined ? '--mode=global' : `--constraint=node.hostname==${on.host.name}`
  const create = ['service', 'create', '--detach', '--no-resolve-image', `--name=${name}`, place]
  await manager.mustCli(...create, ...args)
  await awaitRunning(manager, name, count)
}

/**
 * Cuts a worker off while clients use the only replica of a service there. Returns the time from the
 * link's return until each kind of connection resumed, or Infinity if the connection was closed.
 */
export function survivedDropout(dropoutMs: number): Promise<ReadonlyMap<string, number>> {
  return withLab(2, async (lab) => {
    const clients = await startEchoClients(await formSite(lab))
    lab.host(1).cut()
    await sleep(dropoutMs)
    const waits = [...clients].map(([name, client]) => ({
      name,
      client,
      from: client.log().length,
    }))
    lab.host(1).repair()
    const startMs = performance.now()
    const resumed = waits.map(async ({ name, client, from }) => {
      const isClosed = (): boolean => client.log().includes('closed')
      await waitFor({ what: name, timeoutMs }, () => isClosed() || client.log().length > from)
      return [name, isClosed() ? Infinity : performance.now() - startMs] as const
    })
    return new Map(await Promise.all(resumed))
  })
}

async function startEchoClients({
  manager,
  worker,
}: Awaited<ReturnType<typeof formSite>>): Promise<ReadonlyMap<string, Daemon>> {
  await manager.mustCli('network', 'create', '--driver=overlay', 'net')
  await createService(manager, { name: 'client', on: manager }, '--network=net', 'base:1')
  const server = ['base:1', 'nc', '-ll', '-p', '81', '-e', 'cat']
  await createService(manager, { name: 'echo', on: worker }, '--network=net', '-p=81:81', ...server)
  const inspect = ['service', 'inspect', '--format={{(index .Endpoint.VirtualIPs 0).Addr}}', 'echo']
  const [vip = ''] = (await manager.mustCli(...inspect)).split('/')
  const [{ Id }] = (await manager.json({ path: '/containers/json' })) as [{ Id: string }]
  const { State } = (await manager.json({ path: `/containers/${Id}/json` })) as {
    State: { Pid: number }
  }
  const clients = new Map<string, Daemon>()
  // The first client of a port arrives before the tunnel is open, and therefore uses a stream.
  for (const [name, address, enter] of [
    ['mesh stream', manager.host.address, []],
    ['mesh tunnel', manager.host.address, []],
    ['virtual IP', vip, ['nsenter', `--net=/proc/${State.Pid}/ns/net`, '--']],
  ] as const) {
    const node = [process.execPath, '--disable-warning=ExperimentalWarning']
    const client = manager.host.start(name, [...enter, ...node, echoClient, address, '81'])
    await waitFor({ what: name, timeoutMs }, () => client.log().includes('echo\necho'))
    clients.set(name, client)
  }
  return clients
}

export const narrowLink = { megabitsPerSecond: 0.256, delayMs: 200, loss: 0, queuePackets: 110 }

/**
 * Sends an image over a worker's link of 256 kbit/s, with a round trip of 400 ms and a queue of 5 s.
 * The hosts use Reno, which fills the queue like the usual CUBIC.
 */
export function transferOverNarrowLink(
  direction: 'to the worker' | 'from the worker',
  sizeBytes: number,
): Promise<{ readonly ms: number; readonly downs: number; readonly lostSessions: number }> {
  return withLab(2, async (lab) => {
    const wire = await wireHost(lab.host(1), narrowLink)
    try {
      for (const host of lab.hosts) host.congest('reno')
      const { manager, worker } = await formSite(lab)
      const [from, on] = direction === 'to the worker' ? [manager, worker] : [worker, manager]
      await loadLayers(from, 'large:1', [randomLayer(sizeBytes)])
      // A worker is asked only for an image that is requested by its ID.
      const id = await from.mustCli('image', 'inspect', '--format={{.Id}}', 'large:1')
      const startMs = performance.now()
      await createService(manager, { name: 'large', on }, `large@${id}`)
      return {
        ms: performance.now() - startMs,
        downs: manager.log().match(/node\.silent/g)?.length ?? 0,
        lostSessions: worker.log().match(/session\.lost/g)?.length ?? 0,
      }
    } finally {
      wire.cut()
    }
  })
}
