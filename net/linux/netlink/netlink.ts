// Reads and changes the links, addresses, routes, rules and neighbors of one network namespace. It
// replaces the `ip` and `bridge` programs.
//
// An instance stays bound to the namespace in which it was created (see `inNamespace`). Each call
// is one kernel request and takes about 50 us. A failed request changes nothing and throws the
// kernel's error. Use `hasErrno` to check for codes such as EEXIST and ENOENT.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { hasErrno } from '../../native/ffi.ts'
import { inNamespace } from '../namespace.ts'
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
  encodeFloatingAddress,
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
/**
 * The number of entries per batch. Each has about 50 bytes, so a batch easily fits into the
 * socket's buffer.
 */
const batchMax = 1_000

export class Netlink {
  readonly #socket: NetlinkSocket

  /** Opens a socket in the thread's current network namespace. Throws `unavailable`. */
  constructor() {
    this.#socket = new NetlinkSocket(NETLINK_ROUTE)
  }

  /** Closes the socket. It is safe to call this twice. */
  close(): void {
    this.#socket.close()
  }

  // Links

  /**
   * Returns the network devices that match the filter. The kernel's result is filtered again here,
   * because the kernel ignores the filter if it does not know the requested device type.
   */
  links(filter: LinkFilter = {}): readonly Link[] {
    const encoded = { header: linkHeader({}), attributes: encodeLinkFilter(filter) }
    return this.#socket
      .dump('list links', requestOf(RTM_GETLINK, 0, encoded))
      .map(decodeLink)
      .filter(({ kind }) => filter.kind === undefined || kind === filter.kind)
      .filter(({ master }) => filter.master === undefined || master === filter.master)
  }

  /** Returns the link with this name or index, or undefined if it does not exist. */
  link(which: string | number): Link | undefined {
    const header = linkHeader(typeof which === 'number' ? { index: which } : {})
    const attributes = typeof which === 'number' ? [] : encodeLinkName(which)
    const request = requestOf(RTM_GETLINK, 0, { header, attributes })
    const bodies = unless('ENODEV', () => this.#socket.request(`get link ${which}`, request))
    const [body] = bodies ?? []
    return body === undefined ? undefined : decodeLink(body)
  }

  /** Creates a link and returns it. Throws with EEXIST if the name is in use. */
  addLink(link: NewLink): Link {
    const what = `add ${link.kind} ${link.name}`
    const header = linkHeader({ isUp: link.isUp })
    this.#request(what, RTM_NEWLINK, createNew, { header, attributes: encodeNewLink(link) })
    // A link that was created in another namespace cannot be queried through this socket.
    const made = link.namespaceFd === undefined ? this.link(link.name) : undefined
    return made ?? { ...unseen, name: link.name, kind: link.kind }
  }

  /**
   * Creates a bridge. Specify a MAC address. Otherwise the bridge uses the lowest MAC address among
   * its ports, so its address can change.
   */
  addBridge(bridge: LinkChange & BridgeOptions & { readonly name: string }): Link {
    const { ageingSeconds, hasMulticastSnooping, hasStp, ...link } = bridge
    const options = {
      ...defined({ ageingSeconds, hasMulticastSnooping, hasStp }),
    }
    return this.addLink({ ...link, kind: 'bridge', bridge: options })
  }

  /** Creates a veth pair. If `peerNamespaceFd` is given, the peer is created in that namespace. */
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

  /** Creates a macvlan link in another namespace. Throws `failed-precondition` if that is impossible here. */
  addMacvlan({
    parent,
    ...link
  }: LinkChange & {
    readonly name: string
    readonly parent: string
    readonly namespaceFd: number
  }): void {
    const macvlanParent = this.link(parent)?.index
    if (macvlanParent === undefined)
      throw new CodedError('failed-precondition', `the interface ${parent} does not exist`)
    // The kernel may require the name to be free in this namespace too, so the link is renamed there.
    const name = 'skep-macvlan'
    if (!unless('ENOTSUP', () => this.addLink({ ...link, name, kind: 'macvlan', macvlanParent })))
      throw new CodedError(
        'failed-precondition',
        'the kernel lacks macvlan: load the module macvlan',
      )
    inNamespace(link.namespaceFd, () =>
      withNetlink((inside) =>
        inside.setLink({ index: inside.link(name)?.index ?? 0, name: link.name }),
      ),
    )
  }

  /** Removes a link by name or index. Returns false if the link did not exist. */
  removeLink(which: string | number): boolean {
    const header = linkHeader(typeof which === 'number' ? { index: which } : {})
    const attributes = typeof which === 'number' ? [] : encodeLinkName(which)
    return this.#remove(`remove link ${which}`, RTM_DELLINK, { header, attributes }, 'ENODEV')
  }

  /** Changes a link. If the link does not exist, throws an error with the errno ENODEV. */
  setLink(change: LinkChange & { readonly index: number }): void {
    const { index, isUp } = change
    const encoded = {
      header: linkHeader({ index, isUp }),
      attributes: encodeLinkChange(change),
    }
    this.#request(`change link ${index}`, RTM_NEWLINK, 0, encoded)
  }

  /**
   * Changes the settings of a bridge port. Throws with ENOTSUP if the link is not attached to a
   * bridge.
   */
  setBridgePort(change: Partial<BridgePort> & { readonly index: number }): void {
    const header = bridgePortHeader(change.index)
    const encoded = { header, attributes: encodeBridgePort(change) }
    this.#request(`change bridge port ${change.index}`, RTM_SETLINK, 0, encoded)
  }

  // Addresses

  /** Returns the addresses of one link, or of all links if no index is given. */
  addresses(index?: number): readonly LinkAddress[] {
    const request = requestOf(RTM_GETADDR, 0, { header: dumpHeader('address'), attributes: [] })
    return this.#socket
      .dump('list addresses', request)
      .flatMap((body) => decodeAddress(body) ?? [])
      .filter((address) => index === undefined || address.index === index)
  }

  /**
   * Adds an address to a link. `hasNoDad` skips IPv6 duplicate address detection. Throws with
   * EEXIST if the link already has the address.
   */
  addAddress(address: {
    readonly index: number
    readonly cidr: string
    readonly hasNoDad?: boolean
  }): void {
    const what = `add address ${address.cidr} to link ${address.index}`
    this.#request(what, RTM_NEWADDR, createNew, encodeAddress(address))
  }

  /** Adds an address if it is missing. Returns false if the link already had it. */
  ensureAddress(address: { readonly index: number; readonly cidr: string }): boolean {
    try {
      this.addAddress({ ...address, hasNoDad: true })
      return true
    } catch (error) {
      if (hasErrno(error, 'EEXIST')) return false
      throw error
    }
  }

  /** Adds an address that expires, or renews its lifetime (see `encodeFloatingAddress`). */
  holdFloatingAddress(address: Parameters<typeof encodeFloatingAddress>[0]): void {
    const what = `add address ${address.cidr} to link ${address.index}`
    this.#request(what, RTM_NEWADDR, createOrReplace, encodeFloatingAddress(address))
  }

  /** Removes an address. Returns false if the link did not have it. */
  removeAddress(address: { readonly index: number; readonly cidr: string }): boolean {
    const what = `remove address ${address.cidr} from link ${address.index}`
    return this.#remove(what, RTM_DELADDR, encodeAddress(address), 'EADDRNOTAVAIL')
  }

  // Routes and rules

  /** Returns the routes, optionally restricted to one table or one IP version. */
  routes(options: { readonly version?: 4 | 6; readonly table?: number } = {}): readonly Route[] {
    const header = dumpHeader('route', options.version)
    return this.#socket
      .dump('list routes', requestOf(RTM_GETROUTE, 0, { header, attributes: [] }))
      .flatMap(decodeRoutes)
      .filter((route) => options.table === undefined || route.table === options.table)
  }

  /** Adds a route, or replaces the route with the same destination, table and priority. */
  addRoute(route: RouteChange): void {
    const what = `add route to ${route.destination}`
    this.#request(what, RTM_NEWROUTE, createOrReplace, encodeRoute(route))
  }

  /** Removes a route. Returns false if the route did not exist. */
  removeRoute(route: RouteChange): boolean {
    const what = `remove route to ${route.destination}`
    return this.#remove(what, RTM_DELROUTE, encodeRoute(route), 'ESRCH')
  }

  /** Returns the IPv4 and IPv6 policy rules in order of priority. */
  rules(): readonly Rule[] {
    const request = requestOf(RTM_GETRULE, 0, { header: dumpHeader('rule'), attributes: [] })
    return this.#socket.dump('list rules', request).flatMap((body) => decodeRule(body) ?? [])
  }

  /** Adds a rule. Throws with EEXIST if an identical rule exists. */
  addRule(rule: Rule): void {
    this.#request(`add rule for table ${rule.table}`, RTM_NEWRULE, createNew, encodeNewRule(rule))
  }

  /** Removes the first matching rule. Returns false if no rule matched. */
  removeRule(rule: Rule): boolean {
    const what = `remove rule for table ${rule.table}`
    return this.#remove(what, RTM_DELRULE, encodeRule(rule), 'ENOENT')
  }

  // Neighbours and forwarding

  /** Returns the neighbors of one link, or of all links if no index is given. */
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

  /**
   * Adds or replaces neighbor entries, which are permanent by default. If an entry fails, the earlier entries
   * remain.
   */
  setNeighbors(neighbors: readonly NeighborEntry[]): void {
    const requests = neighbors.map((neighbor) =>
      requestOf(RTM_NEWNEIGH, createOrReplace, encodeNeighbor(neighbor)),
    )
    this.#requestAll('set neighbors', requests)
  }

  /** Removes a neighbor entry. Returns false if the entry did not exist. */
  removeNeighbor(neighbor: { readonly index: number; readonly ip: string }): boolean {
    const what = `remove neighbor ${neighbor.ip} of link ${neighbor.index}`
    return this.#remove(what, RTM_DELNEIGH, encodeNeighbor(neighbor), 'ENOENT')
  }

  /** Returns the forwarding table of a bridge. */
  fdb(bridge: number): readonly FdbEntry[] {
    const request = requestOf(RTM_GETNEIGH, 0, encodeNeighborDump({ bridge }))
    const what = `list forwarding table of bridge ${bridge}`
    // The kernel's reply also contains the address lists of the bridge's ports. They are not
    // forwarding entries of the bridge, so they are filtered out.
    return this.#socket
      .dump(what, request)
      .flatMap((body) => decodeFdb(body) ?? [])
      .filter((entry) => entry.master === bridge)
  }

  /** Adds or replaces permanent forwarding entries. If an entry fails, the earlier entries remain. */
  setFdbs(entries: readonly ForwardingEntry[]): void {
    const requests = entries.map((entry) =>
      requestOf(RTM_NEWNEIGH, createOrReplace, encodeFdb(entry)),
    )
    this.#requestAll('set forwarding entries', requests)
  }

  /** Removes a forwarding entry. Returns false if the entry did not exist. */
  removeFdb(entry: ForwardingEntry): boolean {
    const what = `remove forwarding entry ${entry.mac} of link ${entry.index}`
    return this.#remove(what, RTM_DELNEIGH, encodeFdb(entry), 'ENOENT')
  }

  #request(what: string, type: number, flags: number, encoded: Encoded): void {
    this.#socket.request(what, requestOf(type, flags, encoded))
  }

  #requestAll(what: string, requests: readonly NetlinkRequest[]): void {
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

/** Runs `act` with a socket in the thread's current namespace. */
export function withNetlink<T>(act: (netlink: Netlink) => T): T {
  const netlink = new Netlink()
  try {
    return act(netlink)
  } finally {
    netlink.close()
  }
}

/** Maps an IP address to a MAC address on a link. */
export interface NeighborEntry {
  readonly index: number
  readonly ip: string
  readonly mac: string
  readonly isPermanent?: boolean
}

/** Maps a MAC address to a bridge port or, with `destination`, to a remote VXLAN host. */
export interface ForwardingEntry {
  readonly index: number
  readonly mac: string
  readonly destination?: string
}

type Encoded = Pick<NetlinkRequest, 'header' | 'attributes'>

/**
 * Placeholder values for a network device that was created in another namespace, where this socket
 * cannot query it.
 */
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

/** Runs `act`, and returns undefined if it fails with the named errno. */
function unless<T>(name: string, act: () => T): T | undefined {
  try {
    return act()
  } catch (error) {
    if (hasErrno(error, name)) return undefined
    throw error
  }
}
