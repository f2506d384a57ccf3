// Decides the MAC addresses of network endpoints. As in Docker, a MAC is derived from the IPv4
// address, unless the node reports a different MAC. Frames are delivered by MAC, so a node must not
// claim a MAC that belongs to another endpoint.
//
//   02:42 + 10.0.1.5  ->  02:42:0a:00:01:05     belongs to the endpoint with 10.0.1.5 on that network
//   any other MAC                               belongs to the endpoint that reported it first

import {
  containsIp,
  derivedMac,
  hostMac,
  parseCidr,
  parseIp,
  parseMac,
  plainAddress,
} from '../base/address.ts'
import type { NetworkId } from '../base/id.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import { isEnded } from '../object/task.ts'
import type { View } from '../store/view.ts'

/**
 * Returns the MAC of an endpoint. The MAC that the node reported is used if it is a valid unicast
 * MAC and is not derived from another address of the network. Otherwise the MAC is derived from the
 * endpoint's own address.
 */
export function endpointMac(
  endpoint: {
    /** The endpoint's IP addresses, without prefix lengths. */
    readonly addresses: readonly string[]
    /** The subnets of the network, in CIDR notation. */
    readonly subnets: readonly string[]
  },
  named: string | undefined,
): string {
  const own = derivedMac(endpoint.addresses) ?? ''
  const mac = named === undefined ? undefined : hostMac(named)
  return mac === undefined || isOfSubnet(mac, endpoint.subnets) ? own : mac
}

function isOfSubnet(mac: string, subnets: readonly string[]): boolean {
  const [first, second, ...ip] = parseMac(mac) ?? []
  if (first !== 0x02 || second !== 0x42) return false
  const address = parseIp(ip.join('.'))
  return subnets.some((text) => {
    const subnet = parseCidr(text)
    return address !== undefined && subnet !== undefined && containsIp(subnet, address)
  })
}

/** The task or attachment that claims a MAC, with its addresses on the network. */
export interface MacUser {
  readonly id: string
  readonly networkId: NetworkId
  /** The addresses in CIDR notation. */
  readonly addresses: readonly string[]
}

/**
 * Reports whether the endpoint may use the MAC, which is the case if no other endpoint on the
 * network owns it.
 */
export function mayUseMac(view: View, user: MacUser, mac: string): boolean {
  const addresses = user.addresses.map(plainAddress)
  if (mac === (derivedMac(addresses) ?? '')) return true
  const isFree = endpointMac({ addresses, subnets: user.addresses }, mac) === mac
  // No frame of a local network is forwarded, and the same MAC may be in use on every node.
  const spec = view.get('network', user.networkId)?.spec
  const isLocal = spec !== undefined && isLocalNetwork(spec)
  return isFree && (isLocal || !isClaimedByOther(view, user, mac))
}

/** Reports whether another endpoint has already reported this MAC. */
function isClaimedByOther(view: View, { id, networkId }: MacUser, mac: string): boolean {
  return (
    view
      .tasksOfNetwork(networkId)
      .some(
        (task) =>
          task.id !== id &&
          !isEnded(task.status.state) &&
          task.status.endpoints?.some((one) => one.networkId === networkId && one.mac === mac),
      ) ||
    view
      .all('attachment')
      .some((other) => other.id !== id && other.networkId === networkId && other.mac === mac)
  )
}
