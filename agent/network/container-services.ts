// Provides DNS and virtual IPs (VIPs) to every container on this node that is attached to an
// overlay network. All containers share one copy of the network state.
//
//   overlay keeper --attach, detach, setState--> ContainerDns, one for each namespace
//                                            \-> GatewayDns, at each network's gateway
//
// A query inside a namespace is answered from that container's zone. A query at a gateway is
// answered from the zone of the container that has the source address. Until that container is
// attached, a response that contains a VIP is delayed for up to 0.5 s.
//
// A namespace's maps and its DNS records change in the same step, so a container never resolves a
// VIP for which it has no map.

import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NetworkId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { changedKeys, memoized } from '../../core/base/maps.ts'
import { type Random, seededRandom } from '../../core/base/random.ts'
import { emptyOverlay, type OverlayState } from '../../core/dispatch/overlay.ts'
import { Forwarder, type Resolver } from '../../net/dns/forward.ts'
import { dnsPort, engineResolver, usualResolvers } from '../../net/dns/redirect.ts'
import { normalDomains, type ResolvConf } from '../../net/dns/resolv-conf.ts'
import { createResponder, type DnsResponder, type QuerySource } from '../../net/dns/responder.ts'
import type { ZoneView } from '../../net/dns/zone.ts'
import { type NetworkVips, noVips, planVips } from '../../net/vip/vip.ts'
import type { Clock } from '../base/clock.ts'
import { ContainerDns, type ContainerNetworkConfig, gatewaysOf } from './container-dns.ts'
import { GatewayDns } from './gateway-dns.ts'
import { hostResolvConf } from './host-resolvers.ts'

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
  /** Applies a new network state. All namespaces are up to date when this function returns. */
  readonly setState: (state: OverlayState) => void
  /**
   * Stops serving DNS. The VIP maps stay in the namespaces so that running containers keep their
   * connections.
   */
  readonly close: () => Promise<void>
}

export interface ContainerServicesOptions {
  readonly clock: Clock
  readonly log: Log
  /** The path of the host's resolver configuration (default: /etc/resolv.conf). */
  readonly resolvConf?: string
}

export function createContainerServices(options: ContainerServicesOptions): ContainerServices {
  const services = new NodeServices(options)
  return {
    attach: async (place) => services.attach(place),
    detach: (taskId) => services.detach(taskId),
    setState: (state) => services.setState(state),
    close: async () => services.close(),
  }
}

type Asking = Pick<ContainerNetworkConfig, 'taskId' | 'resolvers' | 'search' | 'hasEngineNames'>

/** The resolver addresses whose DNS traffic is redirected to this agent inside a container. */
const redirected: ReadonlySet<string> = new Set(usualResolvers)

/**
 * A container that sends DNS queries to a network's gateway address before the agent has set up DNS
 * in its namespace.
 */
interface UnattachedContainer {
  readonly respond: DnsResponder
  readonly isAttached: PromiseWithResolvers<void>
}

class NodeServices {
  readonly #clock: Clock
  readonly #log: Log
  readonly #random: Random
  readonly #forwarder: Forwarder
  readonly #hostResolvConf: () => ResolvConf
  readonly #containers = new Map<string, ContainerDns>()
  /**
   * The containers in which DNS and virtual IPs could not be set up yet. The setup will be retried.
   */
  readonly #waiting = new Map<string, ContainerNetworkConfig>()
  readonly #unattached = new Map<string, UnattachedContainer>()
  readonly #vips = new Map<NetworkId, NetworkVips>()
  readonly #gateways: GatewayDns
  #state: OverlayState = emptyOverlay
  #cancelRetry: (() => void) | undefined
  #cancelForgetting: (() => void) | undefined
  #isClosed = false

  constructor({ clock, log, resolvConf }: ContainerServicesOptions) {
    this.#clock = clock
    this.#log = log
    this.#random = seededRandom(clock.randomBytes(16))
    this.#forwarder = new Forwarder({ clock })
    this.#hostResolvConf = hostResolvConf({
      steadyMs: clock.steadyMs,
      ...defined({ path: resolvConf }),
    })
    this.#gateways = new GatewayDns({ log, responderOf: (id) => this.#responderOf(id) })
  }

  attach(place: ContainerNetworkConfig): void {
    // The new rules replace the old rules in one step, so the old rules do not have to be removed
    // first.
    this.#containers.get(place.taskId)?.leave()
    this.#containers.delete(place.taskId)
    this.#waiting.delete(place.taskId)
    try {
      this.#open(place)
    } catch (error) {
      if (hasCode(error, 'unavailable')) this.#waiting.set(place.taskId, place)
      throw error
    } finally {
      this.#retryLater()
    }
  }

  #open(place: ContainerNetworkConfig): void {
    const container = new ContainerDns({
      place,
      state: this.#state,
      planOf: (id) => this.#vips.get(id)?.plan ?? noVips,
      log: this.#log,
      respond: (view) => this.#makeResponder({ view, whenVipsStand: () => undefined }, place),
    })
    this.#containers.set(place.taskId, container)
    this.#unattached.get(place.taskId)?.isAttached.resolve()
    this.#unattached.delete(place.taskId)
  }

  detach(taskId: string): void {
    this.#waiting.delete(taskId)
    this.#containers.get(taskId)?.detach()
    this.#containers.delete(taskId)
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
    for (const id of this.#unattached.keys()) {
      if (!this.#isOnAny(id)) this.#unattached.delete(id)
    }
    this.#retryLater()
  }

  close(): void {
    this.#isClosed = true
    this.#cancelRetry?.()
    this.#cancelForgetting?.()
    for (const container of this.#containers.values()) container.stop()
    for (const container of this.#containers.values()) container.leave()
    this.#containers.clear()
    this.#waiting.clear()
    this.#unattached.clear()
    this.#gateways.close()
    this.#forwarder.close()
  }

  #retryLater(): void {
    this.#cancelRetry?.()
    this.#cancelRetry = undefined
    const isWhole = [...this.#containers.values()].every(
      ({ hasVips, hasStaleFlows }) => hasVips && !hasStaleFlows,
    )
    if (this.#isClosed || (isWhole && this.#waiting.size === 0)) return
    this.#cancelRetry = this.#clock.after(retryMs, () => {
      for (const container of this.#containers.values()) container.update(this.#state)
      for (const place of [...this.#waiting.values()]) this.#openAgain(place)
      this.#forgetSoon()
      this.#retryLater()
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

  // Creates the DNS responder for one container.

  #makeResponder(asker: Pick<QuerySource, 'view' | 'whenVipsStand'>, place: Asking): DnsResponder {
    const whole: QuerySource = {
      ...asker,
      forward: (query, transport) =>
        this.#forwarder.ask(query, {
          transport,
          asker: place.taskId,
          resolvers: this.#resolversFor(place),
        }),
      search: () =>
        place.search === undefined ? this.#hostResolvConf().search : normalDomains(place.search),
      mayForward: () => hasOutside(asker.view()),
    }
    const { after } = this.#clock
    return createResponder({ asker: whole, random: this.#random, log: this.#log, after })
  }

  /**
   * Returns the upstream resolvers for a container. The engine's resolver comes first if the
   * container is also on engine networks. The container's own resolvers come next. If the container
   * has none, the host's resolvers are used instead. This agent's addresses are excluded to prevent
   * loops.
   */
  #resolversFor({ taskId, resolvers = [], hasEngineNames = false }: Asking): readonly Resolver[] {
    const gateways = allGateways(this.#state)
    const isOther = (host: string): boolean => !gateways.has(host)
    const ofHost = this.#hostResolvConf().resolvers.filter(isOther)
    const container = this.#containers.get(taskId)
    if (container === undefined) return ofHost.map((host) => ({ host, port: dnsPort }))
    const given = resolvers.filter((host) => isOther(host) && !redirected.has(host))
    const openDatagramFd = (host: string): number => container.openDatagramFd(host)
    return [
      ...(hasEngineNames ? [{ host: engineResolver, port: dnsPort, openDatagramFd }] : []),
      ...given.map((host) => ({ host, port: dnsPort, openDatagramFd })),
      ...(given.length > 0 ? [] : ofHost.map((host) => ({ host, port: dnsPort }))),
    ]
  }

  /**
   * Returns the responder for DNS queries that a container sends to a network's gateway address.
   * These queries are never forwarded to the container engine's resolver. They may have come from
   * that resolver, so forwarding could create a loop.
   */
  #responderOf(id: string): DnsResponder {
    const known = this.#unattached.get(id)
    if (known !== undefined) return known.respond
    const isAttached = Promise.withResolvers<void>()
    const view = (): ZoneView =>
      this.#containers.get(id)?.view() ?? {
        askerId: id,
        networks: this.#networksOf(id),
        hasVips: true,
      }
    const whenVipsStand = (): Promise<void> | undefined =>
      this.#containers.has(id) ? undefined : isAttached.promise
    const respond = this.#makeResponder({ view, whenVipsStand }, { taskId: id })
    this.#unattached.set(id, { respond, isAttached })
    return respond
  }

  #networksOf(id: string): ZoneView['networks'] {
    return [...this.#state.networks.values()].filter(({ endpoints }) => endpoints.has(id))
  }

  #isOnAny(id: string): boolean {
    return this.#networksOf(id).length > 0
  }
}

const allGateways = memoized(
  ({ networks }: OverlayState) => new Set(gatewaysOf([...networks.values()])),
)

/**
 * Reports whether the container may reach external networks. Returns false if all of its networks
 * are internal.
 */
function hasOutside({ networks }: ZoneView): boolean {
  return networks.length === 0 || networks.some(({ network }) => !network.isInternal)
}
