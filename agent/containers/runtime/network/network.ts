// Manages the bridges, subnets and addresses of this node's container networks.
//
//   eth0 of the container -- veth -- skep0 (the default network) -- masquerade -- outside
//   eth1                  -- veth -- sk-NETWORK (an overlay's bridge, managed by the overlay code)
//
// network-namespace.ts sets up the container's side, and network-rules.ts sets up masquerading.

import { formatIp, overlaps, parseCidr, parseIp } from '../../../../core/base/address.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { NetworkId } from '../../../../core/base/id.ts'
import type { JsonRecord } from '../../../../core/base/loose-json.ts'
import type { LanPlace } from '../../../../core/object/lan.ts'
import { lanSideOf } from '../../../../core/object/lan.ts'
import { hasNftFor } from '../../../../net/linux/features.ts'
import { connectedPeers } from '../../../../net/linux/netlink/listening-sockets.ts'
import { type Netlink, withNetlink } from '../../../../net/linux/netlink/netlink.ts'
import { RT_TABLE_MAIN } from '../../../../net/linux/netlink/route.ts'
import { setSysctl } from '../../../../net/linux/sysctl.ts'
import { localBridgeMac } from '../../../base/own-links.ts'
import { knownResolvers } from '../../known-resolvers.ts'
import { choosePrefix, localPrefixes } from './local-subnets.ts'

/** A network that containers can join. */
export interface RuntimeNetwork {
  /** The network's ID. The default network has none. */
  readonly id?: NetworkId
  /** The details of a node-local network that a user created. It is absent for overlays. */
  readonly local?: LocalNetwork
  readonly name: string
  readonly bridge: string
  readonly mtu: number
  readonly isInternal: boolean
  /** The subnets in CIDR notation, each with the bridge's address as its gateway. */
  readonly subnets: readonly { readonly subnet: string; readonly gateway: string }[]
}

export interface LocalNetwork {
  readonly createdAtMs: number
  readonly labels: Readonly<Record<string, string>>
  readonly options: Readonly<Record<string, string>>
  /** The CIDR range from which container addresses are allocated. */
  readonly range?: string
  /** The auxiliary addresses by name, which belong to other machines and are never allocated. */
  readonly reserved?: Readonly<Record<string, string>>
  /** This setting is only shown, because containers can attach to every local network. */
  readonly isAttachable?: boolean
  /** The API's fields of a configuration-only network, which has neither a bridge nor subnets of its own. */
  readonly config?: JsonRecord
}

/** A container's connection to a network. */
export interface RuntimeEndpoint {
  readonly network: RuntimeNetwork
  /** The addresses without prefix length, IPv4 first. */
  readonly addresses: readonly string[]
  readonly mac: string
  /** The parent of a macvlan interface, which takes the place of a veth pair. */
  readonly parent?: string
}

/** Describes a LAN as a network. The runtime neither stores nor configures such a network. */
export function networkOfLan({ networkId, name, pools }: LanPlace): RuntimeNetwork {
  return { id: lanSideOf(networkId), name, bridge: '', mtu: 0, isInternal: false, subnets: pools }
}

/** The option of `docker network create --opt` that sets the MTU. */
export const mtuOption = 'com.docker.network.driver.mtu'

/** The bridge of the default network, which is used by containers that specify no network. */
const ownBridge = 'skep0'

/** Creates and configures a network's bridge. Reports whether anything had to be changed. */
export function createBridgeNetwork(network: RuntimeNetwork): boolean {
  const { bridge, subnets, isInternal } = network
  let isChanged = false
  withNetlink((netlink) => {
    const mtu = mtuOf(network, netlink)
    const found = netlink.link(bridge)
    const link = found ?? netlink.addBridge({ name: bridge, mac: localBridgeMac, mtu })
    // Router advertisements are ignored on the bridge. Otherwise a container could send them and
    // become the host's router.
    isChanged = setSysctl(`net/ipv6/conf/${bridge}/accept_ra`, '0')
    for (const { subnet, gateway } of subnets) {
      const cidr = `${gateway}/${subnet.split('/')[1]}`
      if (netlink.ensureAddress({ index: link.index, cidr })) isChanged = true
    }
    // The overlay code manages the MTU of an overlay's bridge.
    const hasOtherMtu = !isOverlay(network) && link.mtu !== mtu
    if (!link.isUp || hasOtherMtu) {
      netlink.setLink({ index: link.index, isUp: true, ...(hasOtherMtu ? { mtu } : {}) })
      isChanged = true
    }
  })
  if (isInternal || !hasNftFor('filter')) return isChanged
  // This setting makes published ports reachable at 127.0.0.1. The firewall rules prevent
  // containers from reaching the host's 127.0.0.1.
  return setSysctl(`net/ipv4/conf/${bridge}/route_localnet`, '1') || isChanged
}

export function isOverlay({ id, local }: RuntimeNetwork): boolean {
  return id !== undefined && local === undefined
}

/**
 * Returns a network's MTU. Unless the MTU was set explicitly, it is capped at the MTU of the host's
 * default route. With a larger MTU, a remote server could send packets that are too large for that
 * route, and might never learn that they were dropped.
 */
export function mtuOf(network: RuntimeNetwork, netlink: Netlink): number {
  const isAsked = isOverlay(network) || network.local?.options[mtuOption] !== undefined
  if (isAsked) return network.mtu
  const ways = netlink
    .routes({ version: 4, table: RT_TABLE_MAIN })
    .filter(({ destination, index }) => destination === '0.0.0.0/0' && index !== undefined)
    .sort((one, other) => (one.priority ?? 0) - (other.priority ?? 0))
  const link = ways[0]?.index === undefined ? undefined : netlink.link(ways[0].index)
  return Math.min(network.mtu, link?.mtu ?? network.mtu)
}

/**
 * Reattaches veth links that have lost their bridge. Each link's alias holds the name of its
 * bridge. Returns a description of each link, with the index that tells a task from its predecessor.
 */
export function attachPorts(bridges: readonly string[]): readonly string[] {
  return withNetlink((netlink) => {
    const links = netlink.links()
    const indexes = new Map(links.map(({ name, index }) => [name, index]))
    const lost = links.flatMap(({ index, name, kind, master, alias = '' }) => {
      const bridge = bridges.includes(alias) ? indexes.get(alias) : undefined
      return kind !== 'veth' || master !== undefined || bridge === undefined
        ? []
        : [{ index, name, master: bridge }]
    })
    for (const { index, master } of lost) netlink.setLink({ index, master })
    return lost.map(({ index, name }) => `bridge port ${name} (index ${index})`)
  })
}

/**
 * Removes the bridge of a node-local network. For an overlay, only removes the host's addresses
 * from the bridge.
 */
export function removeBridgeNetwork(network: RuntimeNetwork): void {
  withNetlink((netlink) => {
    const link = netlink.link(network.bridge)
    if (link === undefined) return
    if (network.id === undefined || network.local !== undefined) {
      netlink.removeLink(link.index)
      return
    }
    for (const { subnet, gateway } of network.subnets) {
      netlink.removeAddress({ index: link.index, cidr: `${gateway}/${subnet.split('/')[1]}` })
    }
  })
}

/** Returns a default network on an unused subnet. Throws `failed-precondition`. */
export function chooseDefaultNetwork(others: readonly RuntimeNetwork[] = []): RuntimeNetwork {
  return defaultNetworkOn(chooseSubnet(others))
}

export function defaultNetworkOn(subnet: RuntimeNetwork['subnets'][number]): RuntimeNetwork {
  return { name: 'bridge', bridge: ownBridge, mtu: 1500, isInternal: false, subnets: [subnet] }
}

/**
 * Returns a subnet that overlaps neither the host's routes nor the given networks. If possible, it
 * also avoids the host's gateways and resolvers, and the peers of its connections, such as managers
 * and administrators. Throws `failed-precondition`.
 */
export function chooseSubnet(others: readonly RuntimeNetwork[]): RuntimeNetwork['subnets'][number] {
  return withNetlink((netlink) => {
    const routes = netlink.routes({ version: 4 })
    const taken = [...routes.map(({ destination }) => destination), ...others.flatMap(subnetsOf)]
    const named = [...routes.flatMap(({ gateway }) => gateway ?? []), ...knownResolvers()]
    const known = [...named.flatMap((text) => parseIp(text) ?? []), ...connectedPeers()]
    const prefix = choosePrefix(taken, known)
    if (prefix !== undefined) return { subnet: `${prefix}.0.0/16`, gateway: `${prefix}.0.1` }
    const text = `no subnet is available for containers: all of ${localPrefixes.join(', ')} are in use; remove unused networks, or specify --subnet`
    throw new CodedError('failed-precondition', text)
  })
}

/**
 * Throws `conflict` if a subnet overlaps one of the other networks, as Docker does. The kernel would
 * accept both routes, and send the new network's traffic to the older bridge.
 */
export function checkSubnetsFree(network: RuntimeNetwork, others: readonly RuntimeNetwork[]): void {
  for (const { subnet } of network.subnets) {
    const other = others.find(({ subnets }) => subnets.some((each) => overlap(each.subnet, subnet)))
    if (other === undefined) continue
    throw new CodedError(
      'conflict',
      `the subnet ${subnet} of network ${network.name} overlaps network ${other.name}, which still exists on this node: remove the containers that use ${other.name} there`,
    )
  }
}

/** Returns a network's IPv4 subnets in CIDR notation. */
export function subnetsOf({ subnets }: RuntimeNetwork): readonly string[] {
  return subnets.map(({ subnet }) => subnet).filter((subnet) => !subnet.includes(':'))
}

/** Reports whether two subnets in CIDR notation overlap. */
export function overlap(one: string, other: string): boolean {
  const [left, right] = [parseCidr(one), parseCidr(other)]
  return left !== undefined && right !== undefined && overlaps(left, right)
}

interface Range {
  readonly first: bigint
  readonly last: bigint
}

function rangeOf(cidr: string): Range {
  const [address = '', length = '32'] = cidr.split('/')
  const value = parseIp(address)?.value ?? 0n
  const size = 1n << BigInt(32 - Number(length))
  const first = value - (value % size)
  return { first, last: first + size - 1n }
}

/** Returns the next free address of a network, starting after `last`. */
export function nextAddress(
  network: RuntimeNetwork,
  taken: ReadonlySet<string>,
  last: string | undefined,
): string {
  const [subnet] = network.subnets
  if (subnet === undefined) throw new CodedError('internal', `${network.name} has no subnet`)
  const whole = rangeOf(subnet.subnet)
  const range = rangeOf(network.local?.range ?? subnet.subnet)
  const first = range.first === whole.first ? range.first + 1n : range.first
  const count = (range.last === whole.last ? range.last : range.last + 1n) - first
  const start = last === undefined ? 0n : (parseIp(last)?.value ?? first) + 1n - first
  const reserved = [subnet.gateway, ...Object.values(network.local?.reserved ?? {})]
  for (let step = 0n; step < count; step++) {
    const address = formatIp({ version: 4, value: first + ((start + step) % count) })
    if (!reserved.includes(address) && !taken.has(address)) return address
  }
  throw new CodedError(
    'resource-exhausted',
    `no IP address is available in ${network.local?.range ?? subnet.subnet}`,
  )
}

/** Removes a network interface from this host, if it exists. */
export function removeLink(name: string): void {
  withNetlink((netlink) => netlink.removeLink(name))
}
