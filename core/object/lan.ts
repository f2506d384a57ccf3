// Defines macvlan networks, which give a task its own address on a node's LAN.
//
//   LAN -- parent -- macvlan interface --+-- container
//   node -- sk-NETWORK (bridge) -- veth -+
//
// The kernel passes no frame between a macvlan interface and its parent, so such a network has two sides.
// The node side is an ordinary node-local network (node-scope.ts) with the allocated subnet `Network.ipam`.
// It carries DNS, published ports and the traffic with the task's own node. The LAN side has the subnets of
// the spec. Nodes choose its addresses, because only they can see which ones other devices use.

import {
  firstIp,
  formatCidr,
  formatIp,
  hostMac,
  offsetIp,
  overlaps,
  parseCidr,
  parseIp,
  subnetOf,
} from '../base/address.ts'
import type { NetworkId } from '../base/id.ts'
import { asId } from '../base/id.ts'
import type { IpamConfig, Network, NetworkSpec } from './network.ts'
import type { Node } from './node.ts'
import type { TaskSpec } from './service.ts'
import type { Task, TaskEndpoint } from './task.ts'

export const lanDriver = 'macvlan'
export const parentOption = 'parent'
export const lanModeOption = 'macvlan_mode'
/** The option of a service's attachment that sets its MAC address, on any kind of cluster network. */
export const macOption = 'com.docker.network.endpoint.macaddress'

export interface LanPool extends IpamConfig {
  readonly subnet: string
  readonly gateway: string
}

export interface LanSettings {
  /** The name of the node's interface on the LAN. */
  readonly parent: string
  /** At most one pool for each IP version, IPv4 first. */
  readonly pools: readonly LanPool[]
}

/** The LAN side of a network, or the configuration-only network that describes it on each node. */
export type LanSource = LanSettings | { readonly configFrom: string }

/** The addresses that a node has chosen for a task on the LAN side of a network. */
export interface LanPlace extends LanSettings {
  readonly networkId: NetworkId
  readonly name: string
  readonly addresses: readonly string[]
}

export function isLanNetwork(spec: Pick<NetworkSpec, 'driver'> | undefined): boolean {
  return spec?.driver.name === lanDriver
}

export function lanSettingsOf({ driver, ipam }: NetworkSpec): LanSettings {
  const pools = ipam.configs.flatMap((config) => {
    const cidr = parseCidr(config.subnet ?? '')
    const gateway = cidr && (parseIp(config.gateway ?? '') ?? offsetIp(firstIp(cidr), 1))
    if (cidr === undefined || gateway === undefined) return []
    return { ...config, subnet: formatCidr(subnetOf(cidr)), gateway: formatIp(gateway) }
  })
  const rank = ({ subnet }: LanPool): number => Number(subnet.includes(':'))
  return {
    parent: driver.options[parentOption] ?? '',
    pools: pools.sort((a, b) => rank(a) - rank(b)),
  }
}

/** Returns the subnets that users see and choose addresses from. */
export function visiblePools({ spec, ipam }: Network): readonly IpamConfig[] {
  return isLanNetwork(spec) ? lanSettingsOf(spec).pools : ipam
}

const lanSidePrefix = 'macvlan0'

/** Returns the ID under which the runtimes and a task's status know the LAN side of a network. */
export function lanSideOf(id: NetworkId): NetworkId {
  return asId(lanSidePrefix + id.slice(lanSidePrefix.length))
}

export function isLanSide(id: NetworkId): boolean {
  return id.startsWith(lanSidePrefix)
}

/** Docker orders interfaces and default routes by the names of networks, so the node side must come last. */
export function nodeSideName(name: string): string {
  return `zzz-${name}`
}

/** Returns the addresses that the task's container has, or last had, on the network's LAN. */
export function lanAddressesOf({ status }: Task, id: NetworkId): readonly string[] | undefined {
  return status.endpoints?.find(({ networkId }) => networkId === lanSideOf(id))?.addresses
}

/** Returns the container's first endpoint on the node side of a macvlan network. */
export function nodeSideOf(endpoints: readonly TaskEndpoint[]): TaskEndpoint | undefined {
  const ids = endpoints.map(({ networkId }) => networkId)
  return endpoints.find(({ networkId: id }) => !isLanSide(id) && ids.includes(lanSideOf(id)))
}

export function chosenMacOf(
  attachment: TaskSpec['networks'][number] | undefined,
): string | undefined {
  return hostMac(attachment?.driverOptions?.[macOption] ?? '')
}

export function hasChosenMac({ networks }: TaskSpec): boolean {
  return networks.some((attachment) => chosenMacOf(attachment) !== undefined)
}

/** Reports whether the node has a route to the LAN's IPv4 subnet on the parent. */
export function isOnLan({ description }: Node, { parent, pools: [pool] }: LanSettings): boolean {
  const subnet = parseCidr(pool?.subnet ?? '')
  return (description?.network?.routes ?? []).some((route) => {
    const destination = route.interface === parent ? parseCidr(route.destination) : undefined
    return subnet !== undefined && destination !== undefined && overlaps(subnet, destination)
  })
}

/** Says why a macvlan network fits none of the nodes. A wrong subnet is only probable. */
export function findLanMisfit(
  nodes: readonly Node[],
  spec: NetworkSpec,
): { readonly text: string; readonly isCertain: boolean } | undefined {
  if (!isLanNetwork(spec) || spec.configFrom !== undefined) return undefined
  const lan = lanSettingsOf(spec)
  const wired = nodes.filter(({ description }) =>
    description?.network?.interfaces?.includes(lan.parent),
  )
  if (wired.length === 0)
    return { text: `no node has the wired interface ${lan.parent}`, isCertain: true }
  const subnets = wired.map((node) => parentSubnetOf(node, lan))
  if (subnets.includes(undefined) || wired.some((node) => isOnLan(node, lan))) return undefined
  const known = [...new Set(subnets)].slice(0, 3).join(' or ')
  return {
    text: `its subnet is ${lan.pools[0]?.subnet}, but the nodes have ${known} on ${lan.parent}`,
    isCertain: false,
  }
}

export function formatLanMisfit(
  { name }: NetworkSpec,
  { text }: { readonly text: string },
): string {
  return `Network ${name} may not reach the LAN, because ${text}. Check its parent and its subnet.`
}

export function parentSubnetOf({ description }: Node, { parent }: LanSettings): string | undefined {
  return description?.network?.routes.find(
    (each) => each.interface === parent && each.destination.includes('.'),
  )?.destination
}
