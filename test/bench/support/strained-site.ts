// Sets up the clusters of strain.bench.ts on the machines of the chaos test, and measures what a fault
// costs the services that do not depend on it.

import { setTimeout as sleep } from 'node:timers/promises'
import type { Machine } from '../../chaos/machine.ts'
import { inParallel, insist, pick, type Shape, Site } from '../../chaos/site.ts'
import { isRunning, readState, type State, type TaskJson, tasksOf } from '../../chaos/state.ts'
import { detached } from '../../chaos/workloads.ts'
import { startTraffic } from '../../e2e/support/traffic.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { waitFor } from '../../support/wait.ts'

export const imageName = 'localhost/web:1.0'
export const timeoutMs = 300_000
export const healthFlags = ['--health-interval=5s', '--health-start-period=10s'] as const
/** The time after a fault in which its late consequences still count. */
const aftermathMs = 5_000

export type Role = 'leader' | 'follower' | 'worker'

/** Runs a case on a new cluster, because a false alarm lengthens the grace period of its node. */
export async function withCluster<T>(
  shape: Omit<Shape, 'diskSize'>,
  run: (site: Site) => Promise<T>,
): Promise<T> {
  const site = await Site.open({ ...shape, diskSize: '1G' }, console.log)
  try {
    await site.install()
    const image = webImage('1.0', 'localhost/web')
    await inParallel(site.machines, async (each) => void (await importImage(each, image)))
    await insist(pick(site.machines, 0), ['network', 'create', '--driver=overlay', 'net'])
    return await run(site)
  } finally {
    site.close()
  }
}

/**
 * Runs a case on three managers and a worker. Each machine has its own service with a published port,
 * and two replicas of the service "spread". All of them have health checks.
 */
export function withServices<T>(run: (site: Site) => Promise<T>): Promise<T> {
  return withCluster({ nodeCount: 4, managerCount: 3 }, async (site) => {
    // A check that requested the page would be logged, which writes to the disk.
    const flags = [...healthFlags, '--health-cmd=true', '--health-start-interval=1s']
    for (const machine of site.machines) {
      const own = [onMachine(machine), `--publish=${portOf(machine)}:8080`]
      await create(site, `own-${machine.name}`, [...flags, ...own])
    }
    await create(site, 'spread', [...flags, `--replicas=${2 * site.machines.length}`])
    await awaitState(site, 'running services', ({ tasks }) => {
      return tasks.filter(isRunning).length === 3 * site.machines.length
    })
    return run(site)
  })
}

export async function create(
  site: Site,
  name: string,
  flags: readonly string[],
  ...command: readonly string[]
): Promise<void> {
  const start = ['service', 'create', ...detached, `--name=${name}`, '--network=net']
  await insist(pick(site.managers, 0), [...start, ...flags, imageName, ...command])
}

export function onMachine({ name }: Machine): string {
  return `--constraint=node.hostname==${name}`
}

/** Waits until a manager has a state that meets the condition, and keeps it as `site.state`. */
export async function awaitState(
  site: Site,
  what: string,
  isMet: (state: State) => boolean,
): Promise<State> {
  site.state = await waitFor({ what, timeoutMs, everyMs: 3_000 }, async () => {
    const state = await readState(pick(site.managers, 0))
    return isMet(state) && state
  })
  return site.state
}

export function tasksNamed(state: State, name: string): readonly TaskJson[] {
  const service = state.services.find(({ Spec }) => Spec.Name === name)
  return service === undefined ? [] : tasksOf(state, service)
}

export function machineIn(site: Site, role: Role): Machine {
  const node = site.state.nodes.find(({ ManagerStatus: status }) => {
    return role === (status === undefined ? 'worker' : status.Leader ? 'leader' : 'follower')
  })
  const machine = site.machineOf(node?.ID)
  if (machine === undefined) throw new Error(`the cluster has no ${role}`)
  return machine
}

/** Returns how many of the tasks that `withServices` started no longer run after the fault. */
export async function countReplaced(site: Site, fault: () => Promise<unknown>): Promise<number> {
  const before = site.state.tasks.filter(isRunning)
  await fault()
  await awaitState(site, 'return of all nodes', ({ nodes }) => {
    return nodes.every(({ Status }) => Status.State === 'ready')
  })
  await sleep(aftermathMs)
  const { tasks } = await awaitState(site, 'list of tasks', () => true)
  const kept = tasks.filter((task) => isRunning(task) && task.DesiredState === 'running')
  return before.filter((task) => !kept.some(({ ID }) => ID === task.ID)).length
}

/**
 * Requests each machine's own service from that machine during `act`, ten times a second. Returns the
 * longest wait for a response or an error, and the number of errors.
 */
export async function measureWaits(
  site: Site,
  act: () => Promise<unknown>,
): Promise<{ readonly waitMs: number; readonly lostCount: number }> {
  const clients = await Promise.all(
    site.machines.map((machine) =>
      startTraffic(site.spare.host, {
        url: `http://${machine.address}:${portOf(machine)}/`,
        ratePerSecond: 10,
        kind: 'fresh',
        sentMin: 0,
      }),
    ),
  )
  await act()
  const seen = await Promise.all(clients.map(({ stop }) => stop()))
  const lostMs = seen.flatMap(({ lost }) => lost.map((each) => each.lostAtMs - each.sentAtMs))
  const waitMs = Math.max(...seen.map(({ slowestMs }) => slowestMs), ...lostMs)
  return { waitMs, lostCount: lostMs.length }
}

function portOf({ name }: Machine): number {
  return 8000 + Number(name.slice(1))
}
