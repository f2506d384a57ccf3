// Runs data planes in a lab without an engine or agent. Each host has a process with the data
// plane, and a bridge that connects a TAP device to a container's namespace.
//
//   LABEL-n1: eth0 ~~~ plane - TAP st0 - bridge sb0 - veth c1     LABEL-n1c: eth0 10.0.5.11

import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import type { NodeId } from '../../core/base/id.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import type { PlaneEndpoint, PlaneStats } from '../../net/overlay/plane.ts'
import { makeExchangeKeys } from '../../net/secure/crypto.ts'
import type { Host, Lab } from './lab.ts'
import type { PlaneOrder } from './programs/plane.program.ts'
import { waitFor } from './wait.ts'

const program = join(import.meta.dirname, 'programs/plane.program.ts')
export const planePort = 4789
export const planeVni = 4096

export interface PlaneOptions {
  readonly host: Host
  /** The plane's number, counting from 1. */
  readonly number: number
  readonly hasAes?: boolean
  readonly isManager?: boolean
  readonly listensTcp?: boolean
  /** The path of another version's plane.program.ts. */
  readonly program?: string
  readonly mtu?: number
  readonly rekeyMs?: number
  /**
   * The addresses that other planes connect to. The default is the host's address on the switch.
   */
  readonly addresses?: readonly string[]
}

/** One host's plane and the container behind it. */
export class TestPlane {
  readonly host: Host
  readonly id: NodeId
  readonly keys = makeExchangeKeys()
  readonly address: string
  readonly address6: string
  readonly mac: string
  readonly container: string
  readonly options: PlaneOptions
  #child: ChildProcess | undefined
  #lastNumber = 0
  readonly #waiting = new Map<number, (reply: { answer?: unknown; error?: string }) => void>()
  stderr = ''

  constructor(options: PlaneOptions) {
    const { number, host } = options
    this.options = options
    this.host = host
    this.id = `node${number}`.padEnd(25, '0') as NodeId
    this.address = `10.0.5.${10 + number}`
    this.address6 = `fd05::${10 + number}`
    const hex = (10 + number).toString(16).padStart(2, '0')
    this.mac = `02:42:0a:00:05:${hex}`
    this.container = `${host.namespace}c`
  }

  get node(): OverlayNode {
    const { isManager = false, hasAes = true, addresses } = this.options
    return {
      id: this.id,
      key: this.keys.publicKey,
      port: planePort,
      hasAes,
      isManager,
      addresses: addresses ?? [this.host.address],
      isDown: false,
    }
  }

  get endpoint(): PlaneEndpoint {
    return { mac: this.mac, addresses: [this.address, this.address6], nodeId: this.id }
  }

  /** Creates the bridge and the container, and starts the plane. */
  async start(): Promise<void> {
    this.#makeContainer()
    await this.startPlane()
  }

  async startPlane(): Promise<void> {
    const [command = '', ...args] = this.host.enter
    const child = spawn(
      command,
      [
        ...args,
        process.execPath,
        '--disable-warning=ExperimentalWarning',
        this.options.program ?? program,
      ],
      { stdio: ['ignore', 'inherit', 'pipe', 'ipc'], serialization: 'advanced' },
    )
    this.#child = child
    child.stderr?.on('data', (data: Buffer) => {
      this.stderr += data.toString()
    })
    child.on('message', (reply: { number: number; answer?: unknown; error?: string }) => {
      this.#waiting.get(reply.number)?.(reply)
      this.#waiting.delete(reply.number)
    })
    const { hasAes = true, listensTcp = true, mtu = 1380, rekeyMs } = this.options
    const { id, keys } = this
    await this.order({
      type: 'open',
      id,
      keys,
      hasAes,
      port: planePort,
      listensTcp,
      ...(rekeyMs === undefined ? {} : { rekeyMs }),
    })
    await this.order({ type: 'network', vni: planeVni, tap: 'st0', mtu, guarded: ['10.0.5.1'] })
    ip('-n', this.host.namespace, 'link', 'set', 'st0', 'master', 'sb0', 'up')
  }

  get pid(): number {
    return this.#child?.pid ?? 0
  }

  order(order: PlaneOrder): Promise<unknown> {
    const number = ++this.#lastNumber
    return new Promise((resolve, reject) => {
      this.#waiting.set(number, ({ answer, error }) => {
        if (error === undefined) resolve(answer)
        else reject(new Error(`${error}\n${this.stderr}`))
      })
      this.#child?.send({ number, order })
    })
  }

  async stats(): Promise<PlaneStats> {
    return (await this.order({ type: 'stats' })) as PlaneStats
  }

  async usage(): Promise<{ cpuMs: number; anonymousKb: number; rssKb: number }> {
    return (await this.order({ type: 'usage' })) as Awaited<ReturnType<TestPlane['usage']>>
  }

  /**
   * Runs a program in the container's namespace and returns its output. Throws if the program
   * fails.
   */
  run(command: readonly string[], timeoutMs = 20_000): string {
    const [program = '', ...args] = ['nsenter', `--net=/run/netns/${this.container}`, ...command]
    const ended = spawnSync(program, args, { encoding: 'utf8', timeout: timeoutMs })
    if (ended.status === 0) return ended.stdout
    throw new Error(`${command.join(' ')}: ${ended.status} ${ended.stdout}${ended.stderr}`)
  }

  kill(): void {
    this.#child?.kill('SIGKILL')
  }

  async close(): Promise<void> {
    await this.order({ type: 'close' })
    this.#child?.disconnect()
  }

  #makeContainer(): void {
    const { namespace } = this.host
    const mtu = String(this.options.mtu ?? 1380)
    ip('-n', namespace, 'link', 'add', 'sb0', 'type', 'bridge')
    ip('-n', namespace, 'link', 'set', 'sb0', 'up')
    ip('netns', 'add', this.container)
    ip(
      ...['link', 'add', 'eth0', 'netns', this.container, 'mtu', mtu, 'address', this.mac],
      ...['type', 'veth', 'peer', 'name', 'c1', 'netns', namespace],
    )
    ip('-n', namespace, 'link', 'set', 'c1', 'mtu', mtu, 'master', 'sb0', 'up')
    ip('-n', this.container, 'link', 'set', 'lo', 'up')
    ip('-n', this.container, 'link', 'set', 'eth0', 'up')
    ip('-n', this.container, 'addr', 'add', `${this.address}/24`, 'dev', 'eth0')
    ip('-n', this.container, 'addr', 'add', `${this.address6}/64`, 'dev', 'eth0', 'nodad')
  }
}

const load = join(import.meta.dirname, 'programs/net-load.program.ts')

/** A run of net-load.program.ts in a namespace. */
export interface Load {
  /** Resolves when the program is ready to receive. */
  readonly ready: Promise<void>
  /** The program's last line of output, parsed as JSON. */
  readonly result: Promise<Record<string, unknown>>
  readonly kill: () => void
}

/** Starts net-load.program.ts with these arguments in a network namespace. */
export function startLoad(namespace: string, ...words: readonly (string | number)[]): Load {
  const child = spawn(
    'nsenter',
    [
      ...[`--net=/run/netns/${namespace}`, process.execPath],
      ...['--disable-warning=ExperimentalWarning', load, ...words.map(String)],
    ],
    { stdio: ['ignore', 'pipe', 'inherit'] },
  )
  let text = ''
  const ready = new Promise<void>((resolve) => {
    child.stdout.on('data', (data: Buffer) => {
      text += data.toString()
      if (text.includes('"ready"')) resolve()
    })
  })
  const result = new Promise<Record<string, unknown>>((resolve, reject) => {
    child.once('close', () => {
      const last = text.trim().split('\n').at(-1) ?? ''
      if (last.startsWith('{')) resolve(JSON.parse(last) as Record<string, unknown>)
      else reject(new Error(`${words.join(' ')} printed ${JSON.stringify(text)}`))
    })
  })
  result.catch(() => {})
  return { ready, result, kill: () => void child.kill('SIGKILL') }
}

/**
 * Sends data from one container to another, and returns the size and digest of what was sent and
 * what arrived.
 */
export async function transfer(
  from: TestPlane,
  to: TestPlane,
  megabytes: number,
): Promise<readonly [unknown, unknown]> {
  const sink = startLoad(to.container, 'sum-sink', 5003)
  await sink.ready
  const source = startLoad(from.container, 'sum', to.address, 5003, megabytes)
  return [await source.result, await sink.result]
}

/** Starts a plane on each host of the lab and configures all planes as each other's peers. */
export async function startPlanes(
  lab: Lab,
  options: (number: number) => Partial<PlaneOptions> = () => ({}),
): Promise<TestPlane[]> {
  const planes = lab.hosts.map(
    (host, index) => new TestPlane({ host, number: index + 1, ...options(index + 1) }),
  )
  await Promise.all(planes.map((plane) => plane.start()))
  await introduce(planes)
  return planes
}

/** Sends each plane the list of all nodes and endpoints. */
export async function introduce(planes: readonly TestPlane[]): Promise<void> {
  const nodes = planes.map((plane) => plane.node)
  const change = { set: planes.map((plane) => plane.endpoint), removed: [], isComplete: true }
  for (const plane of planes) {
    await plane.order({ type: 'nodes', nodes })
    await plane.order({ type: 'endpoints', vni: planeVni, change })
  }
}

/** Waits until every plane reaches every other plane over the given kind of path. */
export async function waitForPaths(
  planes: readonly TestPlane[],
  path: 'udp' | 'tcp' | 'relay',
  timeoutMs = 10_000,
): Promise<void> {
  for (const plane of planes) {
    const others = planes.filter((other) => other !== plane).map((other) => other.id)
    const describe = async (): Promise<string> =>
      `${JSON.stringify(await plane.stats())}\n${plane.stderr}`
    await waitFor({ what: `${path} from ${plane.id}`, timeoutMs, describe }, async () => {
      const { peers } = await plane.stats()
      return others.every((id) => peers.some((peer) => peer.id === id && peer.path === path))
    })
  }
}

function ip(...args: readonly string[]): void {
  const ended = spawnSync('ip', args, { encoding: 'utf8' })
  if (ended.status !== 0) throw new Error(`ip ${args.join(' ')}: ${ended.stderr}`)
}
