// Finds the networks whose subnets cover something that a node uses, and decides where such a network
// must not be installed.
//
//   the network covers                         consequence
//   a whole route of the node                  its tasks leave the node (core/schedule/networks.ts)
//   a part of a wider route                    the node gets no first task on the network
//   an address or a gateway of the node        the node gets no new task or container on the network
//   its address for a manager behind NAT       the same
//   the address of every manager               no worker gets one
//   the address of one manager                 no manager gets one
//   a resolver, or a policy route              it is only reported
//
// Tasks also leave if the network covers a needed address within a route of the size of a site.
// Everything that a worker reports can exclude only that worker.

import { type Cidr, firstIp, formatCidr, formatIp, lastIp, overlaps } from '../base/address.ts'
import type { NodeId } from '../base/id.ts'
import { memoized } from '../base/maps.ts'
import { fixedAddressesOf } from '../object/fixed-address.ts'
import type { Network } from '../object/network.ts'
import { hasLeft, type Node, nodeName } from '../object/node.ts'
import {
  conflictingRoute,
  isWideRoute,
  type OccupiedSubnet,
  routesOf,
  subnetsOf,
} from '../object/node-routes.ts'
import { linksOf, type Surrounding, surroundingsOf } from '../object/surroundings.ts'
import type { View } from './view.ts'

export interface Collision {
  readonly network: Network
  readonly subnet: Cidr
  readonly node: Node
  readonly covered: Surrounding
}

/** Returns the first collision of each of the networks with each node. */
export function findCollisions(view: View, networks: readonly Network[]): readonly Collision[] {
  if (networks.length === 0) return []
  const overlapping = indexSubnets(networks)
  const nodes = view.all('node').filter((node) => !hasLeft(node))
  return nodes.flatMap((node) => {
    const found = new Map<Network, Collision>()
    for (const covered of surroundingsOf(node)) {
      for (const { network, subnet } of overlapping(covered.subnet)) {
        if (found.has(network) || isServedBy(view, network, covered)) continue
        found.set(network, { network, subnet, node, covered })
      }
    }
    return [...found.values()]
  })
}

/** Describes the node's side of a collision, as in "the gateway 10.0.0.1 of node n2". */
export function formatCovered({ node, covered }: Pick<Collision, 'node' | 'covered'>): string {
  return `the ${covered.text} of node ${nodeName(node)}`
}

/** A host may deliberately use a DNS server that has a fixed address on the network. */
function isServedBy(view: View, { ipam }: Network, { type, subnet }: Surrounding): boolean {
  if (type !== 'resolver') return false
  const address = formatIp(subnet.ip)
  return (
    ipam.some(({ gateway }) => gateway === address) ||
    view.all('service').some(({ spec }) => fixedAddressesOf(spec.labels).includes(address))
  )
}

type NetworkSubnet = Pick<Collision, 'network' | 'subnet'>

/**
 * Returns a function that finds the subnets that overlap a range. A binary search is possible
 * because networks never overlap each other, and is needed for thousands of nodes and networks.
 */
function indexSubnets(networks: readonly Network[]): (range: Cidr) => readonly NetworkSubnet[] {
  const keyOf = ({ version, value }: Cidr['ip']): bigint => (BigInt(version) << 128n) | value
  const sorted = networks
    .flatMap((network) =>
      subnetsOf(network).map((subnet) => ({ network, subnet, last: keyOf(lastIp(subnet)) })),
    )
    .sort((a, b) => (a.last < b.last ? -1 : 1))
  return (range) => {
    const first = keyOf(firstIp(range))
    let [from, to] = [0, sorted.length]
    while (from < to) {
      const middle = (from + to) >> 1
      if ((sorted[middle]?.last ?? first) < first) from = middle + 1
      else to = middle
    }
    const isOverlapping = (each?: NetworkSubnet): boolean =>
      each !== undefined && overlaps(each.subnet, range)
    while (isOverlapping(sorted[to])) to++
    return sorted.slice(from, to)
  }
}

const neededTypes: readonly Surrounding['type'][] = ['address', 'gateway', 'manager address']

/**
 * Returns the reason why installing the network would cut the node off from its local network or
 * from the cluster, or undefined if it would not.
 */
export function cutOffFault(view: View, node: Node, network: Network): string | undefined {
  const fault = routeFault(view, node, network)
  if (fault !== undefined) return fault
  const wider = conflictingRoute(node, network)
  if (wider !== undefined && !hasRun(view, node, network)) return overlapText(node, network, wider)
  const lost = findLost(view, node, network)
  if (lost === undefined) return undefined
  const subnets = subnetsOf(network).map(formatCidr).join(', ')
  return `network ${network.spec.name} (${subnets}) would cut ${nodeName(node)} off, because it covers ${formatCovered(lost)}`
}

/** Returns an address that the node needs, and that the network covers. */
function findLost(view: View, node: Node, network: Network): ReturnType<typeof findLostLink> {
  const own = surroundingsOf(node).filter(({ type }) => neededTypes.includes(type))
  const covered = findCovered(network, own)
  return covered === undefined ? findLostLink(view, node, network) : { node, covered }
}

/**
 * Returns a reason if a main route takes the traffic of the network's containers, or if the network
 * cuts the node off within its site.
 */
export function routeFault(view: View, node: Node, network: Network): string | undefined {
  const routes = narrowRoutesIn(network)(node)
  const isInside = ({ subnet }: OccupiedSubnet): boolean =>
    subnetsOf(network).some((own) => subnet.prefix >= own.prefix && overlaps(own, subnet))
  const route = routes.find(isInside) ?? (routes[0] && findLost(view, node, network) && routes[0])
  return route && overlapText(node, network, route)
}

/** Each controller pass asks this for every task. */
const narrowRoutesIn = memoized((network: Network) =>
  memoized((node: Node) =>
    routesOf(node).filter(
      ({ subnet }) =>
        !isWideRoute(subnet) && subnetsOf(network).some((own) => overlaps(own, subnet)),
    ),
  ),
)

function overlapText(node: Node, { spec }: Network, route: OccupiedSubnet): string {
  return `network ${spec.name} overlaps ${route.text} of node ${nodeName(node)}`
}

/**
 * The network's route is more specific than a wider one, so its containers work. A VPN that connects
 * later must therefore neither stop them nor keep them from restarting.
 */
function hasRun(view: View, node: Node, { id }: Network): boolean {
  return view
    .tasksOfNode(node.id)
    .some(
      ({ networks, status }) =>
        status.container !== undefined && networks.some(({ networkId }) => networkId === id),
    )
}

function findCovered(network: Network, among: readonly Surrounding[]): Surrounding | undefined {
  return among.find((each) => subnetsOf(network).some((subnet) => overlaps(subnet, each.subnet)))
}

/**
 * The manager that was last found to stay reachable. The scheduler asks about every worker, and this
 * hint saves it a pass over all nodes each time. The hint is checked before it is believed.
 */
const reachableManagers = new WeakMap<View, NodeId>()

/**
 * A manager needs its link to every manager, and a worker needs its link to one. A worker's address
 * excludes no manager, because it may be false, or a private address behind NAT.
 */
function findLostLink(
  view: View,
  node: Node,
  network: Network,
): Pick<Collision, 'node' | 'covered'> | undefined {
  const coveredLink = (other: Node): Surrounding | undefined => findCovered(network, linksOf(other))
  const firstLost = (others: readonly Node[]): ReturnType<typeof findLostLink> => {
    const other = others.find(coveredLink)
    const covered = other && coveredLink(other)
    return other && covered && { node: other, covered }
  }
  const isManager = (each: Node): boolean => each.spec.role === 'manager'
  if (isManager(node)) {
    return firstLost(view.all('node').filter((it) => isManager(it) && it.status.state !== 'down'))
  }
  const isReachable = (each?: Node): boolean =>
    each !== undefined && isManager(each) && coveredLink(each) === undefined
  if (isReachable(view.get('node', reachableManagers.get(view) ?? ''))) return undefined
  const managers = view.all('node').filter(isManager)
  const reachable = managers.find(isReachable)
  if (reachable === undefined) return firstLost(managers)
  reachableManagers.set(view, reachable.id)
  return undefined
}
