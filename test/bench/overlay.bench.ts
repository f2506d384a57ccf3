// Measures the throughput, CPU cost and latency of the encrypted overlay between two hosts on one
// switch. The baselines are the kernel's unencrypted VXLAN, wireguard-go and nebula. A bare loop of
// the data plane's system calls, with and without encryption, gives the lower bound for any such
// program. Each round measures all of them in turn, so that other load affects them equally, and
// medians are shown.
//
//   n1, n2: the normal data plane (UDP, plus TCP for bulk traffic), and everything in overlay-rivals.ts
//   n3, n4: UDP only (TCP is blocked)      n5, n6: TCP only (UDP is blocked)
//
// The switch behaves like a physical network. Hosts pass it 64 KB at a time, as they would to a
// network card, it carries 1,500-byte packets, and the receiver coalesces them (GRO). By default,
// the kernel would pass 64 KB between namespaces by reference, which is unrealistic and favours
// implementations that do not copy. One flow is also measured in that mode.
//
// CPU time covers the whole machine (both hosts, their kernel work, the sender and the receiver),
// so the machine must otherwise be idle.
//
// To run only this benchmark: node test/bench/overlay.bench.ts [ROUNDS] [ping | flow | more]

import { spawnSync } from 'node:child_process'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { installMissing } from '../../scripts/lab/packages.ts'
import { Daemon, tail } from '../support/daemon.ts'
import { type Host, openLab } from '../support/lab.ts'
import { introduce, startLoad, TestPlane, waitForPaths } from '../support/planes.ts'
import {
  type Budget,
  type Measurement,
  median,
  printMeasurements,
  type Unit,
} from './support/measurements.ts'
import {
  type Ends,
  startBareLoop,
  startNebula,
  startVxlan,
  startWireguard,
} from './support/overlay-rivals.ts'
import { rivalsRoot, versionsOf } from './support/rivals.ts'

const seconds = 0.7
const rounds = Number(process.argv[2] ?? 3)
const onlyPart = process.argv[3]

const [plane, udpAlone, tcpAlone] = ['plane', 'plane, UDP alone', 'plane, TCP alone']
const [vxlan, wireguard, nebula] = ['kernel VXLAN', 'wireguard-go', 'nebula']
const [sealedLoop, clearLoop] = ['bare loop', 'bare loop without cipher']
const rivals = [vxlan, wireguard, nebula]
const loops = [sealedLoop, clearLoop]

/** The result rows, in the order in which they are printed. */
const rows = {
  one: ['TCP, 1 flow', 'Gbit/s'],
  cpu: ['CPU per Gbit', 'ms'],
  paced: ['TCP, 1 flow, paced by bbr', 'Gbit/s'],
  pacedCpu: ['CPU per Gbit, paced by bbr', 'ms'],
  uncut: ['TCP, 1 flow, unsegmented', 'Gbit/s'],
  uncutCpu: ['CPU per Gbit, unsegmented', 'ms'],
  p50: ['ping back to back', 'us'],
  p99: ['ping back to back, p99', 'us'],
  often: ['ping every 2 ms', 'us'],
  first: ['ping every 2 ms, the first 200 ever', 'us'],
  seldom: ['ping every 20 ms', 'us'],
  four: ['TCP, 4 flows', 'Gbit/s'],
  kpps: ['UDP of 64 bytes received', 'kpps'],
} as const satisfies Readonly<Record<string, readonly [string, Unit]>>
type Row = keyof typeof rows

/** The budgets of the normal data plane. Ratios are relative to VXLAN. */
const budgets: Partial<Record<Row, Budget>> = {
  one: { of: 'ratio', min: 0.5 },
  cpu: { of: 'ratio', max: 2 },
  pacedCpu: { of: 'ratio', max: 2 },
  uncutCpu: { of: 'ratio', max: 2 },
  p50: { of: 'value', max: 120 },
  often: { of: 'value', max: 120 },
  first: { of: 'value', max: 120 },
  seldom: { of: 'value', max: 120 },
}

interface Step {
  readonly part: 'ping' | 'flow' | 'more'
  readonly names: readonly string[]
  readonly rounds: number
  readonly measure: (ends: Ends) => Promise<Partial<Record<Row, number>>>
}

const main = [plane, ...rivals, ...loops]
const steps: readonly Step[] = [
  // This step comes first, because it measures code that has not been compiled yet.
  { part: 'ping', names: main, rounds: 1, measure: async (ends) => ({ first: await often(ends) }) },
  { part: 'flow', names: main, rounds, measure: flows },
  { part: 'ping', names: main, rounds, measure: pings },
  { part: 'more', names: [udpAlone, tcpAlone, vxlan], rounds, measure: oneFlow },
  { part: 'more', names: [plane, ...rivals], rounds, measure: moreLoads },
]

await installMissing(console.log, [{ program: 'ethtool', debianPackage: 'ethtool' }])
const root = await rivalsRoot()
const lab = await openLab({ hosts: 6, root })
const hosts = [lab.host(0), lab.host(1)] as const

async function oneFlow(ends: Ends): Promise<{ one: number; cpu: number }> {
  const { rate, cpuMs } = await stream(ends)
  return { one: rate, cpu: cpuMs }
}

async function flows(ends: Ends): Promise<Partial<Record<Row, number>>> {
  const usual = await oneFlow(ends)
  const paced = await stream(ends, { congestion: 'bbr' })
  cutPackets(hosts, false)
  const uncut = await stream(ends)
  cutPackets(hosts, true)
  return {
    ...usual,
    paced: paced.rate,
    pacedCpu: paced.cpuMs,
    uncut: uncut.rate,
    uncutCpu: uncut.cpuMs,
  }
}

async function pings(ends: Ends): Promise<Partial<Record<Row, number>>> {
  const times = await ping(ends, { count: 2_000, pauseMs: 0 })
  return {
    p50: median(times),
    p99: times[times.length * 0.99] ?? Number.NaN,
    often: await often(ends),
    seldom: median(await ping(ends, { count: 30, pauseMs: 20 })),
  }
}

/**
 * With such a short interval, ping keeps its CPU awake. With a longer interval, all CPUs go to
 * sleep.
 */
async function often(ends: Ends): Promise<number> {
  return median(await ping(ends, { count: 200, pauseMs: 2 }))
}

/**
 * Returns the sorted round-trip times from ping, in microseconds. The output goes to a file,
 * because a pipe would wake its reader.
 */
async function ping(
  [from, to]: Ends,
  { count, pauseMs }: { readonly count: number; readonly pauseMs: number },
): Promise<number[]> {
  const daemon = new Daemon({
    name: 'ping',
    enter: ['nsenter', `--net=/run/netns/${from.namespace}`, 'chroot', root],
    command: ['ping', '-n', `-c${count}`, `-i${pauseMs / 1_000}`, to.address],
    isForked: false,
    logPath: join(lab.directory, 'ping.log'),
  })
  await daemon.ended
  const text = daemon.log()
  rmSync(daemon.logPath)
  const times = [...text.matchAll(/time=([\d.]+) ms/g)].map(([, ms]) => Number(ms) * 1_000)
  if (times.length < count) throw new Error(`pings were lost: ${tail(text, 3)}`)
  return times.sort((a, b) => a - b)
}

async function moreLoads(ends: Ends): Promise<Partial<Record<Row, number>>> {
  const [from, to] = ends
  const four = (await stream(ends, { count: 4 })).rate
  const sink = startLoad(to.namespace, 'datagram-sink', 5002, seconds + 4)
  await sink.ready
  await startLoad(from.namespace, 'datagram', to.address, 5002, seconds).result
  const received = await sink.result
  const kpps = Number(received['packets']) / Number(received['seconds']) / 1000
  return { four, kpps }
}

/** Returns the throughput of `count` flows in Gbit/s, and the CPU time per Gbit. */
async function stream(
  [from, to]: Ends,
  { count = 1, congestion = 'cubic' } = {},
): Promise<{ rate: number; cpuMs: number }> {
  const sink = startLoad(to.namespace, 'stream-sink', 5001)
  await sink.ready
  const words = [to.address, 5001, count, seconds, congestion]
  const sent = await startLoad(from.namespace, 'stream', ...words).result
  sink.kill()
  const gigabits = (Number(sent['bytes']) * 8) / 1e9
  return { rate: gigabits / Number(sent['seconds']), cpuMs: Number(sent['busyMs']) / gigabits }
}

/** Sets whether packets are segmented to the MTU on their way from the switch to the hosts. */
function cutPackets(firstHosts: readonly Host[], isCut: boolean): void {
  const [offload, gather] = isCut ? ['off', 'on'] : ['on', 'off']
  const segments = ['tso', 'tx-udp-segmentation', 'tx-udp_tnl-segmentation']
  const features = [...segments, 'tx-udp_tnl-csum-segmentation'].flatMap((name) => [name, offload])
  for (const [index, host] of firstHosts.entries()) {
    must(lab.namespace('sw'), ['ethtool', '-K', `p${index + 1}`, ...features])
    must(host.namespace, ['ethtool', '-K', 'eth0', 'gro', gather])
  }
}

/**
 * Adds a queue to each port, as on a real switch. Otherwise a veth's short ring drops packets, and
 * VXLAN's bursts cause timeouts.
 */
function addPortQueues(): void {
  for (const index of lab.hosts.keys()) {
    must(lab.namespace('sw'), ['tc', 'qdisc', 'add', 'dev', `p${index + 1}`, 'root', 'pfifo_fast'])
  }
}

function must(namespace: string, command: readonly string[]): void {
  const words = [`--net=/run/netns/${namespace}`, ...command]
  const ended = spawnSync('nsenter', words, { encoding: 'utf8' })
  if (ended.status !== 0) throw new Error(`${command.join(' ')}: ${ended.stderr}`)
}

/** Starts data planes on this host and the next host. */
async function startPair(index: number, blocked?: 'tcp' | 'udp'): Promise<Ends> {
  const at = (place: number): TestPlane =>
    new TestPlane({ host: lab.host(place), number: place + 1 })
  const [from, to] = [at(index), at(index + 1)]
  if (blocked !== undefined) {
    const drop = ['iptables', '-I', 'INPUT', '-p', blocked, '--dport', '4789', '-j', 'DROP']
    for (const { host } of [from, to]) must(host.namespace, drop)
  }
  await Promise.all([from.start(), to.start()])
  await introduce([from, to])
  await waitForPaths([from, to], blocked === 'udp' ? 'tcp' : 'udp', 30_000)
  return [
    { namespace: from.container, address: from.address },
    { namespace: to.container, address: to.address },
  ]
}

const starts: Readonly<Record<string, () => Promise<Ends>>> = {
  [plane]: () => startPair(0),
  [udpAlone]: () => startPair(2, 'tcp'),
  [tcpAlone]: () => startPair(4, 'udp'),
  [vxlan]: () => startVxlan(hosts),
  [wireguard]: () => startWireguard(hosts),
  [nebula]: () => startNebula(hosts),
  [sealedLoop]: () => startBareLoop(hosts, 'sealed'),
  [clearLoop]: () => startBareLoop(hosts, 'clear'),
}

/** The samples, keyed by contender and row. */
const results = new Map<string, number[]>()

async function run(step: Step, started: Map<string, Ends>): Promise<void> {
  for (let round = 0; round < step.rounds; round++) {
    for (const [name, ends] of started) {
      if (!step.names.includes(name)) continue
      for (const [row, value] of Object.entries(await step.measure(ends))) {
        results.getOrInsert(`${name} ${row}`, []).push(value)
      }
    }
  }
}

/** Prints every row that was measured for both `name` and one of the other contenders. */
function report(name: string, others: readonly string[]): void {
  const measurements = Object.entries(rows).flatMap(([row, [what, unit]]) =>
    others.flatMap((other): Measurement[] => {
      const [own, beside] = [results.get(`${name} ${row}`), results.get(`${other} ${row}`)]
      if (own === undefined || beside === undefined) return []
      const budget = name === plane && other === vxlan ? budgets[row as Row] : undefined
      const measurement = {
        what,
        unit,
        value: median(own),
        ...(budget === undefined ? {} : { budget }),
      }
      return [{ ...measurement, beside: { name: other, value: median(beside) } }]
    }),
  )
  if (measurements.length > 0)
    printMeasurements(`overlay: ${name}, medians of ${rounds} rounds`, measurements)
}

try {
  console.log(await versionsOf(hosts[0], [wireguard, nebula]))
  cutPackets(lab.hosts, true)
  addPortQueues()
  const chosen = steps.filter(({ part }) => part === (onlyPart ?? part))
  const started = new Map<string, Ends>()
  for (const [name, start] of Object.entries(starts)) {
    if (chosen.some(({ names }) => names.includes(name))) started.set(name, await start())
  }
  for (const step of chosen) await run(step, started)
  report(plane, [...rivals, sealedLoop])
  for (const name of [udpAlone, tcpAlone, ...loops]) report(name, [vxlan])
} finally {
  lab.close()
}
