// Chooses the subnet of a node-local network. The host can no longer reach other machines in that
// subnet, so it must contain nothing that the host is known to use.

import {
  type Cidr,
  containsIp,
  type Ip,
  overlaps,
  parseCidr,
} from '../../../../core/base/address.ts'

/**
 * The first two bytes of the candidates, each a /16. The first are Docker's, because many
 * configurations assume 172.17.0.1. The next are rarely used, and overlays get there last
 * (core/allocate/pools.ts). Most home networks are in the last.
 */
export const localPrefixes: readonly string[] = [
  ...Array.from({ length: 15 }, (_, index) => `172.${17 + index}`),
  ...['10.81', '10.82', '10.83', '10.84', '10.86', '10.87'],
  '192.168',
]

/** A shorter prefix belongs to a default route, such as the two halves that a VPN sets. */
const prefixMin = 8

/**
 * Returns the first candidate that overlaps none of the `taken` subnets, or undefined if there is
 * none. A candidate without any of the `known` addresses is preferred.
 */
export function choosePrefix(taken: readonly string[], known: readonly Ip[]): string | undefined {
  const subnets = taken
    .flatMap((text) => parseCidr(text) ?? [])
    .filter(({ prefix }) => prefix >= prefixMin)
  const free = localPrefixes.flatMap((prefix): { prefix: string; subnet: Cidr }[] => {
    const subnet = parseCidr(`${prefix}.0.0/16`)
    return subnet && !subnets.some((each) => overlaps(each, subnet)) ? [{ prefix, subnet }] : []
  })
  const apart = free.find(({ subnet }) => !known.some((ip) => containsIp(subnet, ip)))
  return (apart ?? free[0])?.prefix
}
