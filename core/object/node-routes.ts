// Finds the routes of a node that conflict with an overlay network. A node must not join an overlay
// network that overlaps one of the node's local networks. Otherwise the node would lose access
// either to the containers or to the other machines on that local network.

import { type Cidr, overlaps, parseCidr } from '../base/address.ts'
import { limits } from '../base/limits.ts'
import { memoized } from '../base/maps.ts'
import type { Network } from './network.ts'
import type { NetworkDescription, Node, NodeRoute } from './node.ts'

export interface OccupiedSubnet {
  readonly subnet: Cidr
  /** A description for messages, such as "10.0.1.0/24 on eth0". */
  readonly text: string
}

/** Matches Skep's own interfaces, which are the bridges of overlay networks. */
const ownInterface = /^s[kt]-/
/**
 * The shortest prefix that counts as a local network. A route with a shorter prefix is a default
 * route: either 0.0.0.0/0, or one of the two /1 routes that a VPN sets.
 */
const prefixMin = 8
/** The usual size of a site's network. Clouds give a network a /16, and an IPv6 site has a /48. */
export const sitePrefix = { 4: 16, 6: 48 } as const
/** The usual size of a subnet, and of a cluster network. */
const subnetPrefix = { 4: 24, 6: 64 } as const
const unroutable = ['127.0.0.0/8', '169.254.0.0/16', '224.0.0.0/4', '::1/128', 'fe80::/10']
  .concat('0.0.0.0/8', 'ff00::/8')
  .flatMap((text) => parseCidr(text) ?? [])

/**
 * Caches the parsed routes, which are read whenever a network is created or assigned to a node.
 * Node descriptions are immutable, so the cache never becomes stale.
 */
const known = new WeakMap<NetworkDescription, readonly OccupiedSubnet[]>()

/** Returns the node's routes with which no overlay network may overlap. */
export function routesOf(node: Node): readonly OccupiedSubnet[] {
  const network = node.description?.network
  if (network === undefined) return []
  const found = known.get(network) ?? readRoutes(network.routes)
  known.set(network, found)
  return found
}

/** Reports whether the range contains unspecified, loopback, link-local or multicast addresses. */
export function isUnroutable(range: Cidr): boolean {
  return unroutable.some((each) => overlaps(each, range))
}

/** Parses the routes with which a network can conflict, and omits the others. */
export function readRoutes(routes: readonly NodeRoute[]): readonly OccupiedSubnet[] {
  return routes.flatMap(({ destination, interface: name }) => {
    const subnet = parseCidr(destination)
    if (subnet === undefined || subnet.prefix < prefixMin || ownInterface.test(name)) return []
    if (isUnroutable(subnet)) return []
    return [{ subnet, text: `${destination} on ${name}` }]
  })
}

/**
 * Reduces a node's routes to those that the managers store. Irrelevant routes are dropped. If too many
 * routes remain, as on a router with a full internet routing table, only the widest routes are kept.
 */
export function condensedRoutes(network: NetworkDescription): NetworkDescription {
  return { ...network, routes: widestRoutes(network.routes, limits.nodeRoutesMax) }
}

/** Reports whether a route is wider than the network of a site, as the routes of VPNs often are. */
export function isWideRoute({ ip, prefix }: Cidr): boolean {
  return prefix < sitePrefix[ip.version]
}

/**
 * Returns at most `countMax` routes that can conflict with a network. A route inside another is left
 * out only if both are wide, or if it leads to one host of a subnet, because such routes come and go.
 * Any other route can take the traffic of a network that the wider route leaves alone.
 */
export function widestRoutes(routes: readonly NodeRoute[], countMax: number): readonly NodeRoute[] {
  const sorted = [...readRoutes(routes)].sort(
    (a, b) => a.subnet.prefix - b.subnet.prefix || (a.text < b.text ? -1 : 1),
  )
  const hides = (outer: Cidr, inner: Cidr): boolean =>
    overlaps(outer, inner) &&
    (isWideRoute(inner) ||
      outer.prefix === inner.prefix ||
      (inner.prefix === (inner.ip.version === 4 ? 32 : 128) &&
        outer.prefix >= subnetPrefix[outer.ip.version]))
  const kept: OccupiedSubnet[] = []
  for (const route of sorted) {
    if (kept.length === countMax) break
    if (!kept.some(({ subnet }) => hides(subnet, route.subnet))) kept.push(route)
  }
  return kept.map(({ text }) => {
    const [destination = '', name = ''] = text.split(' on ')
    return { destination, interface: name }
  })
}

/** Returns the subnets of a list of address pools. */
export const parseSubnets = memoized((pools: Network['ipam']): readonly Cidr[] =>
  pools.flatMap(({ subnet = '' }) => parseCidr(subnet) ?? []),
)

/** Returns the allocated subnets of a network. */
export function subnetsOf({ ipam }: Network): readonly Cidr[] {
  return parseSubnets(ipam)
}

/** Returns the node's route that overlaps the network, or undefined if there is no conflict. */
export function conflictingRoute(node: Node, network: Network): OccupiedSubnet | undefined {
  const own = subnetsOf(network)
  return routesOf(node).find((route) => own.some((subnet) => overlaps(subnet, route.subnet)))
}
