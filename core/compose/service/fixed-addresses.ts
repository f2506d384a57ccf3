// Translates `ipv4_address` and `ipv6_address` to the label skep.address. Under Swarm's rules these
// keys are ignored, as in `docker stack`.

import {
  containsIp,
  firstIp,
  lastIp,
  offsetIp,
  parseCidr,
  parseIp,
  sameIp,
} from '../../base/address.ts'
import { memoized } from '../../base/maps.ts'
import { reservedForLabel } from '../../object/fixed-address.ts'
import type { ComposeFile, ComposeNetwork } from '../compose-file.ts'
import { type DocumentPath, errorAt } from '../place.ts'
import { wholeFile } from '../whole-file.ts'
import { mayBeLan } from './lan.ts'

interface FixedAddress {
  readonly service: string
  /** The key of the network in the Compose file. */
  readonly network: string
  readonly address: string
  readonly version: 4 | 6
  readonly place: DocumentPath
}

/** Returns the value of the label. Throws `invalid-argument` with the path of an invalid value. */
export function addressLabelOf(file: ComposeFile, key: string): string {
  const { deploy = {}, scale = 1 } = file.services[key] ?? {}
  const own = addressesOf(file, key)
  for (const { network, address, version, place } of own) {
    if (parseIp(address)?.version !== version) {
      throw errorAt(place, `must be an IPv${version} address, not ${JSON.stringify(address)}`)
    }
    if (
      (deploy.replicas ?? scale) > 1 ||
      (deploy.mode?.startsWith('global') && !mayBeLan(file, network))
    ) {
      throw errorAt(place, 'can belong to only one task: run one replica, or remove the address')
    }
    const { external, ipam } = file.networks?.[network] ?? {}
    const isInside = ipam?.config?.some(({ subnet }) => isInSubnet(subnet, address)) === true
    if (external !== true && !isInside) {
      const remedy = `add a subnet that contains it to networks.${network}.ipam.config`
      throw errorAt(place, `${address} is in no subnet of its network: ${remedy}`)
    }
    const role = external === true ? undefined : reservedRole(ipam, address)
    if (role !== undefined) {
      throw errorAt(place, `${address} is ${role} of network ${network}: choose another`)
    }
    const [first] = allAddresses(file).get(`${network} ${address}`) ?? []
    if (first !== undefined && first.service !== key) {
      throw errorAt(place, `${address} already belongs to service ${first.service}: choose another`)
    }
  }
  return own.map(({ address }) => address).join(',')
}

/** Returns the auxiliary addresses that keep a subnet's fixed addresses free for their services. */
export function reservedAddresses(
  file: ComposeFile,
  network: string,
  subnet: string | undefined,
): Readonly<Record<string, string>> {
  // The nodes keep the fixed addresses of a LAN free, so changing one need not replace the network.
  if (mayBeLan(file, network)) return {}
  const inside = (addressesByNetwork(wholeFile(file)).get(network) ?? []).filter(({ address }) =>
    isInSubnet(subnet, address),
  )
  return Object.fromEntries(inside.map((one) => [reservedForLabel + one.service, one.address]))
}

const addressesByNetwork = memoized((file: ComposeFile) =>
  Map.groupBy(
    Object.keys(file.services).flatMap((key) => addressesOf(file, key)),
    ({ network }) => network,
  ),
)

const allAddresses = memoized((file: ComposeFile) =>
  Map.groupBy(
    [...addressesByNetwork(file).values()].flat(),
    ({ network, address }) => `${network} ${address}`,
  ),
)

function addressesOf(file: ComposeFile, service: string): readonly FixedAddress[] {
  if (file.rules !== 'compose') return []
  return Object.entries(file.services[service]?.networks ?? {}).flatMap(([network, options]) =>
    ([4, 6] as const).flatMap((version) => {
      const field = `ipv${version}_address` as const
      const address = options?.[field] ?? ''
      const place = ['services', service, 'networks', network, field]
      return address === '' ? [] : [{ service, network, address, version, place }]
    }),
  )
}

/** Names the purpose for which a network keeps an address, or returns undefined if it is free. */
function reservedRole(ipam: ComposeNetwork['ipam'], address: string): string | undefined {
  const pool = ipam?.config?.find(({ subnet }) => isInSubnet(subnet, address))
  const [cidr, ip] = [parseCidr(pool?.subnet ?? ''), parseIp(address)]
  if (pool === undefined || cidr === undefined || ip === undefined) return undefined
  const auxiliary = Object.entries(pool.aux_addresses ?? {})
  const roles = [
    ['the network address', firstIp(cidr)],
    ['the broadcast address', ip.version === 4 ? lastIp(cidr) : undefined],
    ['the gateway', parseIp(pool.gateway ?? '') ?? offsetIp(firstIp(cidr), 1)],
    ...auxiliary.map(([name, text]) => [`the auxiliary address ${name}`, parseIp(text)] as const),
  ] as const
  return roles.find(([, kept]) => kept !== undefined && sameIp(kept, ip))?.[0]
}

function isInSubnet(subnet: string | undefined, address: string): boolean {
  const [cidr, ip] = [parseCidr(subnet ?? ''), parseIp(address)]
  return cidr !== undefined && ip !== undefined && containsIp(cidr, ip)
}
