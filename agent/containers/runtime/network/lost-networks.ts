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
import { localPrefixes } from './local-subnets.ts'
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
/** The prefix lengths of the subnets that the runtime assigns, and the guess for other subnets. */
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
  // An address in 192.168.0.0/16 much more likely comes from a subnet that the user chose.
  const isGiven = localPrefixes.some(
    (each) => each !== '192.168' && formatIp(ip).startsWith(`${each}.`),
  )
  let prefix: number = isGiven ? prefixes.given : prefixes.asked
  while (!ips.every((each) => containsIp({ ip, prefix }, each))) prefix -= 1
  const gateway = offsetIp(firstIp({ ip, prefix }), 1) ?? ip
  return { subnet: formatCidr(subnetOf({ ip, prefix })), gateway: formatIp(gateway) }
}
