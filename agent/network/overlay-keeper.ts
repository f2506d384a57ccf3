// Overlay keeper: reconciles this node's overlay networks with the state that the managers send.
//
//   OverlayState --> bridge + TAP + neighbours   (overlay-links.ts, at once)
//                --> data plane                  (endpoints and nodes)
//                --> names and VIPs              (container-services.ts)
//   prepare of a task --> engine network         (executor: not before a task needs it)
//
// It keeps nothing on disk. What an earlier agent has made bears the names that this one would give,
// so it is found and taken over, with the frames that flow in it; what nobody wants any more is
// removed, after a moment, and as soon as the engine has no container on it.

import type { Socket } from 'node:net'
import { parseIp, parseMac } from '../../core/base/address.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NetworkId, NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { changedKeys, memoized } from '../../core/base/maps.ts'
import {
  emptyOverlay,
  type NetworkState,
  type OverlayEndpoint,
  type OverlayState,
} from '../../core/dispatch/overlay.ts'
import type { Task } from '../../core/object/task.ts'
import { takeDescriptor } from '../../net/linux/sockets/socket.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import type { DataPlane } from '../../net/overlay/plane.ts'
import type { Clock } from '../base/clock.ts'
import type { Executor } from '../containers/executor.ts'
import type { ContainerServices } from './container-services.ts'
import { bridgeName, type NetworkLinks, type OverlayLinks } from './overlay-links.ts'

export interface OverlayKeeper {
  /** Follows the newest state that came to the node. */
  readonly setState: (state: OverlayState) => void
  /**
   * Resolves when the networks stand on this node, the engine's side too, so that a container can be
   * made on them. Throws failed-precondition with what is wrong, engine, conflict; `unavailable`
   * only while the engine does not answer.
   */
  readonly ready: (networks: readonly NetworkId[], signal: AbortSignal) => Promise<void>
  /** A container runs: names and VIPs are answered in its namespace. */
  readonly started: (container: RunningContainer) => void
  /** It has ended. Fine when it is not known. */
  readonly ended: (id: string) => void
  /** A connection for the data plane has come to the one port; it is ended if there is no plane. */
  readonly adoptTcp: (socket: Socket, head: Uint8Array) => void
  /** The engine answers (again): what it has of ours is compared with what is wanted. */
  readonly engineFound: () => void
  /** Puts back what other programs have taken of the links of networks, and names it. */
  readonly repair: () => readonly string[]
  /** Lets go of everything as it stands, for another agent to take over. */
  readonly close: () => Promise<void>
  /** Removes everything: the node leaves its cluster. Containers are gone by then. */
  readonly erase: () => Promise<void>
}

/** A container on overlay networks. */
export interface RunningContainer {
  /** Id of its task or attachment. */
  readonly id: string
  readonly pid: number
  readonly networks: readonly NetworkId[]
  /** Name servers that its runtime asks for it: the gateways are our own. */
  readonly resolvers: readonly string[]
}

export interface OverlayKeeperOptions {
  readonly ownId: NodeId
  readonly executor: Pick<Executor, 'ensureNetwork' | 'removeNetwork' | 'networks'>
  readonly links: OverlayLinks
  /** Opens the data plane; called when the first network comes. */
  readonly openPlane: (udpPort: number | undefined) => Promise<DataPlane>
  readonly services: ContainerServices
  readonly clock: Clock
  readonly log: Log
}

/** Without the option of the network: what fits into any underlay of 1500 with room to spare. */
export const defaultMtu = 1380
/** A network may be wanted again at once, when a task is replaced. */
const lingerMs = 1_000
const retryMsMin = 1_000
const retryMsMax = 4_000

/** A network that stands here. */
interface LocalNetwork {
  readonly id: NetworkId
  readonly vni: number
  readonly links: NetworkLinks
  /** What data plane and kernel have. */
  endpoints: ReadonlyMap<string, OverlayEndpoint> | undefined
}

/** A keeper that follows an empty state. */
export function createOverlayKeeper(options: OverlayKeeperOptions): OverlayKeeper {
  const keeper = new Keeper(options)
  return {
    setState: (state) => keeper.setState(state),
    ready: (networks, signal) => keeper.ready(networks, signal),
    started: (container) => keeper.started(container),
    ended: (id) => options.services.detach(id),
    adoptTcp: (socket, head) => keeper.adoptTcp(socket, head),
    engineFound: () => keeper.engineFound(),
    repair: () => keeper.repair(),
    close: () => keeper.close(),
    erase: () => keeper.erase(),
  }
}

/** The overlays that a task is on. */
export function networksOf(task: Pick<Task, 'networks'>): readonly NetworkId[] {
  return task.networks.map(({ networkId }) => networkId)
}

class Keeper {
  readonly #options: OverlayKeeperOptions
  readonly #local = new Map<NetworkId, LocalNetwork>()
  /** Why a network that is wanted does not stand. */
  readonly #faults = new Map<NetworkId, string>()
  /** What is asked of the engine about one network goes one after the other. */
  readonly #queues = new Map<NetworkId, Promise<unknown>>()
  readonly #closing = new AbortController()
  #state: OverlayState = emptyOverlay
  #plane: DataPlane | undefined
  #toldNodes: OverlayState['nodes'] | undefined
  #isDirty = false
  #following: Promise<void> | undefined
  #isSwept = false
  #cancelSweep: (() => void) | undefined
  #sweepWaitMs = retryMsMin
  #sweeping: Promise<void> = Promise.resolve()

  constructor(options: OverlayKeeperOptions) {
    this.#options = options
  }

  setState(state: OverlayState): void {
    this.#state = state
    this.#options.services.setState(state)
    this.#follow()
    // Not put off by what comes meanwhile, or it might never come to it.
    if (this.#hasUnwanted() && this.#cancelSweep === undefined) this.#sweepSoon(lingerMs)
  }

  async ready(networks: readonly NetworkId[], signal: AbortSignal): Promise<void> {
    for (const id of networks) {
      const ensure = (): Promise<void> =>
        this.#inOrder(id, async () => {
          // Only now: it may have been on its way out until here.
          await this.#followed(id)
          await this.#ensure(id, signal)
        })
      try {
        await ensure()
      } catch (error) {
        // One that is being removed may still have the subnet. Not in this network's queue: it may be
        // the one.
        if (!this.#hasUnwanted()) throw error
        await this.#sweep()
        await ensure()
      }
    }
  }

  started({ id, pid, networks, resolvers: all }: RunningContainer): void {
    if (networks.length === 0 || pid === 0) return
    const { services, log } = this.#options
    const gateways = networks
      .flatMap((network) => this.#state.networks.get(network)?.network.subnets ?? [])
      .map(({ gateway }) => gateway)
    const resolvers = all.filter((each) => !gateways.includes(each))
    const place = { taskId: id, netns: `/proc/${pid}/ns/net`, networks }
    services
      .attach({ ...place, ...(resolvers.length === 0 ? {} : { resolvers }) })
      .catch((error: unknown) => {
        log('warn', 'overlay.names-not-served', { container: id, error: reasonOf(error) })
      })
  }

  adoptTcp(socket: Socket, head: Uint8Array): void {
    if (this.#plane === undefined) {
      socket.destroy()
      return
    }
    try {
      this.#plane.adoptTcp(takeDescriptor(socket), head)
    } catch (error) {
      this.#options.log('debug', 'overlay.connection-lost', { error: reasonOf(error) })
    }
  }

  engineFound(): void {
    this.#sweepSoon(0)
  }

  repair(): readonly string[] {
    if (this.#closing.signal.aborted) return []
    return [...this.#local.values()].flatMap(({ id, links }) => {
      const state = this.#state.networks.get(id)
      // One that nobody wants any more is about to go.
      const found = state === undefined ? 'whole' : links.repair()
      if (state === undefined || found === 'whole') return []
      if (found === undefined) this.#makeAnew(id, state)
      return [`links of network ${state.network.name}`]
    })
  }

  async close(): Promise<void> {
    this.#closing.abort(new CodedError('unavailable', 'the agent is stopping'))
    this.#cancelSweep?.()
    await Promise.allSettled([this.#following, this.#sweeping, ...this.#queues.values()])
    await this.#options.services.close()
    await this.#plane?.close()
    this.#plane = undefined
    this.#local.clear()
    this.#options.links.close()
  }

  async erase(): Promise<void> {
    this.setState(emptyOverlay)
    this.#cancelSweep?.()
    await this.#followed()
    await this.#sweeping
    await this.#sweep()
  }

  // Following the state

  /** Sees to it that kernel and data plane become as the newest state wants them. */
  #follow(): void {
    this.#isDirty = true
    this.#following ??= this.#run()
  }

  async #followed(id?: NetworkId): Promise<void> {
    // Tried anew: what was wrong may have been mended since.
    if (id !== undefined && !this.#local.has(id)) this.#follow()
    await this.#following
  }

  async #run(): Promise<void> {
    // Not before `#following` is set: it is cleared in the moment in which nothing is left to do, so that what
    // comes after it is not left to a run that has ended.
    await undefined
    try {
      while (this.#isDirty && !this.#closing.signal.aborted) {
        this.#isDirty = false
        const { networks, nodes } = this.#state
        if (networks.size > 0 && this.#plane === undefined) await this.#openPlane()
        this.#tellNodes(nodes)
        for (const [id, network] of networks) this.#keep(id, network)
      }
    } catch (error) {
      if (this.#closing.signal.aborted) return
      this.#options.log('error', 'overlay.not-followed', { error: reasonOf(error) })
    } finally {
      this.#following = undefined
    }
  }

  #tellNodes(nodes: OverlayState['nodes']): void {
    if (this.#plane === undefined || nodes === this.#toldNodes) return
    this.#plane.setNodes([...nodes.values()].filter(({ id }) => id !== this.#options.ownId))
    this.#toldNodes = nodes
  }

  async #openPlane(): Promise<void> {
    try {
      const { ownId, openPlane } = this.#options
      this.#plane = await openPlane(this.#state.nodes.get(ownId)?.port)
    } catch (error) {
      const why = reasonOf(error)
      for (const id of this.#state.networks.keys()) this.#faults.set(id, why)
      this.#options.log('error', 'overlay.no-data-plane', { error: why })
    }
  }

  #keep(id: NetworkId, state: NetworkState, isAgain = false): void {
    const plane = this.#plane
    if (plane === undefined) return
    try {
      const local = this.#local.get(id) ?? this.#create(state, plane)
      this.#update(local, state, plane)
      this.#faults.delete(id)
    } catch (error) {
      if (this.#local.has(id) && !isAgain && hasErrno(error, 'ENODEV')) {
        return this.#makeAnew(id, state)
      }
      const why = reasonOf(error)
      if (this.#faults.get(id) === why) return
      this.#faults.set(id, why)
      const { name } = state.network
      this.#options.log('error', 'overlay.network-failed', { network: name, error: why })
    }
  }

  /** Somebody has removed its bridge or its TAP. */
  #makeAnew(id: NetworkId, state: NetworkState): void {
    this.#options.log('warn', 'overlay.links-lost', { network: state.network.name })
    this.#plane?.removeNetwork(state.network.vni)
    this.#local.delete(id)
    this.#keep(id, state, true)
  }

  /** Makes the network's bridge and TAP, or takes those over that stand. */
  #create({ network }: NetworkState, plane: DataPlane): LocalNetwork {
    const { id, vni, subnets, name } = network
    const mtu = network.mtu ?? defaultMtu
    const { links, wasThere } = this.#options.links.create({
      id,
      mtu,
      isInternal: network.isInternal,
      subnets6: subnets.map(({ subnet }) => subnet).filter((subnet) => subnet.includes(':')),
    })
    const guarded = subnets.map(({ gateway }) => gateway)
    plane.addNetwork({ id, vni, mtu, guarded, tap: links.tap })
    const local: LocalNetwork = { id, vni, links, endpoints: undefined }
    this.#local.set(id, local)
    this.#options.log('info', 'overlay.network-up', { network: name, vni, adopted: wasThere })
    return local
  }

  /** Brings changed endpoints to kernel and data plane. */
  #update(local: LocalNetwork, { network, endpoints }: NetworkState, plane: DataPlane): void {
    const before = local.endpoints
    const hasStayed = (id: string): boolean => isSamePlace(before?.get(id), endpoints.get(id))
    if (before !== undefined && changedKeys(before, endpoints).every(hasStayed)) {
      local.endpoints = endpoints
      return
    }
    const all = [...endpoints.values()].filter((endpoint) => {
      const isFit = isFitEndpoint(endpoint)
      if (isFit || before?.get(endpoint.id) === endpoint) return isFit
      // What one node reports must not keep all others from the network.
      const { id, mac, addresses, nodeId } = endpoint
      this.#options.log('warn', 'overlay.endpoint-unfit', {
        network: network.name,
        endpoint: id,
        node: nodeId,
        mac,
        addresses: addresses.join(),
      })
      return false
    })
    const set = all.filter((endpoint) => !isSamePlace(before?.get(endpoint.id), endpoint))
    const macs = new Set(all.map(({ mac }) => mac))
    const gone = [...(before?.values() ?? [])].filter(({ mac }) => !macs.has(mac))
    if (set.length > 0 || gone.length > 0 || before === undefined) {
      local.links.setRemotes(all.filter(({ nodeId }) => nodeId !== this.#options.ownId))
      const removed = gone.map(({ mac }) => mac)
      plane.setEndpoints(local.vni, { set, removed, isComplete: before === undefined })
    }
    local.endpoints = endpoints
  }

  // The engine's side

  async #ensure(id: NetworkId, signal: AbortSignal): Promise<void> {
    const network = this.#state.networks.get(id)?.network
    if (network === undefined) {
      throw new CodedError(
        'failed-precondition',
        `network ${id} is not known on this node: it was removed, or no manager has sent it yet`,
      )
    }
    const fault = this.#faults.get(id)
    if (fault !== undefined || !this.#local.has(id)) {
      throw new CodedError('failed-precondition', `network ${network.name}: ${fault ?? 'not made'}`)
    }
    const plan = { ...network, bridge: bridgeName(id), mtu: network.mtu ?? defaultMtu }
    await this.#options.executor.ensureNetwork(plan, signal)
  }

  #hasUnwanted(): boolean {
    return [...this.#local.keys()].some((id) => !this.#state.networks.has(id))
  }

  async #inOrder<T>(id: NetworkId, act: () => Promise<T>): Promise<T> {
    const before = this.#queues.get(id) ?? Promise.resolve()
    const mine = before.catch(() => undefined).then(act)
    this.#queues.set(id, mine)
    try {
      return await mine
    } finally {
      if (this.#queues.get(id) === mine) this.#queues.delete(id)
    }
  }

  // Removing what nobody wants

  #sweepSoon(waitMs: number): void {
    if (this.#closing.signal.aborted) return
    this.#cancelSweep?.()
    this.#cancelSweep = this.#options.clock.after(waitMs, () => {
      this.#cancelSweep = undefined
      this.#sweeping = this.#sweeping.then(() => this.#sweep())
    })
  }

  /** Compares what is there, by this agent or an earlier one, with what is wanted. */
  async #sweep(): Promise<void> {
    const { executor, links, log } = this.#options
    const { signal } = this.#closing
    try {
      const known = new Set([...(await executor.networks(signal)), ...this.#local.keys()])
      const unwanted = [...known].filter((id) => !this.#state.networks.has(id))
      const removals = unwanted.map((id) => this.#inOrder(id, () => this.#remove(id)))
      const isDone = (await Promise.all(removals)).every((isRemoved) => isRemoved)
      const wanted = new Set(
        [...this.#state.networks.keys(), ...this.#local.keys()].map(bridgeName),
      )
      for (const id of await executor.networks(signal)) wanted.add(bridgeName(id))
      links.removeOthers(wanted)
      this.#isSwept = isDone
    } catch (error) {
      if (signal.aborted) return
      this.#isSwept = false
      log('warn', 'overlay.not-swept', { error: reasonOf(error) })
    }
    this.#sweepWaitMs = this.#isSwept ? retryMsMin : Math.min(this.#sweepWaitMs * 2, retryMsMax)
    if (!this.#isSwept) this.#sweepSoon(this.#sweepWaitMs)
  }

  /** False if containers are still on it. */
  async #remove(id: NetworkId): Promise<boolean> {
    if (this.#state.networks.has(id)) return true
    const { executor, log } = this.#options
    try {
      await executor.removeNetwork(id, this.#closing.signal)
    } catch (error) {
      if (!hasCode(error, 'conflict')) throw error
      log('debug', 'overlay.network-in-use', { network: id, error: reasonOf(error) })
      return false
    }
    const local = this.#local.get(id)
    if (local === undefined) return true
    this.#local.delete(id)
    // A network that was made anew may have its number already, and has taken its place in the data plane.
    const isTaken = [...this.#local.values()].some(({ vni }) => vni === local.vni)
    if (!isTaken) this.#plane?.removeNetwork(local.vni)
    local.links.remove()
    this.#faults.delete(id)
    log('info', 'overlay.network-down', { network: id, vni: local.vni })
    return true
  }
}

/** True if kernel and data plane can take it: a MAC of one device, and addresses. */
const isFitEndpoint = memoized(({ mac, addresses }: OverlayEndpoint): boolean => {
  const [first] = parseMac(mac) ?? []
  const isOfOne = first !== undefined && (first & 1) === 0
  return isOfOne && addresses.every((address) => parseIp(address) !== undefined)
})

function isSamePlace(
  one: OverlayEndpoint | undefined,
  other: OverlayEndpoint | undefined,
): boolean {
  return (
    one !== undefined &&
    other !== undefined &&
    one.mac === other.mac &&
    one.nodeId === other.nodeId &&
    equal(one.addresses, other.addresses)
  )
}
