// Adjusts the agent's reserve (reserve.ts) periodically, and finds the container that causes a
// shortage. It logs an error for a shortage of processes or of CPU time, so that `agent status`
// reports it. agent/doctor/memory-watch.ts reports memory, because it does so with Docker too.

import { availableParallelism } from 'node:os'
import type { Log } from '../../../core/base/log-record.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import type { Clock } from '../../base/clock.ts'
import type { Cgroups, CgroupUsage } from './cgroup.ts'
import type { Share } from './reserve.ts'

export interface ShortageWatch {
  /** Names the running container that uses the most of a resource, if there is one. */
  readonly describeLargest: (resource: 'memory' | 'processes') => string | undefined
  /** Returns the name of a container, which may have ended. */
  readonly nameOf: (id: string) => string | undefined
  /** Returns the memory of all containers at the last check, if this machine can limit it. */
  readonly memoryShare: () => Share | undefined
  readonly close: () => void
}

export interface ShortageOptions {
  readonly containers: {
    readonly list: () => readonly {
      readonly config: Named
      readonly state: { readonly status: string }
    }[]
  }
  readonly cgroups: Pick<Cgroups, 'reserve' | 'usage' | 'refusedForks'>
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
  /** Returns how long the main thread has waited for a CPU since its start. */
  readonly waitedMs?: () => number
  readonly cpuCount?: number
}

interface Named {
  readonly id: string
  readonly name: string
}

interface Shortage {
  /** The name of the container that causes the shortage. */
  readonly name: string
  readonly reason: string
}

export const shortageCheckMs = 10_000
/** A shortage of processes begins and ends at these parts of a limit. */
const fullShare = { begin: 0.95, end: 0.8 } as const
/** A shortage of CPU time begins and ends when the agent waits for these parts of the time. */
const waitShare = { begin: 0.5, end: 0.25 } as const
/** Containers are not the cause of a wait while they use less than this part of all CPUs. */
const busyShareMin = 0.5
/** A smaller container is not the cause of a shortage of memory. */
const blamedBytesMin = 5e6

export function watchShortages(options: ShortageOptions): ShortageWatch {
  const { containers, cgroups, clock, log } = options
  const { waitedMs = readWaitedMs, cpuCount = availableParallelism() } = options
  const reported = new Map<string, string>()
  let shares = cgroups.reserve()
  let last = { atMs: clock.steadyMs(), waitedMs: waitedMs() }
  /** The CPU time of each container. It is measured only while the agent is starved. */
  let cpuNs = new Map<string, number>()
  let cancel = clock.after(shortageCheckMs, check)
  return {
    describeLargest: (resource) => findLargest(resource)?.reason,
    nameOf: (id) => containers.list().find(({ config }) => config.id === id)?.config.name,
    memoryShare: () => shares.memory,
    close: () => cancel(),
  }

  function check(): void {
    cancel = clock.after(shortageCheckMs, check)
    shares = cgroups.reserve()
    report('processes.exhausted', 'processes.recovered', findProcessShortage)
    report('cpu.starved', 'cpu.recovered', findCpuShortage)
  }

  function report(
    event: 'processes.exhausted' | 'cpu.starved',
    endEvent: string,
    find: (threshold: 'begin' | 'end') => Shortage | undefined,
  ): void {
    const before = reported.get(event)
    const shortage = find(before === undefined ? 'begin' : 'end')
    if (shortage?.name === before) return
    if (reported.delete(event)) log('info', endEvent, {})
    if (shortage === undefined) return
    reported.set(event, shortage.name)
    log('error', event, { reason: shortage.reason })
  }

  function findProcessShortage(threshold: 'begin' | 'end'): Shortage | undefined {
    // A shell exits when it cannot fork, which frees one process.
    const isFull = ({ used, limit }: Share): boolean =>
      limit > 0 && used + 1 >= limit * fullShare[threshold]
    if (shares.processes !== undefined && isFull(shares.processes)) return findLargest('processes')
    // A container may use all of its limit. It is degraded only if it has tried to exceed the limit.
    for (const { id, name } of running().filter(({ id }) => cgroups.refusedForks(id) > 0)) {
      const { processes: used, processesMax: limit } = cgroups.usage(id)
      if (!isFull({ used, limit })) continue
      return { name, reason: `container ${name} has reached its limit of ${limit}` }
    }
    return undefined
  }

  function findCpuShortage(threshold: 'begin' | 'end'): Shortage | undefined {
    const [before, nsBefore] = [last, cpuNs]
    last = { atMs: clock.steadyMs(), waitedMs: waitedMs() }
    const spanMs = last.atMs - before.atMs
    const isStarved = last.waitedMs - before.waitedMs >= spanMs * waitShare[threshold]
    const measured = isStarved ? running() : []
    cpuNs = new Map(measured.map(({ id }) => [id, cgroups.usage(id).cpuNs]))
    const uses = measured.map(({ id, name }) => {
      const usedNs = Math.max(0, (cpuNs.get(id) ?? 0) - (nsBefore.get(id) ?? Infinity))
      return { name, amount: usedNs / nsPerMs / spanMs / cpuCount }
    })
    if (uses.reduce((sum, { amount }) => sum + amount, 0) < busyShareMin) return undefined
    // Several busy containers must not take turns in the report, because each change is an alert.
    const named = uses.filter(({ name, amount }) => name === reported.get('cpu.starved') && amount)
    return largestOf(named.length > 0 ? named : uses, (share) => `${Math.round(100 * share)}%`)
  }

  function findLargest(resource: 'memory' | 'processes'): Shortage | undefined {
    const amountOf = ({ processes, memoryBytes, cacheBytes }: CgroupUsage): number =>
      resource === 'memory' ? memoryBytes - cacheBytes : processes
    return largestOf(
      running()
        .map(({ id, name }) => ({ name, amount: amountOf(cgroups.usage(id)) }))
        .filter(({ amount }) => resource !== 'memory' || amount >= blamedBytesMin),
      (amount) => (resource === 'memory' ? `${Math.round(amount / 1e6)} MB` : String(amount)),
    )
  }

  function running(): readonly Named[] {
    return containers
      .list()
      .flatMap(({ config, state }) => (state.status === 'running' ? config : []))
  }
}

function largestOf(
  uses: readonly { readonly name: string; readonly amount: number }[],
  format: (amount: number) => string,
): Shortage | undefined {
  const [largest] = uses.toSorted((a, b) => b.amount - a.amount)
  if (!largest?.amount) return undefined
  const { name, amount } = largest
  return { name, reason: `container ${name} uses the most (${format(amount)})` }
}

/** See Documentation/scheduler/sched-stats.rst in the kernel's source. */
function readWaitedMs(): number {
  return Number(readTextIfAny('/proc/self/schedstat').split(' ')[1] ?? 0) / nsPerMs
}
