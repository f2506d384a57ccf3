// Measures the objects created per second on three managers, with 32 clients and with one client.
// Each client creates 100-byte configs through the leader's API socket and waits for each response.
// The baseline is three etcd members on the same hosts and disk, with gRPC puts of the same size.
// Rounds alternate, and their results are combined. Managers postpone snapshots while a large store
// only grows (core/machine/snapshots.ts), so few rounds include a snapshot. A final round measures
// a bare loop of the same system calls (writes-floor.program.ts) as the lower bound.
//
//   writes.bench.ts [ROUNDS [EXECUTABLE]]     with an executable, three instances of that agent replace etcd
//
// The servers share this machine's cores with the clients, so the CPU time per write is reported
// for each separately. The work differs: Skep validates each write and encrypts it on disk and on
// the network, while etcd does not encrypt and has a more expensive client.

import { join, resolve } from 'node:path'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent } from '../support/contenders.ts'
import { etcdRoot, startEtcd } from '../support/etcd.ts'
import { LeanClient } from '../support/lean-client.ts'
import { type Budget, type Measurement, printMeasurements } from '../support/measurements.ts'
import { cpuMs } from '../support/process-usage.ts'
import { versionsOf } from '../support/rivals.ts'

interface Contender {
  readonly name: string
  /** Called before each round, because a busy machine can cause a leader change. */
  readonly findLeader: () => Promise<Leader>
}

interface Leader {
  readonly pid: number
  readonly followerPids: readonly number[]
  readonly connect: () => { readonly write: () => Promise<void>; readonly close: () => void }
}

interface Round {
  readonly tookMs: number
  /** The duration of each write. */
  readonly timesMs: readonly number[]
  readonly cpuMs: Readonly<Record<'leader' | 'followers' | 'clients', number>>
}

const [rounds = '5', otherAgent] = process.argv.slice(2)
const roundMs = { many: 2_000, one: 1_000 }
/** The warm-up time in which newly started managers compile their hot code. */
const warmMs = 3_000
const clientsMany = 32
const value = Buffer.alloc(100)
let written = 0

async function startManagers(
  hosts: readonly Host[],
  { name, executable }: { readonly name: string; readonly executable: string },
): Promise<Contender> {
  const options = { command: [executable], env: daemonEnvironment }
  const [first, ...others] = await Promise.all(hosts.map((host) => startAgent(host, options)))
  if (first === undefined) throw new Error('a cluster needs a host')
  await first.mustCli('swarm', 'init')
  const token = await first.mustCli('swarm', 'join-token', '--quiet', 'manager')
  for (const agent of others) {
    await agent.mustCli('swarm', 'join', '--token', token, `${first.host.address}:2377`)
  }
  const agents = [first, ...others]
  return {
    name,
    findLeader: async () => {
      const leader = await waitFor({ what: `leader of ${name}`, timeoutMs: 20_000 }, () =>
        leaderOf(first, agents),
      )
      return {
        pid: leader.pid ?? 0,
        followerPids: agents.filter((agent) => agent !== leader).map(({ pid }) => pid ?? 0),
        connect: () => connectTo(leader.socket),
      }
    },
  }
}

function connectTo(socket: string): ReturnType<Leader['connect']> {
  const client = new LeanClient(socket)
  const Data = value.toString('base64')
  return {
    write: () => client.post('/configs/create', JSON.stringify({ Name: nextName(), Data })),
    close: () => client.close(),
  }
}

/** Returns the leader, or undefined until all agents are reachable managers. */
async function leaderOf(asked: Agent, agents: readonly Agent[]): Promise<Agent | undefined> {
  const nodes = (await asked.json({ path: '/nodes' })) as readonly {
    readonly Description: { readonly Hostname: string }
    readonly ManagerStatus?: { readonly Leader?: boolean; readonly Reachability: string }
  }[]
  const managers = nodes.filter((node) => node.ManagerStatus?.Reachability === 'reachable')
  if (managers.length < agents.length) return undefined
  const leader = managers.find((node) => node.ManagerStatus?.Leader)
  return agents.find(({ host }) => host.name === leader?.Description.Hostname)
}

async function startEtcds(hosts: readonly Host[]): Promise<Contender> {
  const cluster = await startEtcd(hosts, { heartbeatMs: 100, electionMs: 1_000 })
  return {
    name: 'etcd',
    findLeader: async () => {
      const leader = await cluster.leader()
      return {
        pid: leader.pid,
        followerPids: cluster.nodes().flatMap((node) => (node === leader ? [] : node.pid)),
        // All etcd clients share one connection, as is usual with gRPC.
        connect: () => ({ write: () => leader.put(nextName(), value), close: () => undefined }),
      }
    },
  }
}

async function startFloor([first, ...others]: readonly Host[]): Promise<Contender> {
  if (first === undefined) throw new Error('a cluster needs a host')
  const start = async (host: Host, followers: readonly string[]): Promise<number> => {
    const program = join(import.meta.dirname, '../support/writes-floor.program.ts')
    const daemon = host.start('floor', [process.execPath, program, host.directory, ...followers])
    const wanted = { what: 'the bare loop', timeoutMs: 20_000, describe: () => daemon.log() }
    await waitFor(wanted, () => daemon.log().includes('ready'))
    return daemon.pid ?? 0
  }
  const followerPids = await Promise.all(others.map((host) => start(host, [])))
  const addresses = others.map(({ address }) => address)
  const pid = await start(first, addresses)
  const connect = (): ReturnType<Leader['connect']> =>
    connectTo(join(first.directory, 'floor.sock'))
  return { name: 'bare loop', findLeader: async () => ({ pid, followerPids, connect }) }
}

function nextName(): string {
  return `c-${(written++).toString(36).padStart(10, '0')}`
}

async function load(
  contender: Contender,
  { clients, ms }: { readonly clients: number; readonly ms: number },
): Promise<Round> {
  const { pid, followerPids, connect } = await contender.findLeader()
  const connections = Array.from({ length: clients }, connect)
  const timesMs: number[] = []
  const watch = (pids: readonly number[]): (() => number) => {
    const usedMs = (): number => pids.reduce((sum, each) => sum + cpuMs(each), 0)
    const beforeMs = usedMs()
    return () => usedMs() - beforeMs
  }
  const [leader, followers, own] = [watch([pid]), watch(followerPids), watch([process.pid])]
  const startedAtMs = performance.now()
  await Promise.all(
    connections.map(async ({ write }) => {
      for (let atMs = startedAtMs; atMs - startedAtMs < ms; atMs = performance.now()) {
        await write()
        timesMs.push(performance.now() - atMs)
      }
    }),
  )
  const tookMs = performance.now() - startedAtMs
  const used = { leader: leader(), followers: followers(), clients: own() }
  for (const { close } of connections) close()
  return { tookMs, timesMs, cpuMs: used }
}

function perSecond(all: readonly Round[]): number {
  return 1_000 / msPerWrite(all, ({ tookMs }) => tookMs)
}

function msPerWrite(all: readonly Round[], pick: (round: Round) => number): number {
  const writes = all.reduce((sum, { timesMs }) => sum + timesMs.length, 0)
  return all.reduce((sum, round) => sum + pick(round), 0) / writes
}

function percentileUs(all: readonly Round[], part: number): number {
  const sorted = all.flatMap(({ timesMs }) => timesMs).sort((a, b) => a - b)
  return 1_000 * (sorted[Math.floor(sorted.length * part)] ?? Number.NaN)
}

async function compare(
  { ours, rival, floor }: Readonly<Record<'ours' | 'rival' | 'floor', Contender>>,
  plan: { readonly clients: number; readonly ms: number; readonly budget: Budget },
): Promise<readonly Measurement[]> {
  const [mine, theirs]: [Round[], Round[]] = [[], []]
  for (let round = 0; round < Number(rounds); round++) {
    mine.push(await load(ours, plan))
    theirs.push(await load(rival, plan))
  }
  const bare = [await load(floor, plan)]
  const who = plan.clients === 1 ? '1 client' : `${plan.clients} clients`
  const rates = (all: readonly Round[]): string =>
    all.map((one) => perSecond([one]).toFixed()).join(' ')
  console.log(`  ${who}, a second: ours ${rates(mine)}; ${rival.name} ${rates(theirs)}`)
  const measurement = (
    what: string,
    unit: Measurement['unit'],
    of: (all: readonly Round[]) => number,
    other = { name: rival.name, rounds: theirs },
  ): Measurement => ({
    what: `${who}: ${what}`,
    unit,
    value: of(mine),
    beside: { name: other.name, value: of(other.rounds) },
  })
  const besideFloor = { name: floor.name, rounds: bare }
  const cpuOfAll = ({ cpuMs }: Round): number => 1_000 * (cpuMs.leader + cpuMs.followers)
  return [
    { ...measurement('objects created', '/s', perSecond), budget: plan.budget },
    measurement('a write, median', 'us', (all) => percentileUs(all, 0.5)),
    measurement('a write, p99', 'us', (all) => percentileUs(all, 0.99)),
    ...(['leader', 'followers', 'clients'] as const).map((of) =>
      measurement(
        `CPU of a write, ${of}`,
        'us',
        (all) => 1_000 * msPerWrite(all, (one) => one.cpuMs[of]),
      ),
    ),
    measurement('objects created', '/s', perSecond, besideFloor),
    measurement('CPU of a write, all three', 'us', (all) => msPerWrite(all, cpuOfAll), besideFloor),
  ]
}

const lab = await openLab({ hosts: otherAgent === undefined ? 3 : 6, root: await etcdRoot() })
try {
  const hosts = lab.hosts.slice(0, 3)
  if (otherAgent === undefined) console.log(await versionsOf(lab.host(0), ['etcd-server']))
  const [ours, rival, floor] = await Promise.all([
    startManagers(hosts, { name: 'ours', executable: builtAgent() }),
    otherAgent === undefined
      ? startEtcds(hosts)
      : startManagers(lab.hosts.slice(3), { name: 'other', executable: resolve(otherAgent) }),
    startFloor(hosts),
  ])
  const all = { ours, rival, floor }
  for (const contender of [floor, ours, rival]) {
    await load(contender, { clients: clientsMany, ms: warmMs })
  }
  const atLeast = (min: number): Budget => ({ of: 'value', min })
  printMeasurements(`Three managers, ${rounds} rounds`, [
    ...(await compare(all, { clients: clientsMany, ms: roundMs.many, budget: atLeast(5_000) })),
    ...(await compare(all, { clients: 1, ms: roundMs.one, budget: atLeast(600) })),
  ])
} finally {
  lab.close()
}
