// Compares three managers with three etcd members. It measures sequential writes from several
// proposers, and how long writes are unavailable after the leader is killed. Both systems run as
// real processes on loopback, with their logs on the same disk. This process sends requests to each
// leader over one connection, in that system's own protocol. Rounds alternate, and the median is
// reported.
//
// A Skep write creates a 256-byte config through the whole manager (validation, store, watchers),
// and is encrypted on disk and on the network. An etcd write puts a new key with 256 bytes, without
// encryption.

import { setTimeout as sleep } from 'node:timers/promises'
import { type Host, openLab } from '../support/lab.ts'
import { configCommand } from '../support/manager-member.ts'
import { type MemberProcessOptions, startMembers } from '../support/member-client.ts'
import { waitFor } from '../support/wait.ts'
import { type EtcdTiming, etcdRoot, startEtcd } from './support/etcd.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMs } from './support/process-usage.ts'
import { versionsOf } from './support/rivals.ts'

interface Contender {
  /** Writes to the leader. */
  readonly write: () => Promise<void>
  /**
   * Finds the leader again after a rejected write, because a busy machine can cause a leader
   * change.
   */
  readonly findLeader: () => Promise<void>
  readonly pids: () => readonly number[]
  /**
   * Kills the leader. Returns a write function for each remaining member, and a function that
   * restarts the killed member.
   */
  readonly killLeader: () => Promise<{
    readonly writes: readonly (() => Promise<void>)[]
    readonly repair: () => Promise<void>
  }>
  readonly close: () => Promise<void>
}

interface Load {
  readonly perSecond: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly cpuUs: number
}

const rounds = 3
const loadMs = 3_000
const warmMs = 500
const proposerCounts = [1, 32, 256] as const
const kills = 5
const value = new Uint8Array(256).fill(120)
const timeoutMs = 30_000

async function openOurs(
  root: string,
  timing: Pick<MemberProcessOptions, 'tickMs'> = {},
): Promise<Contender> {
  const client = await startMembers(root, timing)
  let leader = await client.leader()
  let count = 0
  const writeTo = async (member: typeof leader): Promise<void> => {
    await client.submit(member, configCommand(`k${count++}`, value))
  }
  return {
    write: () => writeTo(leader),
    findLeader: async () => {
      leader = await client.leader()
    },
    pids: () => client.members.map(({ pid }) => pid),
    killLeader: async () => {
      leader = await client.leader()
      const gone = leader
      await gone.kill()
      const left = client.members.filter((member) => member !== gone)
      return {
        writes: left.map((member) => () => writeTo(member)),
        repair: async () => {
          const back = await client.start(gone.number)
          await waitFor({ what: 'the member that is back', timeoutMs }, async () => {
            const all = await Promise.all(client.members.map((each) => client.status(each)))
            const commits = all.map(({ commit }) => commit)
            return Math.max(...commits) - ((await client.status(back)).commit ?? 0) < 5
          })
          leader = await client.leader()
        },
      }
    },
    close: client.close,
  }
}

async function openEtcd(host: Host, timing: EtcdTiming): Promise<Contender> {
  const cluster = await startEtcd([host, host, host], timing)
  let leader = await cluster.leader()
  let count = 0
  return {
    write: () => leader.put(`k${count++}`, value),
    findLeader: async () => {
      leader = await cluster.leader()
    },
    pids: () => cluster.nodes().map(({ pid }) => pid),
    killLeader: async () => {
      leader = await cluster.leader()
      const gone = leader
      await gone.kill()
      const left = cluster.nodes().filter((node) => node !== gone)
      return {
        writes: left.map((node) => () => node.put(`k${count++}`, value)),
        repair: async () => {
          await cluster.restart(gone)
          leader = await cluster.leader()
        },
      }
    },
    close: cluster.close,
  }
}

/** Runs the given number of proposers, each with one write in flight. */
async function load(contender: Contender, proposers: number, ms: number): Promise<Load> {
  const times: number[] = []
  const startedAtMs = performance.now()
  const endsAtMs = startedAtMs + ms
  const cpu = (): number => contender.pids().reduce((sum, pid) => sum + cpuMs(pid), 0)
  const cpuBefore = cpu()
  const propose = async (): Promise<void> => {
    for (;;) {
      const atMs = performance.now()
      if (atMs >= endsAtMs) return
      // A write that is rejected and retried counts as one write.
      await contender.write().catch(async () => {
        await contender.findLeader()
        await contender.write()
      })
      times.push(performance.now() - atMs)
    }
  }
  await Promise.all(Array.from({ length: proposers }, propose))
  const tookMs = performance.now() - startedAtMs
  const cpuUs = ((cpu() - cpuBefore) * 1_000) / times.length
  const sorted = times.sort((a, b) => a - b)
  const at = (part: number): number => sorted[Math.floor(sorted.length * part)] ?? Number.NaN
  return { perSecond: (times.length / tookMs) * 1_000, p50Ms: at(0.5), p99Ms: at(0.99), cpuUs }
}

/**
 * Returns the time from killing the leader until a write succeeds. Each remaining member is tried
 * every 10 ms.
 */
async function failover(contender: Contender): Promise<number> {
  const { writes, repair } = await contender.killLeader()
  const startedAtMs = performance.now()
  let doneAtMs: number | undefined
  const tries: Promise<void>[] = []
  while (doneAtMs === undefined) {
    if (performance.now() - startedAtMs > timeoutMs) throw new Error('no write after the kill')
    for (const write of writes) {
      const done = write().then(
        () => {
          doneAtMs ??= performance.now()
        },
        () => undefined,
      )
      tries.push(done)
    }
    await sleep(10)
  }
  await Promise.all(tries)
  await repair()
  return doneAtMs - startedAtMs
}

async function writesOf(ours: Contender, etcd: Contender): Promise<Measurement[]> {
  for (const each of [ours, etcd]) await load(each, 32, warmMs)
  const measurements: Measurement[] = []
  for (const proposers of proposerCounts) {
    const all: { readonly ours: Load; readonly etcd: Load }[] = []
    for (let round = 0; round < rounds; round++) {
      const ofOurs = await load(ours, proposers, loadMs)
      all.push({ ours: ofOurs, etcd: await load(etcd, proposers, loadMs) })
    }
    const measurement = (
      what: string,
      unit: Measurement['unit'],
      pick: (load: Load) => number,
    ): Measurement => ({
      what: `${proposers} proposer${proposers === 1 ? '' : 's'}: ${what}`,
      value: median(all.map((pair) => pick(pair.ours))),
      unit,
      beside: { name: 'etcd', value: median(all.map((pair) => pick(pair.etcd))) },
    })
    measurements.push(measurement('writes', '/s', ({ perSecond }) => perSecond))
    measurements.push(measurement('p50', 'ms', ({ p50Ms }) => p50Ms))
    measurements.push(measurement('p99', 'ms', ({ p99Ms }) => p99Ms))
    measurements.push(measurement('CPU of a write, all three', 'us', ({ cpuUs }) => cpuUs))
  }
  return measurements
}

async function failoversOf(what: string, ours: Contender, etcd: Contender): Promise<Measurement[]> {
  const pairs: { readonly ours: number; readonly etcd: number }[] = []
  for (let kill = 0; kill < kills; kill++) {
    const ofOurs = await failover(ours)
    pairs.push({ ours: ofOurs, etcd: await failover(etcd) })
  }
  const measurement = (name: string, pick: (values: readonly number[]) => number): Measurement => ({
    what: `leader killed, ${what}: ${name}`,
    value: pick(pairs.map((pair) => pair.ours)),
    unit: 'ms',
    beside: { name: 'etcd', value: pick(pairs.map((pair) => pair.etcd)) },
  })
  return [
    measurement(`median of ${kills}`, median),
    measurement('worst', (all) => Math.max(...all)),
  ]
}

/** Starts both clusters, runs the function, and removes them. */
async function withBoth(
  timing: { readonly tickMs: number; readonly etcd: EtcdTiming },
  run: (ours: Contender, etcd: Contender) => Promise<Measurement[]>,
): Promise<Measurement[]> {
  const lab = await openLab({ hosts: 1, root: await etcdRoot() })
  try {
    console.log(await versionsOf(lab.host(0), ['etcd-server']))
    const ours = await openOurs(`${lab.directory}/ours`, { tickMs: timing.tickMs })
    try {
      const etcd = await openEtcd(lab.host(0), timing.etcd)
      try {
        return await run(ours, etcd)
      } finally {
        await etcd.close()
      }
    } finally {
      await ours.close()
    }
  } finally {
    lab.close()
  }
}

const byDefault = { tickMs: 100, etcd: { heartbeatMs: 100, electionMs: 1_000 } }
const fast = { tickMs: 20, etcd: { heartbeatMs: 20, electionMs: 100 } }

printMeasurements('Three managers beside three etcds', [
  ...(await withBoth(byDefault, writesOf)),
  ...(await withBoth(byDefault, (ours, etcd) => failoversOf('default timing', ours, etcd))),
  ...(await withBoth(fast, (ours, etcd) => failoversOf('fast timing', ours, etcd))),
])
