// Formats the field Status of an inspected network, which counts the addresses of each subnet.

import {
  containsIp,
  firstIp,
  lastIp,
  parseCidr,
  parseIp,
  plainAddress,
  subnetSize,
} from '../base/address.ts'
import type { IpamConfig } from '../object/network.ts'

/** The API version that added the field. */
export const networkStatusVersion = '1.52'

/**
 * Formats the status of a network whose endpoints have the addresses in `used`. As in Docker, the
 * gateway and the addresses that no endpoint can have count as used.
 */
export function formatNetworkStatus(
  configs: readonly IpamConfig[],
  used: readonly string[],
): object {
  const subnets = configs.flatMap(({ subnet: name = '', range, gateway = '', reserved = {} }) => {
    const subnet = parseCidr(name)
    if (subnet === undefined) return []
    const pool = parseCidr(range ?? '') ?? subnet
    const ends = subnet.ip.version === 4 ? [firstIp(subnet), lastIp(subnet)] : [firstIp(subnet)]
    const given = [gateway, ...Object.values(reserved), ...used]
      .flatMap((text) => parseIp(plainAddress(text)) ?? [])
      .filter((ip) => containsIp(subnet, ip))
    const taken = [...new Map([...ends, ...given].map((ip) => [ip.value, ip])).values()]
    const free = subnetSize(pool) - BigInt(taken.filter((ip) => containsIp(pool, ip)).length)
    // The rounded size of an IPv6 subnet would overflow the 64-bit integer of a Go client.
    const DynamicIPsAvailable = Math.min(Number(free), Number.MAX_SAFE_INTEGER)
    return [[name, { IPsInUse: taken.length, DynamicIPsAvailable }] as const]
  })
  return { IPAM: { Subnets: Object.fromEntries(subnets) } }
}
