// Measures three managers with a thousand workers: the time and CPU for all workers to join, the
// cost of one more join, the leader's idle cost, and the time to place five tasks on each worker.
// It also measures how soon all workers are Ready again after the leader is killed, during which
// none may be marked Down. The part "curve" repeats this with a tenth of the workers.
//
// The managers are the built agent on their own engines, and run no tasks. The workers run in two
// processes on the same cores, and are real except for their containers.
//
//   workers.bench.ts [PART...]    the parts are join (always run), rest, place, kill, floor and curve; default: all
//
// WORKERS sets the number of workers, ROUNDS (default 3) the number of leader kills, and REST
// (default 15) the seconds for which the idle leader is measured.

import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { formatJoinToken, joinPort, parseJoinToken } from '../../../net/secure/join-token.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { type Host, type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent } from '../support/contenders.ts'
import { Crowd, startProgram } from '../support/crowd.ts'
import type { FloorUsage } from '../support/join-floor.program.ts'
import { type Measurement, median, printMeasurements } from '../support/measurements.ts'
import { cpuMs, memoryOf, v8Threads } from '../support/process-usage.ts'
import { SwarmClient } from '../support/swarm-client.ts'
import type { CrowdState } from '../support/worker-crowd.program.ts'

const parts =
  process.argv.length > 2 ? process.argv.slice(2) : ['rest', 'place', 'kill', 'floor', 'curve']
const workersMost = Number(process.env['WORKERS'] || 1_000)
const rounds = Number(process.env['ROUNDS'] || 3)
const managers = 3
const crowds = 2
/** The number of services. Each service has one task for every worker. */
const services = 5
const restMs = Number(process.env['REST'] || 15) * 1_000
const sampleMs = 250
/**
 * The number of workers that join the full cluster, each after all nodes have learned of the
 * previous one.
 */
const lateJoins = 3
const lateJoinMs = 1_000
const joinBudgetS = 5

interface NodeJson {
  readonly ID: string
  readonly Description: { readonly Hostname: string }
  readonly Status: { readonly State: string }
  readonly ManagerStatus?: { readonly Leader?: boolean }
}
interface ServiceJson {
  readonly ServiceStatus: { readonly RunningTasks: number }
}

async function startManager(host: Host) {
  const engine = await startEngine(host)
  const agent = await startAgent(host, { engine, command: [builtAgent()] })
  return { host, agent, client: new SwarmClient({ socket: agent.socket }) }
}
type Manager = Awaited<ReturnType<typeof startManager>>

/** Returns the combined state of all crowds. */
async function stateOf(all: readonly Crowd[]): Promise<CrowdState> {
  const states = await Promise.all(all.map((crowd) => crowd.ask('count')))
  const sum = (of: (state: CrowdState) => number): number =>
    states.reduce((total, state) => total + of(state), 0)
  return {
    joined: sum(({ joined }) => joined),
    open: sum(({ open }) => open),
    tasks: sum((state) => state.tasks),
    messages: sum((state) => state.messages),
    cpuMs: sum((state) => state.cpuMs),
    v8Ms: sum((state) => state.v8Ms),
    welcomedAtMs: states.flatMap(({ welcomedAtMs }) => welcomedAtMs),
    lastError: states.map(({ lastError }) => lastError).join(' | '),
  }
}

async function nodesOf({ client }: Manager): Promise<readonly NodeJson[]> {
  return (await client.json('GET', '/nodes')) as NodeJson[]
}

async function leaderOf(all: readonly Manager[], without?: Manager): Promise<Manager> {
  const asked = all.find((manager) => manager !== without)
  if (asked === undefined) throw new Error('there is no manager to query')
  return waitFor({ what: 'a leader', timeoutMs: 60_000, everyMs: 20 }, async () => {
    const nodes = await nodesOf(asked).catch(() => [])
    const name = nodes.find((node) => node.ManagerStatus?.Leader)?.Description.Hostname
    return all.find(({ host }) => host.name === name && host.name !== without?.host.name)
  })
}

/** Records every worker that is not ready, until `stop` is called. */
function watchNodes(asked: Manager): { readonly stop: () => Promise<ReadonlySet<string>> } {
  const fallen = new Set<string>()
  const end = new AbortController()
  const watch = async (): Promise<void> => {
    while (!end.signal.aborted) {
      const nodes = await nodesOf(asked).catch(() => [])
      for (const { ID, Status, ManagerStatus } of nodes) {
        if (Status.State !== 'ready' && ManagerStatus === undefined) fallen.add(ID)
      }
      await sleep(sampleMs)
    }
  }
  const watching = watch()
  return {
    stop: async () => {
      end.abort()
      await watching
      return fallen
    },
  }
}

interface Cluster {
  readonly all: readonly Manager[]
  readonly crowd: readonly Crowd[]
  readonly workers: number
}

/**
 * Starts three drained managers, the first of which is the leader, and returns them with a worker
 * token.
 */
async function formCluster(lab: Lab): Promise<{ all: readonly Manager[]; token: string }> {
  const all = await Promise.all(lab.hosts.slice(0, managers).map(startManager))
  const [first] = all
  if (first === undefined) throw new Error('no manager')
  await first.client.init(first.host.address)
  const { JoinTokens } = (await first.client.json('GET', '/swarm')) as {
    JoinTokens: { Manager: string; Worker: string }
  }
  for (const { host, client } of all.slice(1)) {
    await client.json('POST', '/swarm/join', {
      ListenAddr: `${host.address}:2377`,
      AdvertiseAddr: host.address,
      RemoteAddrs: [`${first.host.address}:2377`],
      JoinToken: JoinTokens.Manager,
    })
  }
  for (const { ID } of await nodesOf(first))
    await first.agent.mustCli('node', 'update', '--availability', 'drain', ID)
  // Workers join at the token's first address, which is normally random. Here it is always a
  // follower.
  const token = parseJoinToken((await first.agent.mustCli('token', 'worker', '-q')).trim())
  const addresses = all.map(({ host }) => ({ host: host.address, port: joinPort })).toReversed()
  return { all, token: formatJoinToken({ ...token, addresses }) }
}

function pidOf({ agent, host }: Manager): number {
  if (agent.pid === undefined) throw new Error(`the manager on ${host.name} is gone`)
  return agent.pid
}

function sentBytes(manager: Manager): number {
  const counts = /eth0: *(.*)/.exec(readFileSync(`/proc/${pidOf(manager)}/net/dev`, 'utf8'))?.[1]
  return Number(counts?.split(/ +/)[8])
}

/** Returns a function that reports the resources that the managers have used since this call. */
function meter(all: readonly Manager[], leader: Manager) {
  const read = () => ({
    leaderMs: cpuMs(pidOf(leader)),
    othersMs: all.reduce((sum, each) => sum + (each === leader ? 0 : cpuMs(pidOf(each))), 0),
    v8Ms: all.reduce((sum, each) => sum + cpuMs(pidOf(each), v8Threads), 0),
    bytes: all.reduce((sum, each) => sum + sentBytes(each), 0),
    wallMs: performance.now(),
  })
  const before = read()
  return (): typeof before => {
    const now = read()
    return {
      leaderMs: now.leaderMs - before.leaderMs,
      othersMs: now.othersMs - before.othersMs,
      v8Ms: now.v8Ms - before.v8Ms,
      bytes: now.bytes - before.bytes,
      wallMs: now.wallMs - before.wallMs,
    }
  }
}

/** Waits until `count` workers have a session that was opened after `sinceMs`. */
async function awaitSessions(
  crowd: readonly Crowd[],
  { count, sinceMs = 0 }: { readonly count: number; readonly sinceMs?: number },
): Promise<CrowdState> {
  let state: CrowdState | undefined
  const describe = (): string => JSON.stringify({ ...state, welcomedAtMs: undefined })
  return waitFor({ what: 'the crowd', timeoutMs: 120_000, everyMs: 100, describe }, async () => {
    state = await stateOf(crowd)
    const isThere = state.open === count && state.welcomedAtMs.every((at) => at > sinceMs)
    return isThere ? state : undefined
  })
}

/**
 * Measures from the first join until the last worker has a session. The crowd's processes are
 * already running, as real agents would be.
 */
async function measureJoins(cluster: Cluster): Promise<Measurement[]> {
  const { all, crowd, workers } = cluster
  const before = await stateOf(crowd)
  const used = meter(all, await leaderOf(all))
  const startedAtMs = Date.now()
  await Promise.all(crowd.map((each) => each.ask('begin')))
  const state = await awaitSessions(crowd, { count: workers })
  const { leaderMs, othersMs, v8Ms, bytes } = used()
  const allV8Ms = v8Ms + state.v8Ms - before.v8Ms
  const value = (Math.max(...state.welcomedAtMs) - startedAtMs) / 1000
  return [
    { what: 'all join', value, unit: 's', budget: { of: 'value', max: joinBudgetS } },
    { what: 'all join: CPU of the leader', value: leaderMs / 1000, unit: 's' },
    { what: 'all join: CPU of the two other managers', value: othersMs / 1000, unit: 's' },
    { what: 'all join: CPU of the crowd', value: (state.cpuMs - before.cpuMs) / 1000, unit: 's' },
    { what: "all join: CPU in V8's threads", value: allV8Ms / 1000, unit: 's' },
    { what: 'all join: sent by the managers', value: bytes / 1e6, unit: 'MB' },
  ]
}

/**
 * Measures single joins, including one second of heartbeats and the notification of all other
 * nodes.
 */
async function measureLateJoins({ all, crowd, workers }: Cluster): Promise<Measurement[]> {
  const leader = await leaderOf(all)
  const [timesMs, cpusMs, sizes]: [number[], number[], number[]] = [[], [], []]
  await sleep(lateJoinMs)
  for (let late = 1; late <= lateJoins; late++) {
    const [used, askedAtMs] = [meter(all, leader), Date.now()]
    await Promise.all([crowd[0]?.ask('join'), sleep(lateJoinMs)])
    const { leaderMs, bytes } = used()
    const { welcomedAtMs } = await awaitSessions(crowd, { count: workers + late })
    timesMs.push(Math.max(...welcomedAtMs) - askedAtMs)
    cpusMs.push(leaderMs)
    sizes.push(bytes / 1e3)
  }
  return [
    { what: 'one more joins', value: median(timesMs), unit: 'ms' },
    { what: 'one more joins: CPU of the leader in that second', value: median(cpusMs), unit: 'ms' },
    { what: 'one more joins: sent in that second', value: median(sizes), unit: 'kB' },
  ]
}

async function measureRest({ all }: Cluster, what: string): Promise<Measurement[]> {
  const leader = await leaderOf(all)
  await sleep(5_000)
  const used = meter(all, leader)
  await sleep(restMs)
  const { leaderMs, wallMs } = used()
  const memory = memoryOf(pidOf(leader)).anonymousBytes / 1e6
  return [
    { what: `leader at rest, ${what}: CPU`, value: (100 * leaderMs) / wallMs, unit: '%' },
    { what: `leader at rest, ${what}: memory`, value: memory, unit: 'MB' },
  ]
}

async function measurePlacing({ all, workers }: Cluster): Promise<Measurement[]> {
  const leader = await leaderOf(all)
  const used = meter(all, leader)
  for (let index = 0; index < services; index++) {
    const name = `crowd-${index}`
    await leader.client.createService({ name, image: 'none:1.0', replicas: workers })
  }
  let last = ''
  await waitFor(
    { what: 'tasks running', timeoutMs: 120_000, everyMs: 200, describe: () => last },
    async () => {
      const list = (await leader.client.json('GET', '/services?status=true')) as ServiceJson[]
      const running = list.reduce((sum, { ServiceStatus }) => sum + ServiceStatus.RunningTasks, 0)
      last = String(running)
      return running === workers * services
    },
  )
  const { wallMs, leaderMs } = used()
  const what = `${services} tasks a node created -> all running`
  return [
    { what, value: wallMs / 1000, unit: 's' },
    { what: `${what}: CPU of the leader`, value: leaderMs / 1000, unit: 's' },
  ]
}

async function measureKills(
  { all, crowd, workers }: Cluster,
  kills: number,
): Promise<Measurement[]> {
  const back: number[] = []
  let down = 0
  for (let round = 1; round <= kills; round++) {
    const leader = await leaderOf(all)
    const watch = watchNodes(all.find((manager) => manager !== leader) ?? leader)
    await sleep(1_000)
    const sinceMs = Date.now()
    await leader.agent.kill()
    const { welcomedAtMs } = await awaitSessions(crowd, { count: workers + lateJoins, sinceMs })
    back.push(Math.max(...welcomedAtMs) - sinceMs)
    // A worker would be marked Down three seconds later.
    await sleep(5_000)
    down += (await watch.stop()).size
    if (round === kills) break
    await leader.agent.start()
    await leaderOf(all)
    await sleep(3_000)
  }
  const budget = { of: 'value', max: 0 } as const
  return [
    { what: 'leader kill -9 -> all Ready again', value: median(back) / 1000, unit: 's' },
    { what: 'workers marked Down meanwhile', value: down, unit: '', budget },
  ]
}

async function measure(workers: number, kills: number): Promise<readonly Measurement[]> {
  const lab = await openLab({ hosts: managers + crowds })
  const crowd: Crowd[] = []
  try {
    const { all, token } = await formCluster(lab)
    const cluster = { all, crowd, workers }
    const each = Math.ceil(workers / crowds)
    for (let index = 0; index < crowds; index++) {
      const count = Math.min(each, workers - index * each)
      crowd.push(new Crowd(lab.host(managers + index), { count, first: index * each, token }))
    }
    const measurements = await measureJoins(cluster)
    measurements.push(...(await measureLateJoins(cluster)))
    if (parts.includes('rest')) measurements.push(...(await measureRest(cluster, 'no tasks')))
    if (parts.includes('place')) {
      measurements.push(...(await measurePlacing(cluster)))
      if (parts.includes('rest')) measurements.push(...(await measureRest(cluster, 'with tasks')))
    }
    if (parts.includes('kill')) measurements.push(...(await measureKills(cluster, kills)))
    for (const { client } of all) client.close()
    return measurements
  } finally {
    for (const each of crowd) each.close()
    lab.close()
  }
}

/**
 * Runs the joins in a bare loop with the same processes and hosts, and returns values that match
 * the first rows of `measureJoins`.
 */
async function measureFloor(work: string): Promise<readonly number[]> {
  const lab = await openLab({ hosts: managers + crowds })
  const all: ChildProcess[] = []
  const ready: FloorUsage[] = []
  const usageOf = async (child: ChildProcess): Promise<FloorUsage> =>
    (await once(child, 'message', { signal: AbortSignal.timeout(60_000) }))[0]
  try {
    const addresses = lab.hosts.slice(0, managers).map(({ address }) => address)
    for (const [at, host] of lab.hosts.entries()) {
      const args =
        at < managers
          ? ['manager', host.directory, ...addresses.slice(0, Math.min(at, 1))]
          : ['crowd', String(Math.ceil(workersMost / crowds)), ...addresses.toReversed()]
      const child = startProgram(host, 'join-floor', [work, ...args])
      all.push(child)
      ready.push(await usageOf(child))
    }
    const ask = (children: readonly ChildProcess[]): Promise<FloorUsage[]> => {
      for (const child of children) child.send('begin')
      return Promise.all(children.map(usageOf))
    }
    const startedAtMs = performance.now()
    const ofCrowd = await ask(all.slice(managers))
    const wallMs = performance.now() - startedAtMs
    const now = [...(await ask(all.slice(0, managers))), ...ofCrowd]
    const used = (key: keyof FloorUsage, from = 0, to?: number): number => {
      const sum = (list: readonly FloorUsage[]): number =>
        list.slice(from, to).reduce((total, each) => total + each[key], 0)
      return sum(now) - sum(ready)
    }
    const cpusMs = [used('cpuMs', 0, 1), used('cpuMs', 1, managers), used('cpuMs', managers)]
    return [wallMs, ...cpusMs, used('v8Ms')].map((ms) => ms / 1000)
  } finally {
    for (const child of all) if (child.connected) child.disconnect()
    lab.close()
  }
}

const many = await measure(workersMost, rounds)
printMeasurements(`${workersMost} workers, three managers`, many)
for (const work of parts.includes('floor') ? ['bare', 'encoded'] : []) {
  const floors = (await measureFloor(work)).map((floor, at): Measurement => {
    const { what = '', value = Number.NaN } = many[at] ?? {}
    return { what, value, unit: 's', beside: { name: `${work} loop`, value: floor } }
  })
  printMeasurements(`${workersMost} joins beside the ${work} loop`, floors)
}
if (parts.includes('curve')) {
  const workersFew = Math.ceil(workersMost / 10)
  const few = await measure(workersFew, 1)
  const curve = many.flatMap(({ what, value, unit }, at): Measurement[] => {
    const beside = { name: String(workersFew), value: few[at]?.value ?? Number.NaN }
    return unit === '' ? [] : [{ what, value, unit, beside }]
  })
  printMeasurements(`Scaling with nodes: ${workersMost} workers compared with ${workersFew}`, curve)
}
