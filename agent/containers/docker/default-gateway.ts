// Reads the default gateways of a process from /proc/PID/net, which avoids entering the process's
// network namespace.
//
//   route        eth0 00000000 0101000A ...           destination and gateway, in host byte order
//   ipv6_route   000...0 00 000...0 00 fd00...01 ...  destination, prefix, source, prefix, gateway

import { formatIp } from '../../../core/base/address.ts'
import { readFileSync } from '../../../net/linux/kernel-files.ts'

const nowhere4 = '00000000'
const nowhere6 = '0'.repeat(32)

/**
 * Returns the IPv4 and IPv6 default gateways of a process, or an empty list if the process has
 * exited.
 */
export function defaultGatewaysOf(pid: number): readonly string[] {
  if (pid === 0) return []
  const ip4 = linesOf(`/proc/${pid}/net/route`).flatMap(([, destination, gateway = nowhere4]) => {
    if (destination !== nowhere4 || gateway === nowhere4) return []
    // The address is printed as a little-endian number, so its bytes must be reversed.
    const bytes = gateway.match(/../g)?.toReversed() ?? []
    return [bytes.map((byte) => Number.parseInt(byte, 16)).join('.')]
  })
  const ip6 = linesOf(`/proc/${pid}/net/ipv6_route`).flatMap(
    ([destination, prefix, , , gateway]) => {
      if (destination !== nowhere6 || prefix !== '00') return []
      if (gateway === undefined || gateway === nowhere6) return []
      return [formatIp({ version: 6, value: BigInt(`0x${gateway}`) })]
    },
  )
  return [...ip4, ...ip6]
}

function linesOf(path: string): readonly (readonly string[])[] {
  try {
    return readFileSync(path, 'utf8')
      .split('\n')
      .map((line) => line.trim().split(/\s+/))
  } catch {
    return []
  }
}
