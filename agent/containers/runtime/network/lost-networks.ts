// Rebuilds the runtime's list of networks if the file with that list was lost. The networks are
// derived from the addresses of the stored containers. Overlay networks are skipped, because the
// managers send them again.

import {
  containsIp,
  firstIp,
  formatCidr,
  formatIp,
  type Ip,
  offsetIp,
  parseIp,
  subnetOf,
} from '../../../../core/base/address.ts'
import type { ResolvedConfig } from '../container.ts'
import { defaultNetworkOn, type RuntimeNetwork } from './network.ts'

/** The network settings with which a container was created. */
export interface NetworkUser {
  readonly config: Pick<ResolvedConfig, 'endpoints' | 'createdAtMs'>
  /**
   * The name of the first network that the container had when it was created, or an empty string if
   * the name is unknown.
   */
  readonly network: string
}

type Subnet = RuntimeNetwork['subnets'][number]

/** The length of a node-local network's ID. The IDs of overlay networks are shorter. */
const localIdLength = 64
/**
 * Matches the subnets that the runtime assigns automatically, 172.17.0.0/16 to 172.31.0.0/16. Other
 * subnets are assumed to be /24.
 */
const givenPattern = /^172\.(1[7-9]|2\d|3[01])\./
const prefixes = { given: 16, asked: 24 } as const

export function networksOf(users: readonly NetworkUser[]): readonly RuntimeNetwork[] {
  const places = users.flatMap(({ config, network }) =>
    config.endpoints.map((endpoint, at) => ({
      ...endpoint,
      createdAtMs: config.createdAtMs,
      network: at === 0 ? network : '',
    })),
  )
  return [...new Set(places.map(({ networkId }) => networkId))].flatMap((id) => {
    const here = places.filter(({ networkId }) => networkId === id)
    const subnet = subnetOfAll(here.flatMap(({ addresses }) => addresses))
    if (subnet === undefined || (id !== undefined && id.length !== localIdLength)) return []
    if (id === undefined) return [defaultNetworkOn(subnet)]
    const name = here.map(({ network }) => network).find((each) => each !== '')
    const createdAtMs = Math.min(...here.map((place) => place.createdAtMs))
    return [
      {
        id,
        name: name ?? id.slice(0, 12),
        bridge: `br-${id.slice(0, 12)}`,
        mtu: 1500,
        isInternal: false,
        subnets: [subnet],
        local: { createdAtMs, labels: {}, options: {} },
      },
    ]
  })
}

/** Guesses the smallest likely IPv4 subnet that contains all the addresses. */
function subnetOfAll(addresses: readonly string[]): Subnet | undefined {
  const ips = addresses.map(parseIp).filter((ip): ip is Ip => ip?.version === 4)
  const [ip] = ips
  if (ip === undefined) return undefined
  let prefix: number = givenPattern.test(formatIp(ip)) ? prefixes.given : prefixes.asked
  while (!ips.every((each) => containsIp({ ip, prefix }, each))) prefix -= 1
  const gateway = offsetIp(firstIp({ ip, prefix }), 1) ?? ip
  return { subnet: formatCidr(subnetOf({ ip, prefix })), gateway: formatIp(gateway) }
}
