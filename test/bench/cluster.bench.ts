// Measures join times and the recovery time after each kind of failure, in a cluster of five nodes
// with three managers. Skep and a real Swarm run alternately, on the same number of engines in the
// same lab. ROUNDS (default 7) sets the number of repetitions, and medians are printed. Exercises
// that take Swarm half a minute run only once on Swarm.

import { setTimeout as sleep } from 'node:timers/promises'
import { type Agent, startAgent } from '../support/agent.ts'
import { type Engine, startEngine } from '../support/engine.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent, pageImage } from './support/contenders.ts'
import { LeanClient } from './support/lean-client.ts'
import { type Budget, type Measurement, median, printMeasurements } from './support/measurements.ts'
import { fsyncsDuring, memoryOf } from './support/process-usage.ts'
import { SwarmClient } from './support/swarm-client.ts'

const rounds = Number(process.env['ROUNDS'] || 7)
const slowRounds = Math.max(1, Math.floor(rounds / 3))
const managers = 3
const nodes = 5
const name = 'web-fe'
const idleMs = 15_000
/**
 * An agent releases memory once, in the first ten idle seconds after work (agent/base/memory.ts).
 */
const settleMs = 25_000
const createMs = 2_000
/**
 * The warm-up time in which managers that an exercise has just restarted compile their hot code.
 * The first two seconds are reported separately.
 */
const createWarmMs = 3_000
const fsyncIdleMs = 10_000
const traffic = 'idle leader: traffic'

interface Tokens {
  readonly JoinTokens: { readonly Manager: string; readonly Worker: string }
}
interface NodeJson {
  readonly ID: string
  readonly Description: { readonly Hostname: string }
  readonly Status: { readonly State: string }
  readonly ManagerStatus?: { readonly Leader?: boolean; readonly Reachability: string }
}

/** One node of a contender: its host, its engine, and the daemon that serves its API. */
interface Member {
  readonly host: Host
  readonly engine: Engine
  readonly client: SwarmClient
  readonly socket: string
  readonly agent: Agent | undefined
}

/** Returns the daemon that runs the cluster: Skep's agent, or the engine itself for Swarm. */
function daemonOf(member: Member): Agent | Engine {
  return member.agent ?? member.engine
}

async function startMember(host: Host, isOurs: boolean): Promise<Member> {
  const engine = await startEngine(host)
  await importImage(engine, webImage('1.0'))
  const agent = isOurs ? await startAgent(host, { engine, command: [builtAgent()] }) : undefined
  const socket = agent?.socket ?? engine.socket
  return { host, engine, agent, socket, client: new SwarmClient({ socket }) }
}

class Contender {
  readonly name: string
  readonly members: readonly Member[]
  readonly times = new Map<string, number[]>()

  constructor(name: string, members: readonly Member[]) {
    this.name = name
    this.members = members
  }

  member(index: number): Member {
    const member = this.members[index]
    if (member === undefined) throw new Error(`${this.name} has no member ${index}`)
    return member
  }

  async timed(what: string, run: () => Promise<unknown>): Promise<void> {
    const started = performance.now()
    await run()
    this.note(what, performance.now() - started)
  }

  note(what: string, value: number): void {
    this.times.set(what, [...(this.times.get(what) ?? []), value])
  }

  async join(index: number): Promise<void> {
    const { JoinTokens } = (await this.member(0).client.json('GET', '/swarm')) as Tokens
    const { address } = this.member(index).host
    await this.member(index).client.json('POST', '/swarm/join', {
      ListenAddr: `${address}:2377`,
      AdvertiseAddr: address,
      RemoteAddrs: [`${this.member(0).host.address}:2377`],
      JoinToken: index < managers ? JoinTokens.Manager : JoinTokens.Worker,
      Availability: 'active',
    })
  }

  /** Returns the nodes as this member lists them. */
  async nodes(asked: Member): Promise<readonly NodeJson[]> {
    return (await asked.client.json('GET', '/nodes')) as NodeJson[]
  }

  /** Polls until the condition is true. */
  until(what: string, isSo: () => Promise<boolean>, timeoutMs = 120_000): Promise<true> {
    const where = `${this.name}: ${what}`
    return waitFor({ what: where, timeoutMs, everyMs: 20 }, async () => {
      try {
        return (await isSo()) || undefined
      } catch {
        return undefined
      }
    })
  }

  untilWhole(asked = this.member(0)): Promise<true> {
    return this.until('all nodes ready', async () => {
      const all = await this.nodes(asked)
      const isFine = (node: NodeJson): boolean =>
        node.Status.State === 'ready' &&
        (node.ManagerStatus?.Reachability ?? 'reachable') === 'reachable'
      return all.length === nodes && all.every(isFine)
    })
  }

  async leader(): Promise<number> {
    let found = -1
    await this.until('leader', async () => {
      const leader = (await this.nodes(this.member(0))).find((node) => node.ManagerStatus?.Leader)
      found = this.members.findIndex(({ host }) => host.name === leader?.Description.Hostname)
      return found >= 0
    })
    return found
  }

  /** Waits until a manager other than `without` accepts a write. */
  async nextWrite(without: number): Promise<void> {
    const index = [0, 1, 2].find((each) => each !== without) ?? 0
    const client = new SwarmClient({ socket: this.member(index).socket })
    await this.until('write', async () => {
      const Name = `c-${Math.random().toString(36).slice(2)}`
      const Data = Buffer.alloc(100).toString('base64')
      await Promise.race([
        client.json('POST', '/configs/create', { Name, Data }),
        sleep(3_000).then(() => Promise.reject(new Error('late'))),
      ])
      return true
    })
    client.close()
  }
}

async function build(contender: Contender): Promise<void> {
  const { address } = contender.member(0).host
  await contender.timed('init', () => contender.member(0).client.init(address))
  for (let index = 1; index < nodes; index++) {
    const what = index < managers ? 'join as manager' : 'join as worker'
    await contender.timed(what, () => contender.join(index))
  }
  await contender.untilWhole()
}

async function lose(contender: Contender, how: 'kill' | 'stop'): Promise<void> {
  const leader = await contender.leader()
  const daemon = daemonOf(contender.member(leader))
  const what = how === 'kill' ? 'leader kill -9 -> write' : 'leader stopped -> write'
  await contender.timed(what, async () => {
    const gone = how === 'kill' ? daemon.kill() : daemon.stop()
    await contender.nextWrite(leader)
    await gone
  })
  await daemon.start()
  await contender.untilWhole(contender.member(leader === 0 ? 1 : 0))
}

async function loseWorker(contender: Contender): Promise<void> {
  const asked = contender.member(0)
  const plan = { name, image: pageImage, replicas: 1, constraints: ['node.role==worker'] }
  await asked.client.createService(plan)
  await asked.client.untilRunning(plan)
  const [{ NodeID }] = (await asked.client.json('GET', '/tasks')) as [{ NodeID: string }]
  const { Description } = (await asked.client.json('GET', `/nodes/${NodeID}`)) as NodeJson
  const victim = contender.member(
    contender.members.findIndex(({ host }) => host.name === Description.Hostname),
  )
  const started = performance.now()
  const isDown = contender.until('worker down', async () => {
    const lost = (await contender.nodes(asked)).find(
      (node) => node.Description.Hostname === victim.host.name,
    )
    return lost?.Status.State === 'down'
  })
  await victim.host.powerOff()
  await isDown
  contender.note('worker lost -> Down', performance.now() - started)
  await contender.until('replacement', async () => {
    const all = await contender.nodes(asked)
    const lost = all.find((node) => node.Description.Hostname === victim.host.name)?.ID
    const tasks = (await asked.client.json('GET', '/tasks')) as {
      NodeID: string
      DesiredState: string
      Status: { State: string }
    }[]
    const running = tasks.filter(
      (task) =>
        task.NodeID !== lost && task.DesiredState === 'running' && task.Status.State === 'running',
    )
    return running.length === 1
  })
  contender.note('worker lost -> only replica replaced', performance.now() - started)
  await victim.host.powerOn()
  await victim.engine.start()
  await victim.agent?.start()
  await contender.untilWhole()
  await clear(contender)
}

/** Measures the time from killing a container until its replacement is running. */
async function replace(contender: Contender): Promise<void> {
  const { client } = contender.member(0)
  const plan = { name, image: pageImage, replicas: 5 }
  await client.createService(plan)
  const before = await client.untilRunning(plan)
  const victim = before[0]
  if (victim === undefined) throw new Error('no task to kill')
  await contender.timed('container killed -> replaced', async () => {
    for (const { engine } of contender.members) {
      // Only one of the engines has the container.
      const path = `/containers/${victim.containerId}/kill`
      await engine.request({ method: 'POST', path })
    }
    await contender.until('replacement', async () => {
      const tasks = await client.untilRunning(plan)
      return tasks.every(({ containerId }) => containerId !== victim.containerId)
    })
  })
  await clear(contender)
}

/**
 * Counts the fsyncs of all Skep managers. Swarm's fsyncs cannot be separated from those of its
 * engine.
 */
async function fsyncs(contender: Contender): Promise<void> {
  const pids = contender.members.slice(0, managers).flatMap(({ agent }) => agent?.pid ?? [])
  const during = async (act: () => Promise<unknown>): Promise<number> => {
    const counts = await traceAll(pids, act)
    return counts.reduce((sum, count) => sum + count, 0)
  }
  contender.note('idle: fsyncs of all managers', await during(() => sleep(fsyncIdleMs)))
  const plan = { name, image: pageImage, replicas: 1 }
  const { client } = contender.member(0)
  const made = await during(async () => {
    await client.createService(plan)
    await client.untilRunning(plan)
    // The last status report may not have reached the log yet.
    await sleep(1_000)
  })
  contender.note('fsyncs for a service of one replica', made)
  await clear(contender)
}

/** Counts the fsyncs of each process during `act`, by nesting one trace inside the next. */
async function traceAll(
  pids: readonly number[],
  act: () => Promise<unknown>,
): Promise<readonly number[]> {
  const [pid, ...others] = pids
  if (pid === undefined) {
    await act()
    return []
  }
  let inner: readonly number[] = []
  const own = await fsyncsDuring(pid, async () => {
    inner = await traceAll(others, act)
  })
  return [own, ...inner]
}

/** The last worker leaves, creates its own cluster, leaves that cluster too, and rejoins. */
async function rejoin(contender: Contender): Promise<void> {
  const [asked, member] = [contender.member(0), contender.member(nodes - 1)]
  const leave = (): Promise<unknown> => member.client.json('POST', '/swarm/leave?force=true')
  await leave()
  await contender.timed('init', () => member.client.init(member.host.address))
  await leave()
  await contender.until('old self down', async () => {
    const old = (await contender.nodes(asked)).find(({ Status }) => Status.State === 'down')
    if (old === undefined) return false
    await asked.client.json('DELETE', `/nodes/${old.ID}?force=true`)
    return true
  })
  await contender.timed('join as worker', () => contender.join(nodes - 1))
  await contender.untilWhole()
}

interface Exercise {
  readonly name: string
  readonly run: (contender: Contender) => Promise<void>
  /** The number of rounds for Skep and for Swarm, which needs half a minute for some exercises. */
  readonly rounds: number
  readonly swarmRounds: number
}

async function createFifty(contender: Contender): Promise<void> {
  const { client } = contender.member(0)
  const plan = { name, image: pageImage, replicas: 50 }
  await contender.timed('create 50 replicas on 5 nodes', async () => {
    await client.createService(plan)
    await client.untilRunning(plan)
  })
  await clear(contender)
}

async function clear(contender: Contender): Promise<void> {
  await contender.member(0).client.removeService(name)
  for (const { engine } of contender.members) {
    await contender.until('end of containers', async () => {
      const left = await engine.json({ path: '/containers/json?all=1' })
      return Array.isArray(left) && left.length === 0
    })
  }
}

/**
 * Creates 100-byte configs through the leader's socket. Each client waits for a response before it
 * sends the next request.
 */
async function creates(contender: Contender, clients: number): Promise<void> {
  const { socket } = contender.member(await contender.leader())
  const connections = Array.from({ length: clients }, () => new LeanClient(socket))
  const Data = Buffer.alloc(100).toString('base64')
  /** Returns the creates per second during this time. */
  const rate = async (ms: number): Promise<number> => {
    const started = performance.now()
    let created = 0
    const create = async (connection: LeanClient): Promise<void> => {
      while (performance.now() - started < ms) {
        const Name = `c-${Math.random().toString(36).slice(2)}`
        await connection.post('/configs/create', JSON.stringify({ Name, Data }))
        created++
      }
    }
    await Promise.all(connections.map(create))
    return (1000 * created) / (performance.now() - started)
  }
  const what = `config creates, ${clients === 1 ? '1 client' : `${clients} clients`}`
  contender.note(`${what}, at first`, await rate(createMs))
  await rate(createWarmMs)
  contender.note(what, await rate(createMs))
  for (const connection of connections) connection.close()
}

async function idle(contender: Contender): Promise<void> {
  const leader = contender.member(await contender.leader())
  const { pid } = daemonOf(leader)
  if (pid === undefined) return
  const bytes = async (): Promise<number> => {
    const files = ['rx_bytes', 'tx_bytes'].map((file) => `/sys/class/net/eth0/statistics/${file}`)
    const { stdout } = await leader.host.run(['cat', ...files])
    return stdout
      .trim()
      .split('\n')
      .reduce((sum, line) => sum + Number(line), 0)
  }
  await sleep(settleMs)
  const before = await bytes()
  await sleep(idleMs)
  contender.note(traffic, ((await bytes()) - before) / idleMs)
  contender.note('idle leader: memory', memoryOf(pid).anonymousBytes / 1e6)
  for (const member of contender.members) {
    const own = daemonOf(member).pid
    if (own === undefined || member === leader) continue
    const isManager = contender.members.indexOf(member) < managers
    const what = isManager ? 'idle manager: memory' : 'idle worker: memory'
    contender.note(what, memoryOf(own).anonymousBytes / 1e6)
  }
}

/** Measures the idle traffic of the same five nodes with the link set to metered. */
async function idleMetered(contender: Contender): Promise<void> {
  const [first] = contender.members
  if (first?.agent === undefined) return
  await first.agent.mustCli('swarm', 'update', '--link', 'metered')
  const metered = new Contender(contender.name, contender.members)
  await sleep(8_000)
  await idle(metered)
  contender.note('metered, idle leader: traffic', median(metered.times.get(traffic) ?? []))
  await first.agent.mustCli('swarm', 'update', '--link', 'lan')
  await sleep(3_000)
  await contender.untilWhole()
}

interface Row {
  readonly what: string
  readonly unit: Measurement['unit']
  readonly budget?: Budget
}

const rows: readonly Row[] = [
  { what: 'init', unit: 's' },
  { what: 'join as manager', unit: 's' },
  { what: 'join as worker', unit: 's' },
  { what: 'leader kill -9 -> write', unit: 's', budget: { of: 'value', max: 1 } },
  { what: 'leader stopped -> write', unit: 's', budget: { of: 'value', max: 0.3 } },
  { what: 'worker lost -> Down', unit: 's' },
  { what: 'worker lost -> only replica replaced', unit: 's', budget: { of: 'value', max: 5 } },
  { what: 'container killed -> replaced', unit: 's', budget: { of: 'ratio', max: 1 } },
  { what: 'create 50 replicas on 5 nodes', unit: 's', budget: { of: 'ratio', max: 1 } },
  { what: 'config creates, 1 client, at first', unit: '/s' },
  { what: 'config creates, 1 client', unit: '/s' },
  { what: 'config creates, 32 clients, at first', unit: '/s' },
  { what: 'config creates, 32 clients', unit: '/s' },
  { what: traffic, unit: 'kB/s', budget: { of: 'value', max: 6 } },
  { what: 'metered, idle leader: traffic', unit: 'kB/s', budget: { of: 'value', max: 1 } },
  { what: 'idle leader: memory', unit: 'MB' },
  { what: 'idle manager: memory', unit: 'MB' },
  { what: 'idle worker: memory', unit: 'MB' },
  { what: 'idle: fsyncs of all managers', unit: '', budget: { of: 'value', max: 0 } },
  { what: 'fsyncs for a service of one replica', unit: '', budget: { of: 'value', max: 12 } },
]

const lab = await openLab({ hosts: nodes * 2 })
try {
  const members = await Promise.all(
    lab.hosts.map((host, index) => startMember(host, index < nodes)),
  )
  const ours = new Contender('ours', members.slice(0, nodes))
  const swarm = new Contender('swarm', members.slice(nodes))
  const pair = [ours, swarm] as const
  for (const contender of pair) await build(contender)
  await Promise.all(pair.map(idle))
  await idleMetered(ours)
  await fsyncs(ours)
  const exercises: readonly Exercise[] = [
    { name: '1 client', run: (each) => creates(each, 1), rounds, swarmRounds: rounds },
    { name: '32 clients', run: (each) => creates(each, 32), rounds, swarmRounds: rounds },
    { name: 'rejoin', run: rejoin, rounds, swarmRounds: 1 },
    { name: 'kill', run: (each) => lose(each, 'kill'), rounds, swarmRounds: 1 },
    { name: 'stop', run: (each) => lose(each, 'stop'), rounds, swarmRounds: 1 },
    { name: 'replace', run: replace, rounds, swarmRounds: 1 },
    { name: 'fifty', run: createFifty, rounds: slowRounds, swarmRounds: slowRounds },
    { name: 'lose worker', run: loseWorker, rounds: slowRounds, swarmRounds: 1 },
  ]
  const tookMs = new Map<string, number>()
  for (let round = 0; round < rounds; round++) {
    for (const exercise of exercises) {
      for (const contender of round % 2 === 0 ? pair : pair.toReversed()) {
        const times = contender === ours ? exercise.rounds : exercise.swarmRounds
        if (round >= times) continue
        const startedAtMs = performance.now()
        await exercise.run(contender)
        const key = `${exercise.name} ${contender.name}`
        tookMs.set(key, (tookMs.get(key) ?? 0) + performance.now() - startedAtMs)
      }
    }
  }
  const took = [...tookMs].map(([key, ms]) => `${key} ${(ms / 1_000).toFixed(0)}`)
  console.log(
    `  seconds of the run: all ${(performance.now() / 1_000).toFixed(0)}, ${took.join(', ')}`,
  )
  const scale = (value: number, unit: Row['unit']): number => (unit === 's' ? value / 1000 : value)
  const measurements = rows.map(({ what, unit, budget }): Measurement => {
    const [mine = [], theirs = []] = [ours.times.get(what), swarm.times.get(what)]
    console.log(`  ${what}: ours ${list(mine)}; swarm ${list(theirs)}`)
    return {
      what,
      unit,
      value: scale(median(mine), unit),
      ...(theirs.length === 0
        ? {}
        : { beside: { name: 'swarm', value: scale(median(theirs), unit) } }),
      ...(budget === undefined ? {} : { budget }),
    }
  })
  printMeasurements(`three managers and two workers, ${rounds} rounds`, measurements)
  for (const { client } of members) client.close()
} finally {
  lab.close()
}

function list(values: readonly number[]): string {
  return values.map((value) => value.toFixed(value < 100 ? 1 : 0)).join(' ')
}
