// Starts a fleet for benchmarks. The managers have public addresses, and every box is a real agent with
// the built-in runtime behind its own NAT router. The first manager and the first box each have a
// cgroup of 512 MB.

import { copyFileSync, linkSync, mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { present } from '../../../core/base/assert.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Host, type Lab, openLab } from '../../support/lab.ts'
import { iptables, runIn } from '../../support/lab-commands.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent } from './contenders.ts'
import { type MemoryCap, openMemoryCap } from './memory-cap.ts'

export interface FleetPlan {
  readonly boxCount: number
  readonly managerCount?: number
  readonly isMetered?: boolean
  /** Makes the managers see the same address for all boxes, as behind the NAT of a mobile carrier. */
  readonly hasOneAddress?: boolean
}

export interface Fleet {
  readonly lab: Lab
  readonly managers: readonly Agent[]
  readonly boxes: readonly Agent[]
  /** The first manager. */
  readonly manager: Agent
  readonly managerCap: MemoryCap
  /** The first box. */
  readonly box: Agent
  /** Joins the one spare box, which is not listed in `boxes`. */
  readonly grow: () => Promise<Agent>
}

export interface FleetTask {
  readonly ID: string
  readonly Status: { readonly State: string }
}

const capBytes = 512 * 2 ** 20
const parallelStarts = 4

/** Starts a fleet whose boxes have `webImage('1.0')`, runs the benchmark, and removes the lab. */
export async function withFleet<T>(
  plan: FleetPlan,
  bench: (fleet: Fleet) => Promise<T>,
): Promise<T> {
  const caps = { manager: openMemoryCap(capBytes), box: openMemoryCap(capBytes) }
  const overflows = countNeighborOverflows()
  const lab = await openLab({ hosts: (plan.managerCount ?? 1) + plan.boxCount + 1 })
  const close = (): void => {
    process.off('exit', close)
    lab.close()
    caps.manager.close()
    caps.box.close()
    if (countNeighborOverflows() === overflows) return
    console.log('The results are invalid, because the neighbour table of the kernel overflowed.')
    console.log('Raise net.ipv4.neigh.default.gc_thresh3, and run the benchmark again.')
  }
  process.once('exit', close)
  try {
    return await bench(await startFleet(lab, plan, caps))
  } finally {
    close()
  }
}

async function startFleet(
  lab: Lab,
  { managerCount = 1, isMetered, hasOneAddress }: FleetPlan,
  caps: Readonly<Record<'manager' | 'box', MemoryCap>>,
): Promise<Fleet> {
  copyFileSync(builtAgent(), join(lab.directory, 'agent'))
  const manager = await start(lab.host(0), caps.manager)
  await manager.mustCli('swarm', 'init')
  if (isMetered) await manager.mustCli('swarm', 'update', '--link', 'metered')
  const managers = [manager]
  for (const host of lab.hosts.slice(1, managerCount)) {
    const agent = await start(host)
    await agent.mustCli('join', await manager.mustCli('token', 'manager', '-q'))
    managers.push(agent)
  }
  if (hasOneAddress) for (const { host } of managers) mergeSources(host, lab.host(managerCount))
  const token = await manager.mustCli('token', 'worker', '-q')
  const addBox = async (host: Host, cap?: MemoryCap): Promise<Agent> => {
    host.putBehindNat('shop')
    const agent = await start(host, cap)
    await importImage(agent, webImage('1.0'))
    const body = { JoinToken: token, ListenAddr: '0.0.0.0', RemoteAddrs: [manager.host.address] }
    await agent.json({ method: 'POST', path: '/swarm/join', body })
    pinNeighbors(host.namespace)
    pinNeighbors(present(host.router, 'a router').namespace)
    return agent
  }
  const box = await addBox(lab.host(managerCount), caps.box)
  const boxes = [box]
  const hosts = lab.hosts.slice(managerCount + 1, -1).values()
  const addRemaining = async (): Promise<void> => {
    for (const host of hosts) boxes.push(await addBox(host))
  }
  await Promise.all(Array.from({ length: parallelStarts }, addRemaining))
  const grow = (): Promise<Agent> => addBox(lab.host(lab.hosts.length - 1))
  return { lab, managers, boxes, manager, managerCap: caps.manager, box, grow }
}

/** Starts an agent from its own hard link to the executable, which an upgrade may replace. */
function start(host: Host, cap?: MemoryCap): Promise<Agent> {
  const path = join(host.directory, 'bin/agent')
  mkdirSync(join(host.directory, 'bin'))
  linkSync(join(host.lab.directory, 'agent'), path)
  // The kernel divides CPU time among sessions. In one session, all agents together would get the share
  // of a single traffic process.
  const command = cap?.wrap([path]) ?? ['setsid', path]
  return startAgent(host, { command, env: daemonEnvironment, hasAddressFlags: false })
}

function mergeSources(manager: Host, { publicAddress }: Host): void {
  const boxes = `--match iprange --src-range ${publicAddress}-10.99.0.254`
  const rule = `--table nat --append INPUT ${boxes} --jump SNAT --to-source ${publicAddress}`
  iptables(manager.namespace, ...rule.split(' '))
}

/** All namespaces share one table of 1,024 neighbours, in which permanent entries do not count. */
function pinNeighbors(namespace: string): void {
  const pin = '/lladdr/ { print "neigh replace", $1, $2, $3, $4, $5, "nud permanent" }'
  runIn(namespace, 'sh', '-ec', `ip -4 neigh | awk '${pin}' | ip -batch -`)
}

function countNeighborOverflows(): number {
  const rows = readFileSync('/proc/net/stat/arp_cache', 'utf8').trim().split('\n').slice(1)
  return rows.reduce((sum, row) => sum + Number.parseInt(row.trim().slice(-8), 16), 0)
}

export async function listTasks(manager: Agent): Promise<readonly FleetTask[]> {
  return (await manager.json({ path: '/tasks' })) as FleetTask[]
}

export function awaitRunning(manager: Agent, count: number): Promise<boolean> {
  const patience = { what: `${count} running tasks`, timeoutMs: 300_000, everyMs: 1_000 }
  return waitFor(patience, async () => {
    const tasks = await listTasks(manager)
    return tasks.filter(({ Status }) => Status.State === 'running').length === count
  })
}

/** Returns the ID of the box's container of the service `pos`. */
export function containerOf(box: Agent): Promise<string> {
  return box.mustCli('container', 'ls', '--quiet', '--filter', 'name=pos')
}
