// Reads this node's addresses and routes from the kernel, so that the node can report them to the
// managers.
//
// The subnet allocator avoids everything that is reported, so that an overlay never hides a
// network that the node uses. Routes of the agent's own overlay devices are excluded.

import { isRemoteUnicast, parseIp } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { type NetworkDescription, type NodeRoute, surroundingsMax } from '../../core/object/node.ts'
import { widestRoutes } from '../../core/object/node-routes.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import type { Link } from '../../net/linux/netlink/link.ts'
import { type Netlink, withNetlink } from '../../net/linux/netlink/netlink.ts'
import { type Route, RT_TABLE_MAIN } from '../../net/linux/netlink/route.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import { isDockerVeth, isOwnLink } from '../base/own-links.ts'
import { knownResolvers } from '../containers/known-resolvers.ts'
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

/** An access point drops the frames of a second MAC address, and a bridge or bond takes those of its ports. */
export function canBeParent(link: Link): boolean {
  const { name, mac, master, isLoopback } = link
  if (mac === undefined || isLoopback || master !== undefined) return false
  // A container's link has no bridge for a moment, which must not change the node's description.
  if (isContainerLink(name) || isOwnLink(link) || isDockerVeth(name)) return false
  return !readTextIfAny(`/sys/class/net/${name}/uevent`).includes('DEVTYPE=wlan')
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
  return withNetlink((netlink) => {
    const links = netlink.links()
    const names = new Map(links.map((link) => [link.index, link.name]))
    const { advertised, ...rest } = facts
    const reachable = netlink
      .addresses()
      .filter(({ scope, isFloating }) => scope === 'global' && isFloating !== true)
      .filter(({ index }) => !isContainerLink(names.get(index) ?? ''))
      .map(({ cidr }) => cidr.split('/', 1)[0] ?? '')
    const addresses = [...new Set([advertised, ...reachable])]
    const all = netlink.routes().filter(({ index = 0 }) => !isOverlayLink(names.get(index) ?? ''))
    const routesOf = (isWanted: (table: number) => boolean): readonly NodeRoute[] =>
      distinct(all.filter(({ table }) => isWanted(table)).flatMap((each) => routesIn(each, names)))
    const tables = policyTables(netlink)
    const policyRoutes = widestRoutes(
      routesOf((table) => tables.has(table)),
      surroundingsMax,
    )
    return {
      ...rest,
      addresses: addresses.slice(0, addressesMax),
      interfaces: links
        .filter(canBeParent)
        .map(({ name }) => name)
        .sort()
        .slice(0, surroundingsMax),
      routes: routesOf((table) => table === RT_TABLE_MAIN),
      ...defined({
        moreAddresses: reported(addresses.slice(addressesMax)),
        gateways: reported(all.flatMap(({ gateway }) => gateway ?? [])),
        resolvers: reported(knownResolvers()),
        policyRoutes: policyRoutes.length === 0 ? undefined : policyRoutes,
      }),
    }
  })
}

/** Returns the tables, other than the main table, in which the kernel looks up every packet. */
function policyTables(netlink: Netlink): ReadonlySet<number> {
  try {
    const general = netlink
      .rules()
      .filter(
        ({ source, mark, inputInterface }) => (source ?? mark ?? inputInterface) === undefined,
      )
    return new Set(general.map(({ table }) => table).filter((table) => table !== RT_TABLE_MAIN))
  } catch (error) {
    // The kernel was built without policy routing.
    if (hasErrno(error, 'ENOTSUP', 'EAFNOSUPPORT')) return new Set()
    throw error
  }
}

/** Returns the addresses that a network could cover in a stable order, or undefined for none. */
function reported(texts: readonly string[]): readonly string[] | undefined {
  const usable = [...new Set(texts)].filter((text) => {
    const ip = parseIp(text)
    return ip !== undefined && isRemoteUnicast(ip) && !text.startsWith('fe80:')
  })
  return usable.length === 0 ? undefined : usable.sort().slice(0, surroundingsMax)
}

/**
 * Returns the route in the form that is reported, or nothing for routes that are ignored, such as
 * the default route.
 */
function routesIn(route: Route, names: ReadonlyMap<number, string>): readonly NodeRoute[] {
  const { destination, type, index } = route
  const name = names.get(index ?? 0) ?? ''
  if (type !== 'unicast' || destination.endsWith('/0') || /^f[ef]/.test(destination)) return []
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
