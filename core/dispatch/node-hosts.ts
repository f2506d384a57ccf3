// Determines the addresses at which other nodes try to reach a node. The node reports these
// addresses itself, so they are not trusted. Only addresses that can belong to a remote machine are
// passed on. The handshake verifies that the right node responds.

import { formatIp, isRemoteUnicast, parseIp } from '../base/address.ts'
import type { Node } from '../object/node.ts'

/**
 * The maximum number of addresses for one node. All other nodes try each address, and a longer list
 * would not make the node easier to reach.
 */
const hostsMax = 9

/**
 * Returns a node's IP addresses: first the addresses that the node reports, then the address from
 * which its session connected.
 */
export function hostsOf({ description, status }: Pick<Node, 'description' | 'status'>): string[] {
  const named = [...(description?.network?.addresses ?? []), status.address ?? '']
  const ips = named.map((text) => parseIp(text)).filter((ip) => ip !== undefined)
  return [...new Set(ips.filter(isRemoteUnicast).map(formatIp))].slice(0, hostsMax)
}
