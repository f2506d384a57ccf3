// Keeps connections open across rounds: one to the database's published port and one through the
// domain of `uploads`, at every node and at the floating address. Each client prints its task's time
// once a second, so a recent time proves that the connection still carries data. No client reconnects.

import { type Daemon, tail } from '../../support/daemon.ts'
import { waitFor } from '../../support/wait.ts'
import type { Machine } from '../machine.ts'
import type { Site } from '../site.ts'
import { isRunning, readState, readTasks, type TaskJson } from '../state.ts'
import { domain, floatingAddress, password } from './project.ts'
import type { Database, Store } from './stores.ts'

interface Route {
  readonly store: Store
  /** The node to which the client connects. Without one, it connects to the floating address. */
  readonly machine: Machine | undefined
  readonly command: readonly string[]
}

interface Connection {
  readonly description: string
  readonly client: Daemon
  readonly task: TaskJson
  /** The node that has accepted the connection. */
  readonly entry: Machine
  /** True if the entry node cannot connect to the task's node, so that the manager may have to relay. */
  readonly mayBeRelayed: boolean
  /** The entry node and the task's node, each with its number of boots. */
  readonly boots: ReadonlyMap<Machine, number>
}

/** A client that has printed nothing in this time is replaced by a new attempt. */
const openMsMax = 15_000

/** The parts of the shop that the connections use. */
interface Shop {
  readonly site: Site
  readonly manager: Machine
  readonly db: Database
  readonly uploads: Store
  readonly until: <T>(what: string, ask: () => Promise<T | undefined | false>) => Promise<T>
}

export class Connections {
  readonly #shop: Shop
  readonly #routes: readonly Route[]
  readonly #open = new Map<Route, Connection>()
  /** The routes whose connections a fault may have closed. */
  readonly #excused = new Set<Route>()
  #clientCount = 0

  constructor(shop: Shop) {
    const { db, uploads, site } = shop
    this.#shop = shop
    this.#routes = [...site.machines, undefined].flatMap((machine) => {
      const { enter, address } = machine?.entrance ?? { enter: [], address: floatingAddress }
      return [
        { store: db, machine, command: [...enter, ...db.watchCommand(address)] },
        { store: uploads, machine, command: [...enter, ...streamCommand(address)] },
      ]
    })
  }

  /** Allows the connections that enter at the machine or lead to its tasks to close. */
  excuseNode(machine: Machine): void {
    for (const [route, { boots }] of this.#open) if (boots.has(machine)) this.#excused.add(route)
  }

  /** Allows the floating address to leave the machine, which closes the connections to that address. */
  excuseFloatingAddress(machine: Machine): void {
    for (const [route, { entry }] of this.#open) {
      if (route.machine === undefined && entry === machine) this.#excused.add(route)
    }
  }

  /** Allows the relayed connections to close if the agent of one of these machines is on their path. */
  excuseRelayed(...machines: readonly Machine[]): void {
    const { manager } = this.#shop
    for (const [route, { mayBeRelayed, boots }] of this.#open) {
      const isOnPath = machines.some((machine) => machine === manager || boots.has(machine))
      if (mayBeRelayed && isOnPath) this.#excused.add(route)
    }
  }

  excuseAll(): void {
    for (const route of this.#routes) this.#excused.add(route)
  }

  /** Excuses the connections whose task was replaced or whose nodes have booted, except those to `kept`. */
  async excuseReplaced(kept?: Store): Promise<void> {
    const { tasks } = await this.#shop.until('list of tasks', () => readState(this.#shop.manager))
    const containers = tasks.filter(isServing).map(containerOf)
    for (const [route, { task, boots }] of this.#open) {
      const hasBooted = [...boots].some(([{ host }, count]) => host.boots !== count)
      const isReplaced = hasBooted || !containers.includes(containerOf(task))
      if (isReplaced && route.store !== kept) this.#excused.add(route)
    }
  }

  /** Throws unless all connections without an excuse carry new data. It needs no agent. */
  async requireWorking(moment: string): Promise<void> {
    const sinceMs = Date.now()
    const required = [...this.#open].flatMap(([route, one]) =>
      this.#excused.has(route) ? [] : one,
    )
    const silent = (): readonly Connection[] =>
      required.filter(({ client }) => !client.isRunning || lastTimeMs(client) < sinceMs)
    // After the time limit, the error below names the silent connections.
    await this.#shop
      .until('new data', async () => silent().every(({ client }) => !client.isRunning))
      .catch(() => undefined)
    const lines = silent().map(({ description, client }) => {
      const reason = tail(client.log().replace(/^\d+\n/gm, ''), 4).replace(/\s+/g, ' ')
      return `${description} ${client.isRunning ? 'carries no data' : `has closed: ${reason}`}`
    })
    const count = `${required.length - lines.length} of ${required.length}`
    if (lines.length > 0)
      throw new Error([`Only ${count} open connections work ${moment}.`, ...lines].join('\n'))
    this.#shop.site.say(`  ${count} open connections work ${moment}`)
  }

  /** Opens the missing connections, and replaces the excused ones. */
  async reopen(): Promise<void> {
    const routes = this.#routes.filter((each) => this.#excused.has(each) || !this.#open.has(each))
    this.#excused.clear()
    await Promise.all(
      routes.map(async (route) => {
        await this.#open.get(route)?.client.kill()
        const what = `new connection to ${route.store.service} at ${route.machine?.name ?? floatingAddress}`
        const connection = await this.#shop.until(what, () => this.#connect(route))
        this.#open.set(route, connection)
        this.#shop.site.say(`  opened: ${connection.description}`)
      }),
    )
  }

  async #connect({ store, machine, command }: Route): Promise<Connection> {
    const { site, manager } = this.#shop
    const task = (await readTasks(this.#shop, store.service)).find(isServing)
    const node = site.machines.find(({ name }) => name === task?.node)
    if (task === undefined || node === undefined) throw new Error('no task is running')
    const entry = machine ?? (await this.#holderOf(floatingAddress))
    const client = site.lab.startOnSwitch(`connection-${++this.#clientCount}`, command)
    const hasData = (): boolean => lastTimeMs(client) > 0
    await waitFor(
      { what: 'data', timeoutMs: openMsMax },
      () => hasData() || !client.isRunning,
    ).catch(() => client.kill())
    if (!client.isRunning) throw new Error(tail(client.log()) || 'the client has received nothing')
    const place = machine === undefined ? `the floating address on ${entry.name}` : entry.name
    return {
      description: `the connection through ${place} to ${store.service} on ${node.name}`,
      client,
      task,
      entry,
      mayBeRelayed:
        node.host.router?.admitsConnections === false && entry !== node && entry !== manager,
      boots: new Map([entry, node].map((machine) => [machine, machine.host.boots])),
    }
  }

  async #holderOf(address: string): Promise<Machine> {
    const holders: Machine[] = []
    for (const machine of this.#shop.site.machines) {
      const { stdout } = await machine.host.run(['ip', '-o', 'address', 'show', 'to', address])
      if (stdout !== '') holders.push(machine)
    }
    const [holder] = holders
    if (holder === undefined || holders.length > 1)
      throw new Error(`${holders.length} nodes hold ${address}`)
    return holder
  }
}

/** Returns the command that reads an endless response, like a client of server-sent events. */
function streamCommand(address: string): readonly string[] {
  const request = ['-u', `ann:${password}`, '-H', `Host: ${domain}`]
  return ['curl', '-fsSN', '--noproxy', '*', ...request, `http://${address}/cgi-bin/clock`]
}

function lastTimeMs(client: Daemon): number {
  return 1000 * Number(client.log().match(/^\d+$/gm)?.at(-1) ?? 0)
}

function isServing(task: TaskJson): boolean {
  return isRunning(task) && task.DesiredState === 'running'
}

function containerOf({ Status }: TaskJson): string | undefined {
  return Status.ContainerStatus?.ContainerID
}
