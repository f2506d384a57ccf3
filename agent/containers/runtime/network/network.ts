// Networks that containers of this node are on: their bridges, subnets and addresses.
//
//   eth0 of the container -- veth -- skep0 (the node's own network) ------- masquerade -- outside
//   eth1                  -- veth -- sk-NETWORK (an overlay's bridge: the agent's overlay keeper)
//
// The container's side is in network-namespace.ts, masquerading in network-rules.ts.

import { formatIp, overlaps, parseCidr, parseIp } from '../../../../core/base/address.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { NetworkId } from '../../../../core/base/id.ts'
import { Netlink } from '../../../../net/linux/netlink/netlink.ts'
import { RT_TABLE_MAIN } from '../../../../net/linux/netlink/route.ts'
import { setSysctl } from '../../../../net/linux/sysctl.ts'

/** A network that containers can be on. */
export interface RuntimeNetwork {
  /** Absent for the node's own. */
  readonly id?: NetworkId
  /** Somebody made it for this node alone; absent for overlays. */
  readonly local?: LocalNetwork
  readonly name: string
  readonly bridge: string
  readonly mtu: number
  readonly isInternal: boolean
  /** CIDR, with the address of the bridge. */
  readonly subnets: readonly { readonly subnet: string; readonly gateway: string }[]
}

export interface LocalNetwork {
  readonly createdAtMs: number
  readonly labels: Readonly<Record<string, string>>
  readonly options: Readonly<Record<string, string>>
  /** CIDR: containers get addresses from here alone. */
  readonly range?: string
}

/** A container's place on one. */
export interface RuntimeEndpoint {
  readonly network: RuntimeNetwork
  /** Without prefix, IPv4 first. */
  readonly addresses: readonly string[]
  readonly mac: string
}

/** Of `docker network create --opt`. */
export const mtuOption = 'com.docker.network.driver.mtu'

/** The node's own network, for containers that are on no other. */
const ownBridge = 'skep0'
/** The first of these that nobody on this host uses. */
const ownSubnets = [...Array.from({ length: 15 }, (_, index) => `172.${17 + index}`), '192.168']

/** Makes the bridge ready for containers; false where it was. */
export function createBridgeNetwork(network: RuntimeNetwork): boolean {
  const { bridge, subnets, isInternal } = network
  const netlink = new Netlink()
  let isChanged = false
  try {
    const mtu = mtuOf(network, netlink)
    const found = netlink.link(bridge)
    const link = found ?? netlink.addBridge({ name: bridge, mac: '02:42:53:4b:45:50', mtu })
    // Or a container could tell this host that it is its router.
    isChanged = setSysctl(`net/ipv6/conf/${bridge}/accept_ra`, '0')
    for (const { subnet, gateway } of subnets) {
      const cidr = `${gateway}/${subnet.split('/')[1]}`
      if (netlink.ensureAddress({ index: link.index, cidr })) isChanged = true
    }
    // The bridge of an overlay is the overlay keeper's.
    const hasOtherMtu = !isOverlay(network) && link.mtu !== mtu
    if (!link.isUp || hasOtherMtu) {
      netlink.setLink({ index: link.index, isUp: true, ...(hasOtherMtu ? { mtu } : {}) })
      isChanged = true
    }
  } finally {
    netlink.close()
  }
  if (isInternal) return isChanged
  // Clients on this host reach published ports at 127.0.0.1 too; the rules keep containers from it.
  return setSysctl(`net/ipv4/conf/${bridge}/route_localnet`, '1') || isChanged
}

function isOverlay({ id, local }: RuntimeNetwork): boolean {
  return id !== undefined && local === undefined
}

/**
 * The largest packet of a network. Where nobody has asked for one it is no larger than what this host's own
 * way outside takes: who answers a container may never hear that his packets are too large.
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

/** Ports of such a bridge that lost it: they name it as long as they live. Returns how many had. */
export function attachPorts(bridges: readonly string[]): number {
  const netlink = new Netlink()
  try {
    const links = netlink.links()
    const indexes = new Map(links.map(({ name, index }) => [name, index]))
    const lost = links.flatMap(({ index, kind, master, alias = '' }) => {
      const bridge = bridges.includes(alias) ? indexes.get(alias) : undefined
      return kind !== 'veth' || master !== undefined || bridge === undefined
        ? []
        : [{ index, master: bridge }]
    })
    for (const port of lost) netlink.setLink(port)
    return lost.length
  } finally {
    netlink.close()
  }
}

/** Takes the host's addresses from an overlay's bridge; a bridge of the node alone goes altogether. */
export function removeBridgeNetwork(network: RuntimeNetwork): void {
  const netlink = new Netlink()
  try {
    const link = netlink.link(network.bridge)
    if (link === undefined) return
    if (network.id === undefined || network.local !== undefined) {
      netlink.removeLink(link.index)
      return
    }
    for (const { subnet, gateway } of network.subnets) {
      netlink.removeAddress({ index: link.index, cidr: `${gateway}/${subnet.split('/')[1]}` })
    }
  } finally {
    netlink.close()
  }
}

/** The node's own network, on a subnet that leads nowhere yet. Throws failed-precondition. */
export function chooseOwnNetwork(others: readonly RuntimeNetwork[] = []): RuntimeNetwork {
  return ownNetworkOn(chooseSubnet(others))
}

export function ownNetworkOn(subnet: RuntimeNetwork['subnets'][number]): RuntimeNetwork {
  return { name: 'bridge', bridge: ownBridge, mtu: 1500, isInternal: false, subnets: [subnet] }
}

/** One that no route of this host and none of these networks has. Throws failed-precondition. */
export function chooseSubnet(others: readonly RuntimeNetwork[]): RuntimeNetwork['subnets'][number] {
  const netlink = new Netlink()
  try {
    const routes = netlink
      .routes({ version: 4 })
      .map(({ destination }) => destination)
      .filter((destination) => !destination.startsWith('0.0.0.0/'))
    const taken = [...routes, ...others.flatMap(subnetsOf)]
    const prefix = ownSubnets.find(
      (each) => !taken.some((other) => overlap(`${each}.0.0/16`, other)),
    )
    if (prefix !== undefined) return { subnet: `${prefix}.0.0/16`, gateway: `${prefix}.0.1` }
    const text = `no subnet is free for containers: all of ${ownSubnets.join(', ')} are in use`
    throw new CodedError('failed-precondition', text)
  } finally {
    netlink.close()
  }
}

/** Those of IPv4, in CIDR form. */
export function subnetsOf({ subnets }: RuntimeNetwork): readonly string[] {
  return subnets.map(({ subnet }) => subnet).filter((subnet) => !subnet.includes(':'))
}

/** True for two subnets in CIDR form that have an address in common. */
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

/** The next address of a subnet that is not taken, from the one after `last` on. */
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
  for (let step = 0n; step < count; step++) {
    const address = formatIp({ version: 4, value: first + ((start + step) % count) })
    if (address !== subnet.gateway && !taken.has(address)) return address
  }
  throw new CodedError(
    'resource-exhausted',
    `no address is free in ${network.local?.range ?? subnet.subnet}`,
  )
}

/** Removes a link of this host. Fine when there is none. */
export function removeLink(name: string): void {
  const netlink = new Netlink()
  try {
    netlink.removeLink(name)
  } finally {
    netlink.close()
  }
}
