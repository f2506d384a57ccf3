// Links, addresses, routes, rules and neighbours of one network namespace, read and changed: what
// the `ip` and `bridge` programs do, without them.
//
// Held open: opened once in the namespace that it is for (inNamespace), it stays there. Each call is
// one question to the kernel and takes some 50 us. What fails throws the kernel's error with its own
// words (systemError) and has changed nothing; hasErrno tells EEXIST and ENOENT.

import { defined } from '../../../core/base/defined.ts'
import { hasErrno } from '../../native/ffi.ts'
import {
  type BridgeOptions,
  type BridgePort,
  bridgePortHeader,
  decodeLink,
  encodeBridgePort,
  encodeLinkChange,
  encodeLinkFilter,
  encodeLinkName,
  encodeNewLink,
  type Link,
  type LinkChange,
  type LinkFilter,
  linkHeader,
  type NewLink,
  RTM_DELLINK,
  RTM_GETLINK,
  RTM_NEWLINK,
  RTM_SETLINK,
} from './link.ts'
import {
  decodeFdb,
  decodeNeighbor,
  encodeFdb,
  encodeNeighbor,
  encodeNeighborDump,
  type FdbEntry,
  type Neighbor,
  RTM_DELNEIGH,
  RTM_GETNEIGH,
  RTM_NEWNEIGH,
} from './neighbor.ts'
import {
  type NetlinkRequest,
  NLM_F_ACK,
  NLM_F_CREATE,
  NLM_F_EXCL,
  NLM_F_REPLACE,
  NLM_F_REQUEST,
} from './netlink-message.ts'
import { NETLINK_ROUTE, NetlinkSocket } from './netlink-socket.ts'
import {
  decodeAddress,
  decodeRoutes,
  decodeRule,
  dumpHeader,
  encodeAddress,
  encodeNewRule,
  encodeRoute,
  encodeRule,
  type LinkAddress,
  type Route,
  type RouteChange,
  RTM_DELADDR,
  RTM_DELROUTE,
  RTM_DELRULE,
  RTM_GETADDR,
  RTM_GETROUTE,
  RTM_GETRULE,
  RTM_NEWADDR,
  RTM_NEWROUTE,
  RTM_NEWRULE,
  type Rule,
} from './route.ts'

const createNew = NLM_F_CREATE | NLM_F_EXCL
const createOrReplace = NLM_F_CREATE | NLM_F_REPLACE
/** Neighbours that are sent in one piece: some 50 bytes each, far below a socket's buffer. */
const batchMax = 1_000

export class Netlink {
  readonly #socket: NetlinkSocket

  /** Opens one in the thread's present network namespace. Throws unavailable. */
  constructor() {
    this.#socket = new NetlinkSocket(NETLINK_ROUTE)
  }

  /** Safe to call twice. */
  close(): void {
    this.#socket.close()
  }

  // Links

  /** All links of the namespace, or those that fit. The kernel leaves out the others, unless it lacks the kind. */
  links(filter: LinkFilter = {}): readonly Link[] {
    const encoded = { header: linkHeader({}), attributes: encodeLinkFilter(filter) }
    return this.#socket
      .dump('list links', requestOf(RTM_GETLINK, 0, encoded))
      .map(decodeLink)
      .filter(({ kind }) => filter.kind === undefined || kind === filter.kind)
      .filter(({ master }) => filter.master === undefined || master === filter.master)
  }

  /** The link of a name or index; undefined where there is none. */
  link(which: string | number): Link | undefined {
    const header = linkHeader(typeof which === 'number' ? { index: which } : {})
    const attributes = typeof which === 'number' ? [] : encodeLinkName(which)
    const request = requestOf(RTM_GETLINK, 0, { header, attributes })
    const bodies = unless('ENODEV', () => this.#socket.request(`look at link ${which}`, request))
    const [body] = bodies ?? []
    return body === undefined ? undefined : decodeLink(body)
  }

  /** Makes a link and returns it. Throws EEXIST where the name is taken. */
  addLink(link: NewLink): Link {
    const what = `add ${link.kind} ${link.name}`
    const header = linkHeader({ isUp: link.isUp })
    this.#ask(what, RTM_NEWLINK, createNew, { header, attributes: encodeNewLink(link) })
    // Born elsewhere, it cannot be looked at from here.
    const made = link.namespaceFd === undefined ? this.link(link.name) : undefined
    return made ?? { ...unseen, name: link.name, kind: link.kind }
  }

  /** Makes a bridge. Give it a MAC: otherwise it takes its ports' lowest, and changes with them. */
  addBridge(bridge: LinkChange & BridgeOptions & { readonly name: string }): Link {
    const { ageingSeconds, hasMulticastSnooping, hasStp, ...link } = bridge
    const options = {
      ...defined({ ageingSeconds, hasMulticastSnooping, hasStp }),
    }
    return this.addLink({ ...link, kind: 'bridge', bridge: options })
  }

  /** Makes a veth pair; the peer is born in the namespace of `peerNamespaceFd`, if given. */
  addVeth(
    veth: LinkChange & {
      readonly name: string
      readonly peer: string
      readonly peerNamespaceFd?: number
      readonly peerMac?: string
    },
  ): Link {
    const { peer, peerNamespaceFd, peerMac, ...link } = veth
    const peerLink = {
      name: peer,
      ...defined({ namespaceFd: peerNamespaceFd, mac: peerMac, mtu: link.mtu }),
    }
    return this.addLink({ ...link, kind: 'veth', peerLink })
  }

  /** Removes a link by name or index; false where there was none. */
  removeLink(which: string | number): boolean {
    const header = linkHeader(typeof which === 'number' ? { index: which } : {})
    const attributes = typeof which === 'number' ? [] : encodeLinkName(which)
    return this.#remove(`remove link ${which}`, RTM_DELLINK, { header, attributes }, 'ENODEV')
  }

  /** Changes a link. Throws ENODEV where there is none. */
  setLink(change: LinkChange & { readonly index: number }): void {
    const { index, isUp } = change
    const encoded = {
      header: linkHeader({ index, isUp }),
      attributes: encodeLinkChange(change),
    }
    this.#ask(`change link ${index}`, RTM_NEWLINK, 0, encoded)
  }

  /** Changes what a bridge does at one of its ports. Throws ENOTSUP for a link that is no port. */
  setBridgePort(change: Partial<BridgePort> & { readonly index: number }): void {
    const header = bridgePortHeader(change.index)
    const encoded = { header, attributes: encodeBridgePort(change) }
    this.#ask(`change bridge port ${change.index}`, RTM_SETLINK, 0, encoded)
  }

  // Addresses

  /** Addresses of all links, or of one. */
  addresses(index?: number): readonly LinkAddress[] {
    const request = requestOf(RTM_GETADDR, 0, { header: dumpHeader('address'), attributes: [] })
    return this.#socket
      .dump('list addresses', request)
      .flatMap((body) => decodeAddress(body) ?? [])
      .filter((address) => index === undefined || address.index === index)
  }

  /** Gives a link an address; hasNoDad uses an IPv6 one at once. Throws EEXIST if it has it. */
  addAddress(address: {
    readonly index: number
    readonly cidr: string
    readonly hasNoDad?: boolean
  }): void {
    const what = `add address ${address.cidr} to link ${address.index}`
    this.#ask(what, RTM_NEWADDR, createNew, encodeAddress(address))
  }

  /** The same; false where the link has it. */
  ensureAddress(address: { readonly index: number; readonly cidr: string }): boolean {
    try {
      this.addAddress({ ...address, hasNoDad: true })
      return true
    } catch (error) {
      if (hasErrno(error, 'EEXIST')) return false
      throw error
    }
  }

  /** False where the link had no such address. */
  removeAddress(address: { readonly index: number; readonly cidr: string }): boolean {
    const what = `remove address ${address.cidr} from link ${address.index}`
    return this.#remove(what, RTM_DELADDR, encodeAddress(address), 'EADDRNOTAVAIL')
  }

  // Routes and rules

  /** Routes of all tables (or one), both versions (or one). */
  routes(options: { readonly version?: 4 | 6; readonly table?: number } = {}): readonly Route[] {
    const header = dumpHeader('route', options.version)
    return this.#socket
      .dump('list routes', requestOf(RTM_GETROUTE, 0, { header, attributes: [] }))
      .flatMap(decodeRoutes)
      .filter((route) => options.table === undefined || route.table === options.table)
  }

  /** Makes a route, or replaces the one with the same destination, table and priority. */
  addRoute(route: RouteChange): void {
    const what = `add route to ${route.destination}`
    this.#ask(what, RTM_NEWROUTE, createOrReplace, encodeRoute(route))
  }

  /** False where there was none. */
  removeRoute(route: RouteChange): boolean {
    const what = `remove route to ${route.destination}`
    return this.#remove(what, RTM_DELROUTE, encodeRoute(route), 'ESRCH')
  }

  /** Policy rules of both versions, in the order of their priorities. */
  rules(): readonly Rule[] {
    const request = requestOf(RTM_GETRULE, 0, { header: dumpHeader('rule'), attributes: [] })
    return this.#socket.dump('list rules', request).flatMap((body) => decodeRule(body) ?? [])
  }

  /** Adds a rule. Throws EEXIST where the same one is. */
  addRule(rule: Rule): void {
    this.#ask(`add rule for table ${rule.table}`, RTM_NEWRULE, createNew, encodeNewRule(rule))
  }

  /** Removes the first rule that fits; false where there was none. */
  removeRule(rule: Rule): boolean {
    const what = `remove rule for table ${rule.table}`
    return this.#remove(what, RTM_DELRULE, encodeRule(rule), 'ENOENT')
  }

  // Neighbours and forwarding

  /** Neighbours of all links, or of one. */
  neighbors(index?: number): readonly Neighbor[] {
    const request = requestOf(
      RTM_GETNEIGH,
      0,
      encodeNeighborDump(index === undefined ? {} : { index }),
    )
    return this.#socket
      .dump('list neighbors', request)
      .flatMap((body) => decodeNeighbor(body) ?? [])
      .filter((neighbor) => index === undefined || neighbor.index === index)
  }

  /** Writes who has an address, for ever by default; what was known of it is replaced. */
  setNeighbor(neighbor: NeighborEntry): void {
    this.setNeighbors([neighbor])
  }

  /** The same for many, in a few calls. Those before the one that fails are written. */
  setNeighbors(neighbors: readonly NeighborEntry[]): void {
    const requests = neighbors.map((neighbor) =>
      requestOf(RTM_NEWNEIGH, createOrReplace, encodeNeighbor(neighbor)),
    )
    this.#askAll('set neighbors', requests)
  }

  /** False where there was none. */
  removeNeighbor(neighbor: { readonly index: number; readonly ip: string }): boolean {
    const what = `remove neighbor ${neighbor.ip} of link ${neighbor.index}`
    return this.#remove(what, RTM_DELNEIGH, encodeNeighbor(neighbor), 'ENOENT')
  }

  /** The forwarding table of a bridge. */
  fdb(bridge: number): readonly FdbEntry[] {
    const request = requestOf(RTM_GETNEIGH, 0, encodeNeighborDump({ bridge }))
    const what = `list forwarding table of bridge ${bridge}`
    // The kernel adds what the ports themselves listen to.
    return this.#socket
      .dump(what, request)
      .flatMap((body) => decodeFdb(body) ?? [])
      .filter((entry) => entry.master === bridge)
  }

  /** Writes behind which port a MAC is, for ever; where it was before is forgotten. */
  setFdb(entry: ForwardingEntry): void {
    this.setFdbs([entry])
  }

  /** The same for many, in a few calls. Those before the one that fails are written. */
  setFdbs(entries: readonly ForwardingEntry[]): void {
    const requests = entries.map((entry) =>
      requestOf(RTM_NEWNEIGH, createOrReplace, encodeFdb(entry)),
    )
    this.#askAll('set forwarding entries', requests)
  }

  /** False where there was none. */
  removeFdb(entry: ForwardingEntry): boolean {
    const what = `remove forwarding entry ${entry.mac} of link ${entry.index}`
    return this.#remove(what, RTM_DELNEIGH, encodeFdb(entry), 'ENOENT')
  }

  #ask(what: string, type: number, flags: number, encoded: Encoded): void {
    this.#socket.request(what, requestOf(type, flags, encoded))
  }

  #askAll(what: string, requests: readonly NetlinkRequest[]): void {
    for (let at = 0; at < requests.length; at += batchMax) {
      const flags = NLM_F_REQUEST | NLM_F_ACK
      const part = requests.slice(at, at + batchMax)
      const nameOf = (index: number): string => `${what}: entry ${at + index + 1}`
      this.#socket.batch(
        nameOf,
        part.map((request) => ({ ...request, flags: request.flags | flags })),
      )
    }
  }

  #remove(what: string, type: number, encoded: Encoded, absent: string): boolean {
    return (
      unless(absent, () => this.#socket.request(what, requestOf(type, 0, encoded))) !== undefined
    )
  }
}

/** Who has an address, on a link. */
export interface NeighborEntry {
  readonly index: number
  readonly ip: string
  readonly mac: string
  readonly isPermanent?: boolean
}

/** Behind which port a MAC is; with `destination`, behind which host of a vxlan. */
export interface ForwardingEntry {
  readonly index: number
  readonly mac: string
  readonly destination?: string
}

type Encoded = Pick<NetlinkRequest, 'header' | 'attributes'>

/** What is known of a link that was born in another namespace. */
const unseen: Link = {
  index: 0,
  name: '',
  mtu: 0,
  isUp: false,
  hasCarrier: false,
  isLoopback: false,
}

function requestOf(type: number, flags: number, encoded: Encoded): NetlinkRequest {
  return { type, flags, ...encoded }
}

/** Undefined where act fails with the named errno. */
function unless<T>(name: string, act: () => T): T | undefined {
  try {
    return act()
  } catch (error) {
    if (hasErrno(error, name)) return undefined
    throw error
  }
}
