// Lists the address ranges from which the subnets of new networks are taken.
//
// Every node that runs a network has a route for its subnet, and can no longer reach other machines
// in that subnet. Skep cannot see the subnets behind a default route, so the default pool starts
// where they are least likely.

import { type Cidr, parseCidr, subnetOf } from '../base/address.ts'
import type { ClusterId } from '../base/id.ts'
import type { Cluster } from '../object/cluster.ts'

/** The prefix length of every automatically allocated IPv6 subnet. */
export const prefix6 = 64

/**
 * The start of the default pool. No common default is here, and neither is a round number that a
 * site would choose. The defaults are 10.0 (AWS, Azure, Oracle, Hetzner, Swarm and home routers),
 * 10.1 to 10.13 (MicroK8s, OpenVPN and WireGuard installers), 10.32 to 10.53 (Weave, k3s and
 * Harvester), 10.64 to 10.75 (VPN providers), 10.85 to 10.91 (CRI-O and Podman), 10.96 to 10.127
 * (kubeadm and DigitalOcean), and everything from 10.128 (Google Cloud and flannel).
 */
export const firstRange = '10.56.0.0/14'

/** The ranges of the default pool in order. A later range may contain an earlier one. */
const defaultRanges = [
  firstRange,
  // Podman gets here only after 768 networks.
  '10.92.0.0/14',
  // The rest of 10.0.0.0/8, of which the beginning is the most crowded.
  '10.192.0.0/10',
  '10.0.0.0/8',
  // The fallback. 172.16.0.0/16 is the only other private range outside Docker's default pools, and
  // sites fill it from its beginning. Docker reaches the next two ranges late.
  '172.16.128.0/17',
  '172.24.0.0/13',
  '192.168.128.0/17',
  '172.16.0.0/12',
  '192.168.0.0/16',
]

/**
 * Returns the ranges to try, as a list of groups. A group is used only if the earlier groups have no
 * suitable subnet. An explicit pool is one group, and has no fallback.
 */
export function rangesOf(
  cluster: Pick<Cluster, 'id' | 'defaultAddressPool'> | undefined,
  version: 4 | 6,
): readonly (readonly Cidr[])[] {
  const explicit = explicitPoolOf(cluster, version)
  if (explicit.length > 0) return [explicit]
  const ranges =
    version === 4
      ? defaultRanges.flatMap((text) => parseCidr(text) ?? [])
      : // The unassigned half of fc00::/7 is the fallback for a node with a route for fd00::/8.
        [localRange(0xfdn, cluster?.id), localRange(0xfcn, cluster?.id)]
  return ranges.map((range) => [range])
}

/** Returns the ranges that the user has set for an IP version. */
export function explicitPoolOf(
  cluster: Pick<Cluster, 'defaultAddressPool'> | undefined,
  version: 4 | 6,
): readonly Cidr[] {
  return (cluster?.defaultAddressPool ?? [])
    .flatMap((text) => parseCidr(text) ?? [])
    .filter((pool) => pool.ip.version === version && (version === 4 || pool.prefix <= prefix6))
    .map(subnetOf)
}

/**
 * Returns a unique local IPv6 prefix (RFC 4193). The 40-bit global ID in the prefix is derived from
 * the random cluster ID. Two clusters therefore have different prefixes, which matters if they are
 * connected later.
 */
function localRange(firstByte: bigint, id: ClusterId | undefined): Cidr {
  let bits = 0n
  for (const digit of id ?? '') bits = (bits * 36n + BigInt(Number.parseInt(digit, 36))) % 2n ** 40n
  return { ip: { version: 6, value: (firstByte << 120n) | (bits << 80n) }, prefix: 48 }
}
