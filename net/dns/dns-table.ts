// Describes everything that is needed to answer the DNS queries of a node's containers. The agent builds
// this table and opens the sockets (agent/network), and name-service.ts serves it.

import { parseIp } from '../../core/base/address.ts'
import type { NetworkId } from '../../core/base/id.ts'
import { memoized } from '../../core/base/maps.ts'
import type { NetworkState, OverlayNetwork, OverlayState } from '../../core/dispatch/overlay.ts'
import type { ResolvConf } from './resolv-conf.ts'

export interface DnsTable {
  readonly networks: OverlayState['networks']
  /** The key changes if, and only if, the server gets other sockets. */
  readonly servers: ReadonlyMap<string, DnsServerRow>
  /** The host's resolver configuration. */
  readonly resolvConf: ResolvConf
}

export const emptyDnsTable: DnsTable = {
  networks: new Map(),
  servers: new Map(),
  resolvConf: { resolvers: [], search: [] },
}

export type DnsServerRow = {
  /** The address and the owner of the sockets, from which `dnsSocketName` derives their names. */
  readonly place: string
  /** The UDP socket, the TCP socket, and `socketsPerResolver` UDP sockets for each own resolver. */
  readonly fds: readonly number[]
} & (ContainerServer | { readonly type: 'gateway'; readonly networkId: NetworkId })

/** The server inside a container's network namespace. */
export interface ContainerServer {
  readonly type: 'container'
  readonly taskId: string
  readonly networks: readonly NetworkId[]
  /** The container's own resolvers (`--dns`), which are queried from its namespace. */
  readonly resolvers: readonly string[]
  readonly search?: readonly string[]
  /** If the maps for virtual IPs are missing, service names resolve to task addresses. */
  readonly hasVips: boolean
}

/** A client asks for IPv4 and IPv6 addresses together, so two lookups can run without sharing a socket. */
export const socketsPerResolver = 4

export function dnsSocketName(protocol: 'udp' | 'tcp', place: string): string {
  return `dns ${protocol} ${place}`
}

/** Returns the IPv4 gateway addresses of the networks. */
export function gatewaysOf(networks: readonly NetworkState[]): readonly string[] {
  return [...new Set(networks.flatMap(({ network }) => gatewaysOfOne(network)))]
}

const gatewaysOfOne = memoized(({ subnets }: OverlayNetwork) =>
  subnets.map(({ gateway }) => gateway).filter((gateway) => parseIp(gateway)?.version === 4),
)
