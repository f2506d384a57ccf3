// Container DNS: names in one container. A DNS server and the maps of VIPs, placed into its network namespace from
// outside, and kept as the networks' state says.
//
//   attach:  sockets on 127.0.0.53, redirect to them, maps      one synchronous visit
//   update:  a batch of changes, then the flows of who is gone  two more
//   detach:  all of it removed
//
// Four descriptors stay open: the namespace, two sockets, and the socket to netfilter, whose closing
// makes the kernel wait until all processors have seen the last change (some 10 ms). Where nf_tables is missing there is
// neither redirect nor map: the sockets then have port 53, and services are answered by their tasks.

import { existsSync } from 'node:fs'
import { parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NetworkId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { memoized } from '../../core/base/maps.ts'
import type { NetworkState, OverlayNetwork, OverlayState } from '../../core/dispatch/overlay.ts'
import {
  dnsHost,
  dnsPort,
  gatewayBatch,
  passMark,
  redirectBatch,
  removeRedirect,
} from '../../net/dns/redirect.ts'
import type { DnsResponder } from '../../net/dns/responder.ts'
import { type DnsServer, serveDns } from '../../net/dns/server.ts'
import type { ZoneView } from '../../net/dns/zone.ts'
import { closeNamespace, inNamespace, openNamespace } from '../../net/linux/namespace.ts'
import {
  deleteFlows,
  deleteFlowsBy,
  type FlowFilter,
  listFlows,
} from '../../net/linux/netlink/conntrack.ts'
import { NETLINK_NETFILTER, NetlinkSocket } from '../../net/linux/netlink/netlink-socket.ts'
import { Nftables, type NftOperation } from '../../net/linux/netlink/nftables.ts'
import { localAddress, openTcpListener, openUdpSocket } from '../../net/linux/sockets/socket.ts'
import type { SocketAddress } from '../../net/linux/sockets/socket-address.ts'
import { closeFd, hasErrno } from '../../net/native/ffi.ts'
import { joinPlans, type VipPlan } from '../../net/vip/vip.ts'
import { strayFlows } from '../../net/vip/vip-flows.ts'
import { removeVips, vipBatch } from '../../net/vip/vip-rules.ts'
import { vipStep } from '../../net/vip/vip-step.ts'

/** Where a container is, and what it is on. */
export interface ServicePlace {
  /** Id of the task, or of the attachment: the id of its endpoints. */
  readonly taskId: string
  /** Path of its network namespace: "/proc/PID/ns/net". */
  readonly netns: string
  readonly networks: readonly NetworkId[]
  /**
   * Resolvers that the container was given (`--dns`) for foreign names; they are asked from its
   * namespace. Without, or if all of them are ourselves, the host's are asked.
   */
  readonly resolvers?: readonly string[]
  /** Domains that its short names are looked for in (`--dns-search`). Absent: the host's. */
  readonly search?: readonly string[]
  /** It is on networks of the engine's own too, whose names only the engine's resolver knows. */
  readonly hasEngineNames?: boolean
}

export interface ContainerDnsOptions {
  readonly place: ServicePlace
  readonly state: OverlayState
  /** The VIPs of a network, as the newest state has them. */
  readonly planOf: (id: NetworkId) => VipPlan
  readonly log: Log
  /** Makes the function that answers what is asked here. */
  readonly respond: (view: () => ZoneView) => DnsResponder
}

/** Bound, for serveDns. */
export interface DnsSockets {
  readonly datagramFd: number
  readonly streamFd: number
}

export class ContainerDns {
  readonly place: ServicePlace
  readonly respond: DnsResponder
  readonly #log: Log
  readonly #planOf: ContainerDnsOptions['planOf']
  readonly #namespace: number
  /** For nftables and conntrack. */
  readonly #netfilter: NetlinkSocket | undefined
  readonly #server: DnsServer
  #networks: readonly NetworkState[]
  /** What the namespace's maps hold, for each of its networks; undefined: nobody knows, or there are none. */
  #plans: readonly VipPlan[] | undefined
  /** Flows to tasks that are gone, not forgotten yet. */
  #stale: readonly FlowFilter[] = []
  /** Gateways whose port 53 is ours in the namespace; undefined: there is no redirect. */
  #gateways: readonly string[] | undefined
  /** What was refused last, and why. */
  readonly #refusals = new Map<string, string>()
  #isStopped = false
  #isClosed = false

  /**
   * Enters the namespace and puts all in place, but for what nftables refuses there. Throws with
   * the errno (ENOENT: no such namespace; EPERM) and leaves nothing open then.
   */
  constructor(options: ContainerDnsOptions) {
    const { place, state, log } = options
    this.place = place
    this.#log = log
    this.#planOf = options.planOf
    this.#networks = networksOf(place, state)
    const opened = openInside(place.netns)
    this.#namespace = opened.namespace
    this.#netfilter = opened.netfilter
    const respond = options.respond(() => this.view())
    this.respond = respond
    try {
      this.#server = serveDns({
        ...this.#enter(),
        respond: (query, { transport }) => respond(query, transport),
        log,
      })
    } catch (error) {
      this.#closeInside()
      throw error
    }
  }

  /** What is known here at this moment. Maps that do not stand are no reason to wait. */
  view(): ZoneView {
    return { networks: this.#networks, hasVips: this.hasVips }
  }

  /** The maps stand, and are as the state wants them. */
  get hasVips(): boolean {
    return this.#plans !== undefined
  }

  /**
   * A UDP socket in the namespace, bound to the host's address, that the redirect lets pass; who
   * asks for it closes it.
   */
  openDatagramFd(host: string): number {
    if (this.#isStopped) throw new CodedError('unavailable', 'the container was detached')
    const address = { host, port: 0, mark: passMark }
    return inNamespace(this.#namespace, () => openUdpSocket(address))
  }

  /** There are flows to be forgotten. */
  get hasStaleFlows(): boolean {
    return this.#stale.length > 0
  }

  /**
   * Forgets the flows to tasks that are gone. Where there are any it takes the kernel some milliseconds, more than all
   * else, so that it is a step of its own: do it soon after each update. False where that was refused,
   * which is logged: do it again later.
   */
  forgetFlows(): boolean {
    const filters = this.#stale
    this.#stale = []
    if (this.#isStopped || filters.length === 0) return true
    // Who has come back meanwhile keeps what it has been given since.
    const isGone = ({ originalDestination = '', replySource = '' }: FlowFilter): boolean =>
      this.#plans?.some((plan) => plan.get(originalDestination)?.backends.includes(replySource)) !==
      true
    const isDone = this.#try('flows', () => {
      deleteFlowsBy(this.#socket(), filters.filter(isGone))
    })
    if (!isDone) this.#stale = filters
    return isDone
  }

  /**
   * Brings redirect and maps to a new state of the networks. What nftables refuses is logged and
   * tried again at the next call.
   */
  update(state: OverlayState): void {
    const networks = networksOf(this.place, state)
    const isSame =
      networks.length === this.#networks.length &&
      networks.every((network, index) => network === this.#networks[index])
    if (this.#isStopped || (isSame && this.hasVips)) return
    this.#networks = networks
    this.#setGateways()
    this.#setMaps()
  }

  /**
   * Closes the sockets, and removes redirect and maps from a container that goes on. Those of one
   * that has ended go with its namespace, and nobody waits for that. Safe to call twice.
   */
  detach(): void {
    this.#stop(existsSync(this.place.netns) ? [...removeRedirect, ...removeVips] : [])
    this.#closeInside()
  }

  /**
   * Stops answering, for an agent that ends while the container goes on: the maps stay, for the
   * flows. Then leave; many do the one first and then the other, and wait for the kernel once.
   */
  stop(): void {
    this.#stop(removeRedirect)
  }

  /** Stops, and closes what is left. Safe to call twice. */
  leave(): void {
    this.#stop(removeRedirect)
    this.#closeInside()
  }

  #stop(operations: readonly NftOperation[]): void {
    if (this.#isStopped) return
    this.#isStopped = true
    this.#server.close()
    for (const operation of operations) {
      this.#try('remove', () => this.#run([operation]))
    }
  }

  #closeInside(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#netfilter?.close()
    closeNamespace(this.#namespace)
  }

  // in the namespace

  #enter(): DnsSockets {
    const open = (port: number): DnsSockets =>
      inNamespace(this.#namespace, () => openDnsSockets({ host: dnsHost, port }))
    const sockets = open(0)
    try {
      if (this.#redirect(sockets)) return sockets
      closeFd(sockets.datagramFd)
      closeFd(sockets.streamFd)
      return open(dnsPort)
    } finally {
      this.#setMaps()
    }
  }

  #redirect({ datagramFd, streamFd }: DnsSockets): boolean {
    const gateways = this.#redirectedGateways()
    const udpPort = localAddress(datagramFd).port
    const tcpPort = localAddress(streamFd).port
    const isDone = this.#try('redirect', () => {
      this.#run(redirectBatch({ udpPort, tcpPort, gateways }))
    })
    if (isDone) this.#gateways = gateways
    return isDone
  }

  /** None where the engine's resolver, which asks them, is asked by us: that would be a loop. */
  #redirectedGateways(): readonly string[] {
    return this.place.hasEngineNames === true ? [] : gatewaysOf(this.#networks)
  }

  #setGateways(): void {
    const before = this.#gateways
    if (before === undefined) return
    const gateways = this.#redirectedGateways()
    const isDone = this.#try('redirect', () => this.#run(gatewayBatch(before, gateways)))
    if (isDone) this.#gateways = gateways
  }

  #setMaps(): void {
    const before = this.#plans
    const next = this.place.networks.map(this.#planOf)
    const isDone = this.#try('maps', () => {
      if (before === undefined) return this.#makeMaps(next)
      const { operations, flows } = vipStep(before, next)
      this.#run(operations)
      this.#stale = [...this.#stale, ...flows]
    })
    this.#plans = isDone ? next : undefined
  }

  /** Anew, whatever was there. */
  #makeMaps(plans: readonly VipPlan[]): void {
    this.#run(vipBatch(undefined, plans))
    inNamespace(this.#namespace, () => {
      deleteFlows(...strayFlows(listFlows(), joinPlans(plans), this.#networks))
    })
  }

  #run(operations: readonly NftOperation[]): void {
    new Nftables(this.#socket()).run(operations)
  }

  #socket(): NetlinkSocket {
    if (this.#netfilter !== undefined) return this.#netfilter
    throw new CodedError('unavailable', 'this kernel has no nf_tables; load or build it in')
  }

  /** False for what was refused, which is logged once for each reason. */
  #try(what: string, act: () => void): boolean {
    try {
      act()
      this.#refusals.delete(what)
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      if (this.#refusals.get(what) === error.message) return false
      this.#refusals.set(what, error.message)
      const level = what === 'remove' ? 'debug' : 'warn'
      this.#log(level, 'names.refused', { task: this.place.taskId, what, reason: error.message })
      return false
    }
  }
}

/** The namespace, and a socket to netfilter in it. Throws with the errno and leaves nothing open. */
function openInside(path: string): {
  readonly namespace: number
  readonly netfilter: NetlinkSocket | undefined
} {
  const namespace = openNamespace(path)
  try {
    return { namespace, netfilter: inNamespace(namespace, openNetfilter) }
  } catch (error) {
    closeNamespace(namespace)
    throw error
  }
}

/** Undefined where the kernel does not even have such a socket. */
function openNetfilter(): NetlinkSocket | undefined {
  try {
    return new NetlinkSocket(NETLINK_NETFILTER)
  } catch (error) {
    if (hasErrno(error, 'EPROTONOSUPPORT', 'EAFNOSUPPORT')) return undefined
    throw error
  }
}

/**
 * Opens both in the thread's present namespace, bound whether or not the address is there yet. Throws
 * with the errno and leaves nothing open.
 */
export function openDnsSockets(at: SocketAddress): DnsSockets {
  const address = { ...at, isFreeBind: true }
  const datagramFd = openUdpSocket(address)
  try {
    return { datagramFd, streamFd: openTcpListener(address) }
  } catch (error) {
    closeFd(datagramFd)
    throw error
  }
}

function networksOf({ networks }: ServicePlace, state: OverlayState): readonly NetworkState[] {
  return networks.flatMap((id) => state.networks.get(id) ?? [])
}

/** The IPv4 gateways of networks. */
export function gatewaysOf(networks: readonly NetworkState[]): readonly string[] {
  return [...new Set(networks.flatMap(({ network }) => gatewaysOfOne(network)))]
}

const gatewaysOfOne = memoized(({ subnets }: OverlayNetwork) =>
  subnets.map(({ gateway }) => gateway).filter((gateway) => parseIp(gateway)?.version === 4),
)
