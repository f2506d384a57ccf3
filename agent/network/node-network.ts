// Node network: what a node reports of the networks around it, read from the kernel.
//
// Its routes are what the allocator keeps off, so that an overlay never hides a network that the
// node is on; what the agent has made itself is none of them.

import type { NetworkDescription, NodeRoute } from '../../core/object/node.ts'
import { Netlink } from '../../net/linux/netlink/netlink.ts'
import { type Route, RT_TABLE_MAIN } from '../../net/linux/netlink/route.ts'
import { isOverlayLink } from './overlay-links.ts'

/** More would not make a node easier to find. */
const addressesMax = 8
/** Bridges of containers, Docker's and ours: their addresses mean something else on every node. */
const engineLinks = /^(docker\d+|br-[0-9a-f]{12}|docker_gwbridge|skep\d+)$/

/** Reads it anew. Throws unavailable where the kernel has no netlink. */
export function readNodeNetwork(
  facts: Pick<NetworkDescription, 'port' | 'hasAes' | 'missing' | 'dataPathAddress'> & {
    /** Its advertised address, without port. */
    readonly advertised: string
  },
): NetworkDescription {
  const netlink = new Netlink()
  try {
    const names = new Map(netlink.links().map((link) => [link.index, link.name]))
    const { advertised, ...rest } = facts
    const reachable = netlink
      .addresses()
      .filter(({ scope, index }) => {
        const name = names.get(index) ?? ''
        return scope === 'global' && !isOverlayLink(name) && !engineLinks.test(name)
      })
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

/** A network that the node has a route to; not the default route, which leads to all others. */
function routesIn(route: Route, names: ReadonlyMap<number, string>): readonly NodeRoute[] {
  const { destination, type, index } = route
  const name = names.get(index ?? 0) ?? ''
  const isOther = type !== 'unicast' || isOverlayLink(name)
  if (isOther || destination.endsWith('/0') || /^f[ef]/.test(destination)) return []
  return [{ destination, interface: name }]
}

/** In a fixed order, so that what has not changed reads the same. */
function distinct(routes: readonly NodeRoute[]): readonly NodeRoute[] {
  const byKey = new Map(routes.map((route) => [`${route.destination} ${route.interface}`, route]))
  return [...byKey].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, route]) => route)
}
