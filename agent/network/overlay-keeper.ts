// Reconciles this node's overlay networks with the state that the managers send.
//
//   OverlayState --> bridge + TAP + neighbours   (overlay-links.ts, immediately)
//                --> data plane                  (endpoints and nodes, except for local networks)
//                --> DNS and VIPs                (container-services.ts, filtered by silent-endpoints.ts)
//   preparing a task --> engine network          (executor, only when a task needs it)
//
// The keeper stores nothing on disk. Device names are deterministic, so a restarted agent finds and
// adopts the existing devices without interrupting traffic. A network that is no longer needed is
// removed after a short delay, once the engine has no containers on it.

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
  type OverlayNode,
  type OverlayState,
} from '../../core/dispatch/overlay.ts'
import { nodeSideName } from '../../core/object/lan.ts'
import type { Task } from '../../core/object/task.ts'
import { takeDescriptor } from '../../net/linux/sockets/socket.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import type { DataPlane, SilenceListener } from '../../net/overlay/plane.ts'
import type { Clock } from '../base/clock.ts'
import type { Executor } from '../containers/executor.ts'
import type { ContainerServices } from './container-services.ts'
import { bridgeName, type NetworkLinks, type OverlayLinks } from './overlay-links.ts'
import { SilentEndpoints } from './silent-endpoints.ts'

export interface OverlayKeeper {
  /** Applies the latest overlay state that this node has received. */
  readonly setState: (state: OverlayState) => void
  /** Passes the nodes to the data plane again, because `locate` may give other results. */
  readonly followAddresses: () => void
  /**
   * Resolves when the networks exist in the kernel and in the engine, so that a container can be
   * created on them. Throws `failed-precondition` with the reason, `engine` or `conflict`. Throws
   * `unavailable` only while the engine is not responding.
   */
  readonly ready: (networks: readonly NetworkId[], signal: AbortSignal) => Promise<void>
  /** Starts serving DNS and VIPs in the namespace of a container that has started. */
  readonly started: (container: RunningContainer) => void
  /** Stops serving a container that has exited. Does nothing if the container is unknown. */
  readonly ended: (id: string) => void
  /**
   * Passes an overlay TCP connection from the cluster port to the data plane. Closes the connection
   * if the data plane is not running.
   */
  readonly adoptTcp: (socket: Socket, head: Uint8Array) => void
  /**
   * Compares the engine's overlay networks with the desired state. Call it whenever the engine
   * becomes reachable.
   */
  readonly engineFound: () => void
  /**
   * Restores settings of network devices that other programs have removed, and returns a
   * description of each repair.
   */
  readonly repair: () => readonly string[]
  /**
   * Stops managing the overlay networks, but leaves all network devices in place for the next run
   * of the agent.
   */
  readonly close: () => Promise<void>
  /**
   * Removes all overlay networks when the node leaves its cluster. The containers must already be
   * gone.
   */
  readonly erase: () => Promise<void>
}

/** A container on overlay networks. */
export interface RunningContainer {
  /** The ID of the container's task or attachment. */
  readonly id: string
  readonly pid: number
  readonly networks: readonly NetworkId[]
  /**
   * The container's configured DNS servers. Any gateway addresses among them are served by this
   * agent.
   */
  readonly resolvers: readonly string[]
}

export interface OverlayKeeperOptions {
  readonly ownId: NodeId
  readonly executor: Pick<Executor, 'ensureNetwork' | 'removeNetwork' | 'networks'>
  readonly links: OverlayLinks
  /** Opens the data plane. It is called when the node gets its first shared network, or has to relay. */
  readonly openPlane: (udpPort: number | undefined) => Promise<DataPlane>
  readonly services: ContainerServices
  /** Completes a node's addresses with those that only this node knows. */
  readonly locate?: (node: OverlayNode) => OverlayNode
  readonly onSilence?: SilenceListener
  readonly clock: Clock
  readonly log: Log
}

/**
 * The default MTU of an overlay network. After encapsulation, a packet of this size still fits into
 * an MTU of 1500, with some margin. A local network has the same MTU, which also fits through the
 * cellular, PPPoE and VPN uplinks that often drop larger packets without notice.
 */
const defaultMtu = 1380
/**
 * An unused network is kept for this long, because a replacement task may need it again
 * immediately.
 */
const lingerMs = 1_000
/** An unused data plane is kept for this long, so that a crashing task does not restart it. */
const planeLingerMs = 60_000
const retryMsMin = 1_000
const retryMsMax = 4_000

/** An overlay network that exists on this node. */
interface InstalledNetwork {
  readonly id: NetworkId
  readonly vni: number
  readonly links: NetworkLinks
  /** The endpoints that were last passed to the data plane and the kernel. */
  endpoints: ReadonlyMap<string, OverlayEndpoint> | undefined
}

/** Creates a keeper whose initial state has no networks. */
export function createOverlayKeeper(options: OverlayKeeperOptions): OverlayKeeper {
  const keeper = new Keeper(options)
  return {
    setState: (state) => keeper.setState(state),
    followAddresses: () => keeper.followAddresses(),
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

/** Returns the overlay networks that a task is attached to. */
export function networksOf(task: Pick<Task, 'networks'>): readonly NetworkId[] {
  return task.networks.map(({ networkId }) => networkId)
}

class Keeper {
  readonly #options: OverlayKeeperOptions
  readonly #installed = new Map<NetworkId, InstalledNetwork>()
  /** The error for each network that could not be set up. */
  readonly #faults = new Map<NetworkId, string>()
  /** Serializes the engine requests for each network. */
  readonly #queues = new Map<NetworkId, Promise<unknown>>()
  readonly #closing = new AbortController()
  readonly #silent = new SilentEndpoints()
  #state: OverlayState = emptyOverlay
  #plane: DataPlane | undefined
  #toldNodes: OverlayState['nodes'] | undefined
  #cancelPlaneEnd: (() => void) | undefined
  /** Resolves when the previous data plane has released its port. */
  #planeEnded: Promise<void> | undefined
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
    this.#options.services.setState(this.#silent.filter(state))
    this.#follow()
    // A cleanup that is already scheduled is not postponed, because frequent updates could
    // otherwise delay it forever.
    if (this.#hasUnwanted() && this.#cancelSweep === undefined) this.#sweepSoon(lingerMs)
  }

  followAddresses(): void {
    this.#toldNodes = undefined
    this.#updateNodes(this.#state.nodes)
  }

  async ready(networks: readonly NetworkId[], signal: AbortSignal): Promise<void> {
    for (const id of networks) {
      const ensure = (): Promise<void> =>
        this.#inOrder(id, async () => {
          // Wait for the network's devices as part of this queued operation. Waiting earlier would
          // not be enough, because the previous operation in the queue may remove the devices.
          await this.#followed(id)
          await this.#ensure(id, signal)
        })
      // A scheduled cleanup can remove the obstacle while the engine's error is on its way.
      const hadUnwanted = this.#hasUnwanted()
      try {
        await ensure()
      } catch (error) {
        // An obsolete network may still be using the subnet, so remove obsolete networks and retry.
        // The cleanup may have to remove this network too, which uses this network's operation
        // queue. The cleanup must therefore run outside that queue.
        if (!hadUnwanted && !this.#hasUnwanted()) throw error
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
        // A container that has already exited has no namespace, and needs no names.
        const level = hasErrno(error, 'ENOENT', 'ESRCH') ? 'debug' : 'warn'
        log(level, 'overlay.names-not-served', { container: id, error: reasonOf(error) })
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
    return [...this.#installed.values()].flatMap(({ id, links }) => {
      const state = this.#state.networks.get(id)
      // A network that is no longer in the state is about to be removed and needs no repair.
      const found = state === undefined ? 'whole' : links.repair()
      if (state === undefined || found === 'whole') return []
      if (found === undefined) this.#recreate(id, state)
      return [`links of network ${state.network.name}`]
    })
  }

  async close(): Promise<void> {
    this.#closing.abort(new CodedError('unavailable', 'the agent is stopping'))
    this.#cancelSweep?.()
    await Promise.allSettled([this.#following, this.#sweeping, ...this.#queues.values()])
    await this.#options.services.close()
    this.#cancelPlaneEnd?.()
    await this.#planeEnded
    await this.#plane?.close()
    this.#plane = undefined
    this.#installed.clear()
    this.#options.links.close()
  }

  async erase(): Promise<void> {
    this.setState(emptyOverlay)
    this.#cancelSweep?.()
    await this.#followed()
    await this.#sweeping
    await this.#sweep()
  }

  // Applying the desired state

  /** Schedules an update of the kernel and the data plane to match the latest state. */
  #follow(): void {
    this.#isDirty = true
    this.#following ??= this.#run()
  }

  async #followed(id?: NetworkId): Promise<void> {
    // Retry a network that failed earlier, because the cause may have been fixed.
    if (id !== undefined && !this.#installed.has(id)) this.#follow()
    await this.#following
  }

  async #run(): Promise<void> {
    // Yield first, so that the caller assigns `#following` before this method can finish and clear
    // it. `#following` must be undefined whenever no loop is running. Otherwise a later change
    // would wait for a loop that has already finished.
    await undefined
    try {
      while (this.#isDirty && !this.#closing.signal.aborted) {
        this.#isDirty = false
        const { networks, nodes } = this.#state
        const needsPlane = nodes.size > 0 || networks.values().some(isShared)
        if (needsPlane && this.#plane === undefined) await this.#openPlane()
        this.#schedulePlaneEnd(needsPlane)
        this.#updateNodes(nodes)
        for (const [id, network] of networks) this.#keep(id, network)
        for (const id of this.#faults.keys()) if (!networks.has(id)) this.#clearFault(id)
      }
    } catch (error) {
      if (this.#closing.signal.aborted) return
      this.#options.log('error', 'overlay.not-followed', { error: reasonOf(error) })
    } finally {
      this.#following = undefined
    }
  }

  #updateNodes(nodes: OverlayState['nodes']): void {
    if (this.#plane === undefined || nodes === this.#toldNodes) return
    const { locate = (node) => node } = this.#options
    this.#plane.setNodes([...nodes.values()].map(locate))
    this.#toldNodes = nodes
  }

  /** Stops the data plane once it has been unused for a while, which frees its thread's memory. */
  #schedulePlaneEnd(isNeeded: boolean): void {
    const hasTap = this.#installed.values().some(({ links }) => links.tap !== undefined)
    if (isNeeded || hasTap || this.#plane === undefined) {
      this.#cancelPlaneEnd?.()
      this.#cancelPlaneEnd = undefined
      return
    }
    this.#cancelPlaneEnd ??= this.#options.clock.after(planeLingerMs, () => {
      this.#cancelPlaneEnd = undefined
      this.#planeEnded = this.#plane?.close()
      this.#plane = undefined
      this.#toldNodes = undefined
    })
  }

  async #openPlane(): Promise<void> {
    try {
      await this.#planeEnded
      const { ownId, openPlane } = this.#options
      this.#plane = await openPlane(this.#state.nodes.get(ownId)?.port)
      this.#plane.watchSilence((nodeId, isSilent) => this.#followSilence(nodeId, isSilent))
    } catch (error) {
      const why = reasonOf(error)
      for (const [id, state] of this.#state.networks) if (isShared(state)) this.#faults.set(id, why)
      this.#options.log('error', 'overlay.no-data-plane', { error: why })
    }
  }

  #followSilence(nodeId: NodeId, isSilent: boolean): void {
    if (this.#closing.signal.aborted) return
    const { services, onSilence, log } = this.#options
    onSilence?.(nodeId, isSilent)
    log('info', isSilent ? 'overlay.node-avoided' : 'overlay.node-restored', { node: nodeId })
    this.#silent.set(nodeId, isSilent)
    services.setState(this.#silent.filter(this.#state))
  }

  #keep(id: NetworkId, state: NetworkState, isAgain = false): void {
    const plane = isShared(state) ? this.#plane : undefined
    if (isShared(state) && plane === undefined) return
    try {
      const before = this.#installed.get(id)
      // The managers keep the network on this node for as long as the node has no TAP device. When
      // the device becomes available, it is added to the existing bridge.
      const needsTap =
        plane !== undefined && before?.links.tap === undefined && this.#options.links.hasTap()
      const installed = before === undefined || needsTap ? this.#create(state, needsTap) : before
      if (plane !== undefined && installed.links.tap !== undefined) {
        this.#update(installed, state, plane)
      }
      this.#clearFault(id)
    } catch (error) {
      if (this.#installed.has(id) && !isAgain && hasErrno(error, 'ENODEV')) {
        return this.#recreate(id, state)
      }
      const why = reasonOf(error)
      if (this.#faults.get(id) === why) return
      this.#faults.set(id, why)
      const { name } = state.network
      this.#options.log('error', 'overlay.network-failed', { network: name, error: why })
    }
  }

  #clearFault(id: NetworkId): void {
    const wasLast = this.#faults.delete(id) && this.#faults.size === 0
    if (wasLast) this.#options.log('info', 'overlay.recovered')
  }

  /** Recreates a network whose bridge or TAP device was removed by another program. */
  #recreate(id: NetworkId, state: NetworkState): void {
    this.#options.log('warn', 'overlay.links-lost', { network: state.network.name })
    this.#plane?.removeNetwork(state.network.vni)
    this.#installed.delete(id)
    this.#keep(id, state, true)
  }

  /** Creates the network's bridge and TAP device, or adopts the existing ones. */
  #create({ network }: NetworkState, hasTap: boolean): InstalledNetwork {
    const { id, vni, subnets, name } = network
    const mtu = network.mtu ?? defaultMtu
    const { links, wasThere } = this.#options.links.create({
      id,
      mtu,
      isInternal: network.isInternal,
      isLocal: !hasTap,
      subnets6: subnets.map(({ subnet }) => subnet).filter((subnet) => subnet.includes(':')),
    })
    const guarded = subnets.map(({ gateway }) => gateway)
    if (links.tap !== undefined) this.#plane?.addNetwork({ id, vni, mtu, guarded, tap: links.tap })
    const installed: InstalledNetwork = { id, vni, links, endpoints: undefined }
    this.#installed.set(id, installed)
    this.#options.log('info', 'overlay.network-up', { network: name, vni, adopted: wasThere })
    return installed
  }

  /** Applies endpoint changes to the kernel and the data plane. */
  #update(
    installed: InstalledNetwork,
    { network, endpoints }: NetworkState,
    plane: DataPlane,
  ): void {
    const before = installed.endpoints
    const hasStayed = (id: string): boolean => isSamePlace(before?.get(id), endpoints.get(id))
    if (before !== undefined && changedKeys(before, endpoints).every(hasStayed)) {
      installed.endpoints = endpoints
      return
    }
    const all = [...endpoints.values()].filter((endpoint) => {
      const isFit = isValidEndpoint(endpoint)
      if (isFit || before?.get(endpoint.id) === endpoint) return isFit
      // Skip the invalid endpoint, so that one node's bad report does not break the network for all
      // other nodes.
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
      installed.links.setRemotes(all.filter(({ nodeId }) => nodeId !== this.#options.ownId))
      const removed = gone.map(({ mac }) => mac)
      plane.setEndpoints(installed.vni, { set, removed, isComplete: before === undefined })
    }
    installed.endpoints = endpoints
  }

  // Engine networks

  async #ensure(id: NetworkId, signal: AbortSignal): Promise<void> {
    const network = this.#state.networks.get(id)?.network
    if (network === undefined) {
      throw new CodedError(
        'failed-precondition',
        `network ${id} is not known on this node: it was removed, or no manager has sent it yet`,
      )
    }
    const fault = this.#faults.get(id)
    if (fault !== undefined || !this.#installed.has(id)) {
      throw new CodedError(
        'failed-precondition',
        `network ${network.name}: ${fault ?? 'it has not been created on this node'}`,
      )
    }
    const name = network.lan ? nodeSideName(network.name) : network.name
    const plan = { ...network, name, bridge: bridgeName(id), mtu: network.mtu ?? defaultMtu }
    await this.#options.executor.ensureNetwork(plan, signal)
  }

  #hasUnwanted(): boolean {
    return [...this.#installed.keys()].some((id) => !this.#state.networks.has(id))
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

  // Removing unused networks

  #sweepSoon(waitMs: number): void {
    if (this.#closing.signal.aborted) return
    this.#cancelSweep?.()
    this.#cancelSweep = this.#options.clock.after(waitMs, () => {
      this.#cancelSweep = undefined
      this.#sweeping = this.#sweeping.then(() => this.#sweep())
    })
  }

  /**
   * Removes the networks that are not part of the desired state, including networks that a previous
   * run of the agent created.
   */
  async #sweep(): Promise<void> {
    const { executor, links, log } = this.#options
    const { signal } = this.#closing
    try {
      const known = new Set([...(await executor.networks(signal)), ...this.#installed.keys()])
      const unwanted = [...known].filter((id) => !this.#state.networks.has(id))
      const removals = unwanted.map((id) => this.#inOrder(id, () => this.#remove(id)))
      const isDone = (await Promise.all(removals)).every((isRemoved) => isRemoved)
      const wanted = new Set(
        [...this.#state.networks.keys(), ...this.#installed.keys()].map(bridgeName),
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

  /** Removes a network. Returns false if containers are still attached to it. */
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
    const installed = this.#installed.get(id)
    if (installed === undefined) return true
    this.#installed.delete(id)
    // A newer network may already have reused this VNI and replaced this network in the data plane.
    const isTaken = [...this.#installed.values()].some(
      ({ vni, links }) => vni === installed.vni && links.tap !== undefined,
    )
    if (!isTaken) this.#plane?.removeNetwork(installed.vni)
    installed.links.remove()
    this.#follow()
    this.#clearFault(id)
    log('info', 'overlay.network-down', { network: id, vni: installed.vni })
    return true
  }
}

function isShared({ network }: NetworkState): boolean {
  return network.isLocal !== true
}

/**
 * Reports whether an endpoint has a unicast MAC address and valid IP addresses, as the kernel and
 * the data plane require.
 */
const isValidEndpoint = memoized(({ mac, addresses }: OverlayEndpoint): boolean => {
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
