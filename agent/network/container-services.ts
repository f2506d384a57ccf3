// Provides DNS and virtual IPs (VIPs) to every container on this node that is attached to an
// overlay network. All containers share one copy of the network state.
//
//   overlay keeper --attach, detach, setState--> ContainerDns, one for each namespace
//                                            \-> GatewayDns, at each network's gateway
//
// The traffic process answers the queries from the table that `dnsTable` returns. A namespace's maps
// change before that table does, so a container never resolves a new VIP for which it has no map.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NetworkId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { changedKeys } from '../../core/base/maps.ts'
import { emptyOverlay, type OverlayState } from '../../core/dispatch/overlay.ts'
import type { DnsTable } from '../../net/dns/dns-table.ts'
import { closeUnclaimedSockets } from '../../net/linux/sockets/kept-sockets.ts'
import { type NetworkVips, noVips, planVips } from '../../net/vip/vip.ts'
import type { Clock } from '../base/clock.ts'
import { followResolvers } from '../containers/known-resolvers.ts'
import { ContainerDns, type ContainerNetworkConfig } from './container-dns.ts'
import { GatewayDns } from './gateway-dns.ts'

/** The interval at which failed kernel operations are retried if nothing else changes. */
const retryMs = 5_000
/**
 * The maximum time for deleting conntrack entries without a break. After this time, the loop lets
 * other work run before it continues with the next network namespace.
 */
const forgettingMsMax = 2

export interface ContainerServices {
  /**
   * Installs DNS and VIPs in a container's namespace, replacing anything that an earlier agent left
   * there. Call this function again if the task's namespace or networks change. On failure, it
   * throws with the errno and attaches nothing. If the cause was a lack of descriptors or memory,
   * the installation is also retried every few seconds.
   */
  readonly attach: (place: ContainerNetworkConfig) => Promise<void>
  /** Removes DNS and VIPs from a container. Does nothing if the task is not attached. */
  readonly detach: (taskId: string) => void
  /** Applies a new network state. The rules in all namespaces are up to date when this function returns. */
  readonly setState: (state: OverlayState) => void
  /** The descriptors in the table are valid until the next call of `onChange`. */
  readonly dnsTable: () => DnsTable
  /**
   * Closes the agent's DNS sockets. The VIP maps stay in the namespaces so that running containers keep their
   * connections.
   */
  readonly close: () => Promise<void>
}

export interface ContainerServicesOptions {
  readonly clock: Clock
  readonly log: Log
  /** The path of the host's resolver configuration (default: /etc/resolv.conf). */
  readonly resolvConf?: string
  /** Called when the DNS table may have changed. */
  readonly onChange: () => void
  /** Reports whether another process keeps serving the DNS sockets after `close`. */
  readonly isServedOn: () => boolean
}

export function createContainerServices(options: ContainerServicesOptions): ContainerServices {
  const services = new NodeServices(options)
  return {
    attach: async (place) => services.attach(place),
    detach: (taskId) => services.detach(taskId),
    setState: (state) => services.setState(state),
    dnsTable: () => services.dnsTable(),
    close: async () => services.close(),
  }
}

class NodeServices {
  readonly #options: ContainerServicesOptions
  readonly #clock: Clock
  readonly #resolvers: ReturnType<typeof followResolvers>
  readonly #containers = new Map<string, ContainerDns>()
  /**
   * The containers in which DNS and virtual IPs could not be set up yet. The setup will be retried.
   */
  readonly #waiting = new Map<string, ContainerNetworkConfig>()
  readonly #vips = new Map<NetworkId, NetworkVips>()
  readonly #gateways: GatewayDns
  #state: OverlayState = emptyOverlay
  #cancelRetry: (() => void) | undefined
  #cancelForgetting: (() => void) | undefined
  #isClosed = false

  constructor(options: ContainerServicesOptions) {
    const { clock, log, resolvConf, onChange } = options
    this.#options = options
    this.#clock = clock
    this.#resolvers = followResolvers(clock, onChange, resolvConf)
    this.#gateways = new GatewayDns(log)
  }

  dnsTable(): DnsTable {
    const containers = [...this.#containers.values()].map((container) => container.entry())
    const servers = new Map([...this.#gateways.rows(), ...containers])
    return { networks: this.#state.networks, servers, resolvConf: this.#resolvers.current() }
  }

  attach(place: ContainerNetworkConfig): void {
    this.#waiting.delete(place.taskId)
    try {
      this.#open(place)
    } catch (error) {
      if (hasCode(error, 'unavailable')) this.#waiting.set(place.taskId, place)
      throw error
    } finally {
      this.#noteChange()
    }
  }

  #open(place: ContainerNetworkConfig): void {
    // The new rules replace the old rules in one step, so the old rules do not have to be removed
    // first.
    const before = this.#containers.get(place.taskId)
    const preserved = before?.preserve() ?? []
    before?.leave()
    this.#containers.delete(place.taskId)
    try {
      const container = new ContainerDns({
        place,
        state: this.#state,
        planOf: (id) => this.#vips.get(id)?.plan ?? noVips,
        log: this.#options.log,
      })
      this.#containers.set(place.taskId, container)
    } finally {
      closeUnclaimedSockets(preserved)
    }
  }

  detach(taskId: string): void {
    this.#waiting.delete(taskId)
    this.#containers.get(taskId)?.detach()
    if (this.#containers.delete(taskId)) this.#options.onChange()
  }

  setState(state: OverlayState): void {
    for (const id of changedKeys(this.#state.networks, state.networks)) {
      const network = state.networks.get(id)
      if (network === undefined) this.#vips.delete(id)
      else this.#vips.set(id, planVips(network, this.#vips.get(id)))
    }
    this.#state = state
    for (const container of this.#containers.values()) container.update(state)
    this.#gateways.update(state)
    this.#forgetSoon()
    this.#noteChange()
  }

  close(): void {
    this.#isClosed = true
    this.#cancelRetry?.()
    this.#cancelForgetting?.()
    const isServedOn = this.#options.isServedOn()
    for (const container of this.#containers.values()) container.stop({ isServedOn })
    for (const container of this.#containers.values()) container.leave()
    this.#containers.clear()
    this.#waiting.clear()
    this.#gateways.update(emptyOverlay)
    this.#resolvers.setNeeded(false)
    this.#options.onChange()
  }

  /** Announces a change, and schedules a retry of the failed steps. */
  #noteChange(): void {
    this.#options.onChange()
    this.#resolvers.setNeeded(this.#state.networks.size + this.#containers.size > 0)
    this.#cancelRetry?.()
    this.#cancelRetry = undefined
    const isWhole = [...this.#containers.values()].every(
      ({ hasVips, hasStaleFlows }) => hasVips && !hasStaleFlows,
    )
    if (this.#isClosed || (isWhole && this.#waiting.size === 0 && this.#gateways.isComplete)) return
    this.#cancelRetry = this.#clock.after(retryMs, () => {
      for (const container of this.#containers.values()) container.update(this.#state)
      for (const place of [...this.#waiting.values()]) this.#openAgain(place)
      this.#gateways.update(this.#state)
      this.#forgetSoon()
      this.#noteChange()
    })
  }

  #openAgain(place: ContainerNetworkConfig): void {
    try {
      this.#waiting.delete(place.taskId)
      this.#open(place)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      // Only `unavailable` is retried. Other errors are permanent, and usually mean that the
      // container no longer exists.
      if (hasCode(error, 'unavailable')) this.#waiting.set(place.taskId, place)
    }
  }

  /**
   * Deletes stale conntrack entries, one network namespace at a time. Yields to other work if that
   * takes long.
   */
  #forgetSoon(): void {
    this.#cancelForgetting?.()
    this.#cancelForgetting = undefined
    if (![...this.#containers.values()].some(({ hasStaleFlows }) => hasStaleFlows)) return
    this.#cancelForgetting = this.#clock.after(0, () => {
      const untilMs = this.#clock.steadyMs() + forgettingMsMax
      for (const container of this.#containers.values()) {
        if (!container.forgetFlows()) return
        if (this.#clock.steadyMs() >= untilMs) return this.#forgetSoon()
      }
    })
  }
}
