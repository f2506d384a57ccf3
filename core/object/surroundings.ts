// Lists the addresses and routes that a node is known to use. An overlay network that covers one of
// them hides it from every node that runs the network.

import {
  type Cidr,
  formatIp,
  hostOfNodeAddress,
  ipBits,
  isRemoteUnicast,
  parseIp,
} from '../base/address.ts'
import { memoized } from '../base/maps.ts'
import type { Node } from './node.ts'
import { type OccupiedSubnet, readRoutes, routesOf, sitePrefix } from './node-routes.ts'

/** An address, as a subnet of one address, or a route. `text` reads like "gateway 10.0.0.1". */
export interface Surrounding extends OccupiedSubnet {
  readonly type: 'address' | 'gateway' | 'manager address' | 'resolver' | 'route' | 'policy route'
}

/** Returns everything that the node uses, with its own addresses first. */
export const surroundingsOf = memoized((node: Node): readonly Surrounding[] => {
  const network = node.description?.network
  const { addresses = [], moreAddresses = [], gateways = [], resolvers = [] } = network ?? {}
  const own = [...addresses, ...moreAddresses, network?.dataPathAddress ?? '']
  const outside = (node.description?.outsideAddresses ?? []).map(({ address }) =>
    hostOfNodeAddress(address),
  )
  const routes = (type: Surrounding['type'], found: readonly OccupiedSubnet[]): Surrounding[] =>
    found.map(({ subnet, text }) => ({ type, subnet, text: `${type} ${text}` }))
  return [
    ...addressesAs('address', [...sessionAddresses(node), ...own]),
    ...addressesAs('gateway', gateways),
    ...addressesAs('manager address', outside),
    ...addressesAs('resolver', resolvers),
    // The managers store the widest route first, but a narrow one says more.
    ...routes('route', routesOf(node).toReversed()),
    ...routes('policy route', readRoutes(network?.policyRoutes ?? [])),
  ]
})

/** Returns the addresses that the node advertises. */
export const linksOf = memoized((node: Node): readonly Surrounding[] =>
  addressesAs('address', sessionAddresses(node)),
)

function sessionAddresses({ managerAddress = '', status }: Node): readonly string[] {
  return [hostOfNodeAddress(managerAddress), status.address ?? '']
}

function addressesAs(type: Surrounding['type'], texts: readonly string[]): readonly Surrounding[] {
  return [...new Set(texts)].flatMap((text) => {
    const ip = parseIp(text)
    if (ip === undefined || !isRemoteUnicast(ip)) return []
    return { type, subnet: { ip, prefix: ipBits(ip.version) }, text: `${type} ${formatIp(ip)}` }
  })
}

/** Returns the range in which a site probably has more subnets behind its router. */
export function neighbourhoodOf({ ip, prefix }: Cidr): Cidr {
  return { ip, prefix: Math.min(prefix, sitePrefix[ip.version]) }
}
