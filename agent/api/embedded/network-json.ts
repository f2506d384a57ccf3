// Formats this node's local networks as JSON for Docker's API.

import { defined } from '../../../core/base/defined.ts'
import type { NetworkId } from '../../../core/base/id.ts'
import { formatTime } from '../../../core/base/time.ts'
import type { ResolvedConfig } from '../../containers/runtime/container.ts'
import type { RuntimeNetwork } from '../../containers/runtime/network/network.ts'
import type { EngineRequestContext } from './request-context.ts'

/** The predefined networks that every Docker engine has. */
export const builtinNetworks: readonly string[] = ['bridge', 'host', 'none']

/** Formats all local networks for GET /networks. */
export function formatNetworks(call: EngineRequestContext) {
  const { networks } = call.parts.runtime
  const own = networks.find(undefined)
  const addresses = { EnableIPv4: true, EnableIPv6: false }
  const common = { Scope: 'local', ...addresses, Attachable: false, Ingress: false }
  const rest = { ConfigFrom: { Network: '' }, ConfigOnly: false }
  const standing = builtinNetworks.map((Name) => ({
    Name,
    Id: Name,
    Created: '0001-01-01T00:00:00Z',
    ...common,
    Internal: false,
    Driver: Name === 'none' ? 'null' : Name,
    IPAM: formatIpam(Name === 'bridge' ? own : undefined),
    ...rest,
    Options: {},
    Labels: {} as Readonly<Record<string, string>>,
    Containers: Name === 'bridge' ? formatUsers(call, own) : {},
  }))
  const made = networks.locals().map((network) => ({
    Name: network.name,
    Id: network.id,
    Created: formatTime(network.local.createdAtMs),
    ...common,
    Internal: network.isInternal,
    Driver: 'bridge',
    IPAM: formatIpam(network),
    ...rest,
    Options: network.local.options,
    Labels: network.local.labels,
    Containers: formatUsers(call, network),
  }))
  return [...standing, ...made]
}

function formatIpam(network: RuntimeNetwork | undefined): object {
  const range = network?.local?.range
  const Config = (network?.subnets ?? []).map(({ subnet, gateway }) => ({
    Subnet: subnet,
    Gateway: gateway,
    ...defined({ IPRange: range }),
  }))
  return { Driver: 'default', Options: null, Config }
}

function formatUsers(call: EngineRequestContext, network: RuntimeNetwork | undefined): object {
  if (network === undefined) return {}
  const [, prefix = ''] = network.subnets[0]?.subnet.split('/') ?? []
  return Object.fromEntries(
    usersOf(call, network.id).map(({ id, name, endpoints }) => {
      const place = endpoints.find(({ networkId }) => networkId === network.id)
      const IPv4Address = `${place?.addresses[0] ?? ''}/${prefix}`
      const addresses = { MacAddress: place?.mac ?? '', IPv4Address, IPv6Address: '' }
      return [id, { Name: name, EndpointID: '', ...addresses }]
    }),
  )
}

/** Returns the running containers that are attached to the network. */
export function usersOf(
  { parts }: EngineRequestContext,
  id: NetworkId | undefined,
): readonly ResolvedConfig[] {
  return parts.runtime.containers
    .list()
    .filter(({ state }) => state.status === 'running')
    .map(({ config }) => config)
    .filter(({ endpoints }) => endpoints.some(({ networkId }) => networkId === id))
}
