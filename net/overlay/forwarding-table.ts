// The forwarding table (FDB) of one network. For each MAC address, it records the node that hosts
// it and the IP addresses that it may use. Every outbound and inbound frame is checked against the
// table, so a container cannot spoof another container's address.
//
//   from a container                from a peer
//     | is the source MAC local?      | is the source MAC on that peer?
//     | does it own the source IP?    | does it own the source IP?
//     v                               v
//   known MAC     -> forward        local or multicast MAC -> deliver to the TAP
//   ARP, ND       -> reply          anything else          -> drop
//   multicast MAC -> flood
//   anything else -> drop
//
// The kernel's bridge makes the same checks between containers on one node. Gateway addresses are
// local to each node, so traffic for them is never forwarded.

import { type Ip, parseIp, parseMac } from '../../core/base/address.ts'
import {
  arpBytes,
  arpOperation,
  ethernetBytes,
  etherType,
  icmp6Type,
  ip6HeaderBytes,
  ip6Key,
  ipProtocol,
  isGroupMac,
  isLinkLocal,
  linkLocalKey,
  neighborBytes,
  readMac,
} from './ethernet.ts'

/**
 * The number that represents the local node. The forwarding table identifies the node of each
 * endpoint by a number. The caller assigns the numbers of other nodes.
 */
export const ownNode = 0

export interface TableEndpoint {
  readonly mac: number
  readonly owner: number
  readonly ip4: readonly number[]
  /**
   * The IPv6 addresses in the form of `ip6Key`, including the link-local address derived from the
   * MAC address.
   */
  readonly ip6: readonly string[]
}

/** The location of a frame in memory, and the node that sent it. */
export interface OwnedFrame {
  readonly view: DataView
  readonly at: number
  readonly length: number
  readonly owner: number
}

/** The reason why a frame is dropped. */
export type DropReason =
  | 'truncated'
  | 'spoofed-mac'
  | 'spoofed-address'
  | 'unknown-destination'
  | 'guarded'
  | 'not-forwarded'

/**
 * What to do with an Ethernet frame. After 'forward', the forwarding table's `target` field holds
 * the destination node. After 'answer', its `asked` field holds the endpoint whose MAC address was
 * requested.
 */
export type ForwardingVerdict = 'forward' | 'flood' | 'answer' | 'deliver' | DropReason

/** The EtherTypes of VLAN-tagged frames, which the data plane never forwards. */
const tagged: ReadonlySet<number> = new Set([0x8100, 0x88a8, 0x9100])

/** The endpoints of one network. */
export class ForwardingTable {
  /**
   * The node that hosts the destination MAC address. It is set when a frame check returns
   * 'forward'.
   */
  target = ownNode
  /**
   * The endpoint whose MAC address was requested by an ARP or neighbor discovery message. This
   * field is set when the check of a frame returns 'answer'.
   */
  asked: TableEndpoint | undefined
  readonly #byMac = new Map<number, TableEndpoint>()
  readonly #byIp4 = new Map<number, TableEndpoint>()
  readonly #byIp6 = new Map<string, TableEndpoint>()
  readonly #counts = new Map<number, number>()
  readonly #guarded4 = new Set<number>()
  readonly #guarded6 = new Set<string>()

  constructor(guarded: readonly string[]) {
    for (const text of guarded) {
      const ip = parseIp(text)
      if (ip?.version === 4) this.#guarded4.add(Number(ip.value))
      else if (ip !== undefined) this.#guarded6.add(keyOf(ip))
    }
  }

  /**
   * Adds an endpoint, or replaces the endpoint with the same MAC address. Invalid addresses are
   * ignored.
   */
  set(entry: {
    readonly mac: string
    readonly addresses: readonly string[]
    readonly owner: number
  }): void {
    const mac = macNumber(entry.mac)
    if (mac === undefined) return
    this.remove(entry.mac)
    const ips = entry.addresses.flatMap((text) => parseIp(text) ?? [])
    const endpoint: TableEndpoint = {
      mac,
      owner: entry.owner,
      ip4: ips.filter((ip) => ip.version === 4).map((ip) => Number(ip.value)),
      ip6: [...ips.filter((ip) => ip.version === 6).map(keyOf), linkLocalKey(mac)],
    }
    this.#byMac.set(mac, endpoint)
    for (const ip of endpoint.ip4) this.#byIp4.set(ip, endpoint)
    for (const ip of endpoint.ip6) this.#byIp6.set(ip, endpoint)
    this.#counts.set(endpoint.owner, (this.#counts.get(endpoint.owner) ?? 0) + 1)
  }

  remove(mac: string): void {
    const number = macNumber(mac)
    const endpoint = number === undefined ? undefined : this.#byMac.get(number)
    if (endpoint === undefined) return
    this.#byMac.delete(endpoint.mac)
    // An IP address may have been reassigned to another endpoint in the meantime, so its entry is
    // deleted only if it still refers to this endpoint.
    for (const ip of endpoint.ip4) if (this.#byIp4.get(ip) === endpoint) this.#byIp4.delete(ip)
    for (const ip of endpoint.ip6) if (this.#byIp6.get(ip) === endpoint) this.#byIp6.delete(ip)
    const left = (this.#counts.get(endpoint.owner) ?? 1) - 1
    if (left === 0) this.#counts.delete(endpoint.owner)
    else this.#counts.set(endpoint.owner, left)
  }

  clear(): void {
    for (const table of [this.#byMac, this.#byIp4, this.#byIp6, this.#counts]) table.clear()
  }

  /** Returns the nodes that have endpoints in this network, including this node. */
  owners(): Iterable<number> {
    return this.#counts.keys()
  }

  hasOwner(owner: number): boolean {
    return this.#counts.has(owner)
  }

  /** Decides what to do with a frame from a local container. */
  checkOutbound(view: DataView, at: number, length: number): ForwardingVerdict {
    const source = this.#source({ view, at, length, owner: ownNode })
    if (typeof source === 'string') return source
    const type = view.getUint16(at + 12)
    const destination = readMac(view, at)
    if (type === etherType.arp) return this.#checkArp(view, at, source)
    if (type === etherType.ip6 && isNeighborDiscovery(view, at, length)) {
      return this.#checkNeighborDiscovery({ view, at, length, source })
    }
    if (isGroupMac(destination)) return 'flood'
    const endpoint = this.#byMac.get(destination)
    if (endpoint === undefined || endpoint.owner === ownNode) return 'unknown-destination'
    if (this.#isGuarded(view, at, type)) return 'guarded'
    this.target = endpoint.owner
    return 'forward'
  }

  /** Checks a frame from a peer, and returns 'deliver' or the reason for dropping it. */
  checkInbound(frame: OwnedFrame): ForwardingVerdict {
    const { view, at, length } = frame
    const source = this.#source(frame)
    if (typeof source === 'string') return source
    const type = view.getUint16(at + 12)
    // Each node uses its own forwarding table to answer ARP and neighbor discovery requests, so a
    // peer has no reason to send such packets.
    if (type === etherType.arp) return 'not-forwarded'
    if (type === etherType.ip6 && isNeighborDiscovery(view, at, length)) return 'not-forwarded'
    const destination = readMac(view, at)
    if (!isGroupMac(destination) && this.#byMac.get(destination)?.owner !== ownNode) {
      return 'unknown-destination'
    }
    return this.#isGuarded(view, at, type) ? 'guarded' : 'deliver'
  }

  /**
   * Returns the endpoint that sent the frame, or a drop reason if the source MAC or IP address is
   * spoofed.
   */
  #source(frame: OwnedFrame): TableEndpoint | DropReason {
    const { view, at, length } = frame
    if (length < ethernetBytes) return 'truncated'
    const endpoint = this.#byMac.get(readMac(view, at + 6))
    if (endpoint === undefined || endpoint.owner !== frame.owner) return 'spoofed-mac'
    const type = view.getUint16(at + 12)
    if (type === etherType.ip4) {
      if (length < ethernetBytes + 20) return 'truncated'
      const ip = view.getUint32(at + 26)
      return ip === 0 || endpoint.ip4.includes(ip) ? endpoint : 'spoofed-address'
    }
    if (type === etherType.ip6) {
      if (length < ethernetBytes + ip6HeaderBytes) return 'truncated'
      return this.#ownsIp6(endpoint, view, at + 22) ? endpoint : 'spoofed-address'
    }
    if (type === etherType.arp) {
      if (length < ethernetBytes + arpBytes) return 'truncated'
      const ip = view.getUint32(at + 28)
      const isOwn =
        readMac(view, at + 22) === endpoint.mac && (ip === 0 || endpoint.ip4.includes(ip))
      return isOwn ? endpoint : 'spoofed-address'
    }
    return type < 0x600 || tagged.has(type) ? 'not-forwarded' : endpoint
  }

  #ownsIp6(endpoint: TableEndpoint, view: DataView, at: number): boolean {
    const key = ip6Key(view, at)
    if (endpoint.ip6.includes(key) || key === '0,0,0,0') return true
    // A container is allowed to choose additional link-local addresses, but must not use the
    // address of another container.
    return isLinkLocal(view, at) && !this.#byIp6.has(key)
  }

  #checkArp(view: DataView, at: number, source: TableEndpoint): ForwardingVerdict {
    if (view.getUint16(at + 20) !== arpOperation.request) return 'not-forwarded'
    return this.#answerFor(this.#byIp4.get(view.getUint32(at + 38)), source)
  }

  #checkNeighborDiscovery(frame: {
    readonly view: DataView
    readonly at: number
    readonly length: number
    readonly source: TableEndpoint
  }): ForwardingVerdict {
    const { view, at, length } = frame
    const icmpAt = at + ethernetBytes + ip6HeaderBytes
    if (view.getUint8(icmpAt) !== icmp6Type.neighborSolicitation) return 'not-forwarded'
    if (length < ethernetBytes + ip6HeaderBytes + 24) return 'truncated'
    return this.#answerFor(this.#byIp6.get(ip6Key(view, icmpAt + 8)), frame.source)
  }

  /**
   * Decides whether to reply to an ARP or neighbor discovery request. A request for a local
   * container gets no reply here, because that container replies itself over the bridge.
   */
  #answerFor(endpoint: TableEndpoint | undefined, source: TableEndpoint): ForwardingVerdict {
    if (endpoint === undefined) return 'unknown-destination'
    if (endpoint === source || endpoint.owner === ownNode) return 'not-forwarded'
    this.asked = endpoint
    return 'answer'
  }

  #isGuarded(view: DataView, at: number, type: number): boolean {
    if (type === etherType.ip4) return this.#guarded4.has(view.getUint32(at + 30))
    if (type !== etherType.ip6 || this.#guarded6.size === 0) return false
    return this.#guarded6.has(ip6Key(view, at + 38))
  }
}

/**
 * Reports whether the frame is an IPv6 neighbor or router discovery message (RFC 4861). Such
 * messages are valid only within one network segment.
 */
function isNeighborDiscovery(view: DataView, at: number, length: number): boolean {
  const icmpAt = at + ethernetBytes + ip6HeaderBytes
  if (view.getUint8(at + 20) !== ipProtocol.icmp6 || length < icmpAt - at + 4) return false
  const type = view.getUint8(icmpAt)
  return type >= icmp6Type.routerSolicitation && type <= icmp6Type.redirect
}

/**
 * The size of a neighbor solicitation with the source address option, which is also the size of the
 * reply.
 */
export const solicitationBytes = ethernetBytes + ip6HeaderBytes + neighborBytes

function keyOf(ip: Ip): string {
  const word = (shift: bigint): number => Number((ip.value >> shift) & 0xffff_ffffn)
  return [96n, 64n, 32n, 0n].map(word).join(',')
}

function macNumber(text: string): number | undefined {
  return parseMac(text)?.reduce((sum, byte) => sum * 256 + byte, 0)
}
