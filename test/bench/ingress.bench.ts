// What a published port costs: requests over kept and over new connections, large answers, datagrams, idle
// connections. For a task on the node that is asked and for one on another node; beside nginx and haproxy as relays,
// Docker's own docker-proxy, the task itself without anything between, and the floor: a bare loop of the system calls
// that a relay needs. Page server and clients are the same for all, and on the same machine (ingress-lab.ts), so the
// rates tell little; the CPU that the proxy alone used tells all.
//
//   node test/bench/ingress.bench.ts [kept] [one] [paced] [new] [large] [udp] [idle]      all without a word; ROUNDS=3

import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import {
  type Clients,
  type IngressLab,
  largeMB,
  loadProgram,
  type Relay,
  type RelayName,
  startIngressLab,
} from './support/ingress-lab.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring, memoryOf } from './support/process-usage.ts'

/** What a load has brought about in its second. */
interface Outcome {
  /** Requests or datagrams that were answered. */
  readonly count: number
  readonly bytes: number
  readonly p50Us: number
  readonly p99Us: number
}

type Sample = Outcome & { readonly cpuUs: number }

interface Row {
  readonly what: string
  readonly unit: Measurement['unit']
  readonly of: (sample: Sample) => number
  /** Times the rival's: for a task on this node, and for both agents of one on another. */
  readonly budget?: { readonly rival: RelayName; readonly here: number; readonly across: number }
}

interface Load {
  readonly run: (clients: Clients, proxy: Relay) => Promise<Outcome>
  readonly rivals: readonly RelayName[]
  readonly hasFloor?: true
  readonly rows: readonly Row[]
}

const rounds = Number(process.env['ROUNDS'] ?? 3)
const udpClients = 16
const idleCount = 2_000
const relays = ['nginx', 'haproxy', 'dockerProxy'] as const
const cpuOfOne = { unit: 'us', of: ({ cpuUs, count }: Sample) => cpuUs / count } as const
const rate = { unit: '/s', of: ({ count }: Sample) => count } as const
const goal = { rival: 'nginx', here: 1.2, across: 2 } as const

const loads: Readonly<Record<string, Load>> = {
  kept: {
    run: wrk('/small', '-c50'),
    rivals: [...relays, 'direct'],
    hasFloor: true,
    rows: [
      { what: 'CPU of a request, kept', ...cpuOfOne, budget: goal },
      { what: 'requests, kept connections', ...rate },
      { what: 'p50', unit: 'us', of: ({ p50Us }) => p50Us },
      { what: 'p99', unit: 'us', of: ({ p99Us }) => p99Us },
    ],
  },
  one: {
    run: wrk('/small', '-c1'),
    rivals: ['nginx'],
    hasFloor: true,
    rows: [
      { what: 'CPU of a request, one client', ...cpuOfOne },
      { what: 'p50, one client', unit: 'us', of: ({ p50Us }) => p50Us },
    ],
  },
  paced: {
    run: askAtPace,
    rivals: ['nginx'],
    rows: [
      { what: 'CPU of a request, 7,500 a second', ...cpuOfOne },
      { what: 'p50, 7,500 a second', unit: 'us', of: ({ p50Us }) => p50Us },
    ],
  },
  new: {
    run: wrk('/small', '-c50', '-H', 'Connection: close'),
    rivals: [...relays, 'direct'],
    rows: [
      {
        what: 'CPU of a request, new',
        ...cpuOfOne,
        budget: { rival: 'haproxy', here: 1.3, across: 3.9 },
      },
      { what: 'requests, new connections', ...rate },
    ],
  },
  large: {
    run: wrk('/large', '-c4'),
    rivals: [...relays, 'direct'],
    rows: [
      {
        what: `CPU of ${largeMB} MB`,
        unit: 'ms',
        of: ({ cpuUs, bytes }) => (cpuUs * largeMB * 1_000) / bytes,
        budget: { rival: 'haproxy', here: 0.5, across: 1.5 },
      },
      { what: 'large answers', unit: 'Gbit/s', of: ({ bytes }) => (8 * bytes) / 1e9 },
    ],
  },
  udp: {
    run: askDatagrams,
    rivals: ['nginx', 'dockerProxy', 'direct'],
    hasFloor: true,
    rows: [
      { what: 'CPU of a datagram answered', ...cpuOfOne, budget: goal },
      { what: 'datagrams answered', ...rate },
    ],
  },
}

function wrk(path: string, ...words: readonly string[]): Load['run'] {
  return async ({ host, chroot }, proxy) => {
    const url = `http://${proxy.host}:${proxy.port}${path}`
    const command = [...chroot, 'wrk', '-t1', '-d1s', '--latency', ...words, url]
    const { code, stdout } = await host.run(command, 60_000)
    if (code !== 0 || /Non-2xx/.test(stdout)) throw new Error(`${proxy.name}: ${stdout}`)
    const [, count, amount, unit = ''] =
      /(\d+) requests in [^,]+, ([\d.]+)([KMG]?)B read/.exec(stdout) ?? []
    const bytes = Number(amount) * 1024 ** ['', 'K', 'M', 'G'].indexOf(unit)
    // Of a large answer a part counts as well.
    if (!(bytes > 0)) throw new Error(`${proxy.name} answered nothing: ${stdout}`)
    const [p50Us, p99Us] = [percentileUs(stdout, 50), percentileUs(stdout, 99)]
    return { count: Number(count), bytes, p50Us, p99Us }
  }
}

function percentileUs(text: string, share: number): number {
  const [, value, unit] = new RegExp(`${share}%\\s+([\\d.]+)(us|ms|s)`).exec(text) ?? []
  return Number(value) * (unit === 'us' ? 1 : unit === 'ms' ? 1e3 : 1e6)
}

/** Clients that leave time between their requests: to them a pause of the poller is a delay, and no gain. */
async function askAtPace({ host, chroot }: Clients, proxy: Relay): Promise<Outcome> {
  const count = 7_500
  const pace = ['-c50', '-r1', '--rate-period=3ms', '--rps=150', `-n${count}`]
  const url = `http://${proxy.host}:${proxy.port}/small`
  const { stdout } = await host.run([...chroot, 'h2load', '--h1', ...pace, url], 60_000)
  // Behind the least and the most.
  const [, p50, unit] = /^request +: +\S+ +\S+ +([\d.]+)(us|ms)/m.exec(stdout) ?? []
  if (p50 === undefined || !stdout.includes(`${count} 2xx`)) {
    throw new Error(`${proxy.name}: ${stdout}`)
  }
  const p50Us = Number(p50) * (unit === 'us' ? 1 : 1e3)
  return { count, bytes: Number.NaN, p50Us, p99Us: Number.NaN }
}

async function askDatagrams({ host }: Clients, proxy: Relay): Promise<Outcome> {
  const words = ['udp', proxy.host, proxy.udpPort, 1_000, udpClients].map(String)
  const { stdout } = await host.run([...loadProgram, ...words], 60_000)
  const { answers } = JSON.parse(stdout) as { readonly answers: number }
  return { count: answers, bytes: Number.NaN, p50Us: Number.NaN, p99Us: Number.NaN }
}

/** Ours first, each with its floor. */
const ways = [
  { ours: 'here', floor: 'bareHere', title: 'a task on this node' },
  { ours: 'across', floor: 'bareAcross', title: 'a task on another node, CPU of both agents' },
] as const

/** The proxies in turn, round after round; before that one in which those that are compiled as they run warm up. */
async function measure(
  { clients, proxies }: IngressLab,
  load: Load,
): Promise<ReadonlyMap<RelayName, readonly Sample[]>> {
  const own = ways.flatMap(({ ours, floor }) => (load.hasFloor ? [ours, floor] : [ours]))
  for (const name of own) await load.run(clients, proxies[name])
  const samples = new Map<RelayName, Sample[]>([...own, ...load.rivals].map((name) => [name, []]))
  for (let round = 0; round < rounds; round++) {
    for (const [name, list] of samples) {
      let outcome: Outcome | undefined
      const usedMs = await cpuMsDuring(proxies[name].pids, async () => {
        outcome = await load.run(clients, proxies[name])
      })
      if (outcome !== undefined) list.push({ ...outcome, cpuUs: 1_000 * usedMs })
    }
  }
  return samples
}

async function compare(lab: IngressLab, load: Load): Promise<void> {
  const samples = await measure(lab, load)
  for (const { ours, floor, title } of ways) {
    const others = load.rivals.toSpliced(1, 0, ...(load.hasFloor ? [floor] : []))
    const measurements = load.rows.flatMap(({ what, unit, of, budget }) => {
      const measurementOf = (name: RelayName): number => median((samples.get(name) ?? []).map(of))
      return others.map((other) => ({
        what,
        unit,
        value: measurementOf(ours),
        beside: { name: lab.proxies[other].name, value: measurementOf(other) },
        ...(budget?.rival === other ? { budget: { of: 'ratio', max: budget[ours] } as const } : {}),
      }))
    })
    // The task itself has no proxy that could use CPU.
    const comparable = measurements.filter(({ beside }) => beside.value > 0)
    printMeasurements(`ingress to ${title}`, comparable)
  }
}

/** Memory that the proxy's processes take for each connection on which nothing happens. */
async function idleMeasurement({ host }: Clients, proxy: Relay): Promise<Measurement> {
  const memory = (): number =>
    proxy.pids.reduce((sum, pid) => sum + memoryOf(pid).anonymousBytes, 0)
  const before = memory()
  const words = ['idle', proxy.host, proxy.port, idleCount].map(String)
  // A name of its own for each: the log is looked at.
  const crowd = host.start(`idle-${proxy.host}-${proxy.port}`, [...loadProgram, ...words])
  await waitFor({ what: 'idle connections', timeoutMs: 60_000, describe: () => crowd.log() }, () =>
    crowd.log().includes('open'),
  )
  const used = memory() - before
  await crowd.stop()
  return { what: `idle connection, ${proxy.name}`, value: used / idleCount / 1024, unit: 'kB' }
}

async function compareIdle({ clients, proxies }: IngressLab): Promise<void> {
  const measurements: Measurement[] = []
  for (const name of ['here', 'across', ...relays] as const) {
    measurements.push(await idleMeasurement(clients, proxies[name]))
  }
  printMeasurements(`memory of each of ${idleCount} idle connections`, measurements)
}

const parts = [...Object.keys(loads), 'idle']
const asked = process.argv.length > 2 ? process.argv.slice(2) : parts
if (!asked.every((part) => parts.includes(part))) throw new Error(`parts are ${parts.join(', ')}`)
const hosts = await openLab({ hosts: 2 })
try {
  const lab = await startIngressLab(hosts)
  console.log(lab.versions)
  for (const part of asked) {
    const load = loads[part]
    await (load === undefined ? compareIdle(lab) : compare(lab, load))
  }
} finally {
  hosts.close()
}
