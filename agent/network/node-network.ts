// Reads this node's addresses and routes from the kernel, so that the node can report them to the
// managers.
//
// The subnet allocator avoids the reported routes, so that an overlay never hides a network that
// the node is connected to. Routes of the agent's own overlay devices are excluded.

import type { NetworkDescription, NodeRoute } from '../../core/object/node.ts'
import { Netlink } from '../../net/linux/netlink/netlink.ts'
import { type Route, RT_TABLE_MAIN } from '../../net/linux/netlink/route.ts'
import { isOverlayLink } from './overlay-links.ts'

/**
 * The maximum number of addresses that a node reports. More addresses would not make the node
 * easier to reach.
 */
const addressesMax = 8
/**
 * Matches the container bridges of Docker and Skep. Their addresses are only meaningful on the
 * local node.
 */
const engineLinks = /^(docker\d+|br-[0-9a-f]{12}|docker_gwbridge|skep\d+)$/

/** Reports whether an interface belongs to a container network. */
export function isContainerLink(name: string): boolean {
  return isOverlayLink(name) || engineLinks.test(name)
}

/**
 * Reads the node's current addresses and routes. Throws `unavailable` if the kernel does not
 * support netlink.
 */
export function readNodeNetwork(
  facts: Pick<NetworkDescription, 'port' | 'hasAes' | 'missing' | 'dataPathAddress'> & {
    /** The node's advertised address, without a port. */
    readonly advertised: string
  },
): NetworkDescription {
  const netlink = new Netlink()
  try {
    const names = new Map(netlink.links().map((link) => [link.index, link.name]))
    const { advertised, ...rest } = facts
    const reachable = netlink
      .addresses()
      .filter(({ scope, isFloating }) => scope === 'global' && isFloating !== true)
      .filter(({ index }) => !isContainerLink(names.get(index) ?? ''))
      .map(({ cidr }) => cidr.split('/', 1)[0] ?? '')
    const addresses = [...new Set([advertised, ...reachable])].slice(0, addressesMax)
    const routes = netlink
      .routes({ table: RT_TABLE_MAIN })
      .flatMap((route) => routesIn(route, names))
    return { ...rest, addresses, routes: distinct(routes) }
  } finally {
    netlink.close()
  }
}

/**
 * Returns the route in the form that is reported, or nothing for routes that are ignored, such as
 * the default route.
 */
function routesIn(route: Route, names: ReadonlyMap<number, string>): readonly NodeRoute[] {
  const { destination, type, index } = route
  const name = names.get(index ?? 0) ?? ''
  const isOther = type !== 'unicast' || isOverlayLink(name)
  if (isOther || destination.endsWith('/0') || /^f[ef]/.test(destination)) return []
  return [{ destination, interface: name }]
}

/**
 * Removes duplicates and sorts the routes, so that an unchanged routing table gives an identical
 * report.
 */
function distinct(routes: readonly NodeRoute[]): readonly NodeRoute[] {
  const byKey = new Map(routes.map((route) => [`${route.destination} ${route.interface}`, route]))
  return [...byKey].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, route]) => route)
}
