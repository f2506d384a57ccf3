// Container services: names and VIPs on this node, for each container that is on an overlay
// network. The one state of the networks goes to all of them.
//
//   overlay keeper --attach, detach, setState--> ContainerDns, one for each namespace
//                                            \-> GatewayDns, at each network's gateway
//
//   question in a namespace                      --> its container's zone
//   question at a gateway, from an address there --> the same; until that container is attached,
//                                                    a VIP is held, up to 0.5 s
//
// All that is placed in a namespace is changed in the same step as what is answered there, so no
// container hears of a VIP for which it has no map.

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
import { type Asker, createResponder, type DnsResponder } from '../../net/dns/responder.ts'
import type { ZoneView } from '../../net/dns/zone.ts'
import { type NetworkVips, noVips, planVips } from '../../net/vip/vip.ts'
import type { Clock } from '../base/clock.ts'
import { ContainerDns, gatewaysOf, type ServicePlace } from './container-dns.ts'
import { GatewayDns } from './gateway-dns.ts'
import { hostResolvConf } from './host-resolvers.ts'

/** How often what the kernel refused is tried again, when nothing else changes. */
const retryMs = 5_000
/** For so long flows are forgotten in one more namespace, before other work has its turn. */
const forgettingMsMax = 2

export interface ContainerServices {
  /**
   * Puts names and VIPs into a container's namespace, also after an earlier agent; a second time
   * for the same task means a new namespace or other networks. Throws with the errno, and then
   * nothing is attached; for want of descriptors or memory it is tried again every few seconds.
   */
  readonly attach: (place: ServicePlace) => Promise<void>
  /** Takes them away again. Fine for a task that is not attached. */
  readonly detach: (taskId: string) => void
  /** What the networks are now; when it returns, all namespaces have it. */
  readonly setState: (state: OverlayState) => void
  /** Ends the service. Maps stay in the namespaces, for the flows of containers that live on. */
  readonly close: () => Promise<void>
}

export interface ContainerServicesOptions {
  readonly clock: Clock
  readonly log: Log
  /** Where the host's resolvers stand (default: /etc/resolv.conf). */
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

type Asking = Pick<ServicePlace, 'taskId' | 'resolvers' | 'search' | 'hasEngineNames'>

/** Of a container, these lead to us. */
const redirected: ReadonlySet<string> = new Set(usualResolvers)

/** A container that asks at a gateway, and is not attached yet. */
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
  /** Those that could not be attached yet. */
  readonly #waiting = new Map<string, ServicePlace>()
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

  attach(place: ServicePlace): void {
    // What the namespace holds is made anew in one step; there is no need to take it away before.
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

  #open(place: ServicePlace): void {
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

  #openAgain(place: ServicePlace): void {
    try {
      this.#waiting.delete(place.taskId)
      this.#open(place)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      // For any other reason it would fail for ever: mostly the container is gone.
      if (hasCode(error, 'unavailable')) this.#waiting.set(place.taskId, place)
    }
  }

  /** One namespace after the other, with other work between those that take long. */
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

  // questions

  #makeResponder(asker: Pick<Asker, 'view' | 'whenVipsStand'>, place: Asking): DnsResponder {
    const whole: Asker = {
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
   * The engine's resolver for a container that is on the engine's networks too; then those it was
   * given, else the host's; never ourselves, which would be a loop.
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
   * What answers the container that an endpoint at a gateway belongs to. Who asks there may be the
   * engine's resolver, so that one is not asked back.
   */
  #responderOf(id: string): DnsResponder {
    const known = this.#unattached.get(id)
    if (known !== undefined) return known.respond
    const isAttached = Promise.withResolvers<void>()
    const view = (): ZoneView =>
      this.#containers.get(id)?.view() ?? { networks: this.#networksOf(id), hasVips: true }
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

/** False for a container that is on internal networks alone: nothing of it goes outside. */
function hasOutside({ networks }: ZoneView): boolean {
  return networks.length === 0 || networks.some(({ network }) => !network.isInternal)
}
