// Measures the cost of a published port for requests on keep-alive and new connections, large
// responses, datagrams and idle connections. The task runs either on the node that receives the
// request or on another node. The baselines are nginx and haproxy as relays, docker-proxy, a direct
// connection to the task, and a bare loop of the system calls that any relay needs. The server and
// clients share the machine (ingress-lab.ts), so the proxy's CPU time is more meaningful than the
// request rate.
//
//   node test/bench/ingress.bench.ts [kept] [one] [paced] [new] [large] [udp] [idle]      default: all; ROUNDS=3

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

/** The result of running a load for one second. */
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
  /**
   * The budget as a multiple of the rival's result, for a local task and for a remote task (both
   * agents together).
   */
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
      { what: 'CPU of a request, keep-alive', ...cpuOfOne, budget: goal },
      { what: 'requests, keep-alive connections', ...rate },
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
      { what: 'large responses', unit: 'Gbit/s', of: ({ bytes }) => (8 * bytes) / 1e9 },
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
    // A partial response counts too, because a large response may not finish in time.
    if (!(bytes > 0)) throw new Error(`${proxy.name} answered nothing: ${stdout}`)
    const [p50Us, p99Us] = [percentileUs(stdout, 50), percentileUs(stdout, 99)]
    return { count: Number(count), bytes, p50Us, p99Us }
  }
}

function percentileUs(text: string, share: number): number {
  const [, value, unit] = new RegExp(`${share}%\\s+([\\d.]+)(us|ms|s)`).exec(text) ?? []
  return Number(value) * (unit === 'us' ? 1 : unit === 'ms' ? 1e3 : 1e6)
}

/**
 * Runs clients that pause between requests. For such clients, a pause of the poller only adds
 * latency.
 */
async function askAtPace({ host, chroot }: Clients, proxy: Relay): Promise<Outcome> {
  const count = 7_500
  const pace = ['-c50', '-r1', '--rate-period=3ms', '--rps=150', `-n${count}`]
  const url = `http://${proxy.host}:${proxy.port}/small`
  const { stdout } = await host.run([...chroot, 'h2load', '--h1', ...pace, url], 60_000)
  // The median follows the minimum and the maximum in the output of h2load.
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

/** Skep's two paths, each with its bare loop as the lower bound. */
const ways = [
  { ours: 'here', floor: 'bareHere', title: 'a task on this node' },
  { ours: 'across', floor: 'bareAcross', title: 'a task on another node, CPU of both agents' },
] as const

/**
 * Measures the proxies in turn for several rounds, after one warm-up round for the proxies that use
 * a JIT compiler.
 */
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
    // A direct connection has no proxy whose CPU time could be compared.
    const comparable = measurements.filter(({ beside }) => beside.value > 0)
    printMeasurements(`ingress to ${title}`, comparable)
  }
}

/** Measures the memory that the proxy's processes use for each idle connection. */
async function idleMeasurement({ host }: Clients, proxy: Relay): Promise<Measurement> {
  const memory = (): number => memoryOf(...proxy.pids).anonymousBytes
  const before = memory()
  const words = ['idle', proxy.host, proxy.port, idleCount].map(String)
  // Each run needs a unique name, because its log is searched below.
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
