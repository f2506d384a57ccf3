// Builds the nftables operations that redirect a container's DNS queries to the agent's sockets in
// the container's namespace. Those sockets do not use port 53, so that port stays free for a
// container that is itself a name server.
//
//   to 127.0.0.11, 127.0.0.53 or a gateway of its networks, port 53
//     --dnat--> 127.0.0.53, the port of our socket
//
// Docker also redirects 127.0.0.11 to a port of its own, but our rule runs first. Queries to
// gateways are redirected too, because Docker's resolver queries the gateways and because a
// resolv.conf may list them. The queries that Skep forwards from inside the namespace carry a mark that
// exempts them.
//
// Packets from a gateway bypass conntrack to avoid the following race. A client sends its A and
// AAAA queries from the same port, and the redirect may be installed between the two queries. The
// second query then takes the conntrack entry of the first, so conntrack would change the port of
// the gateway's response to the first query. The container would miss that response and wait 2.5 to
// 5 s before it retried.

import type { ConntrackFlow, FlowFilter } from '../linux/netlink/conntrack.ts'
import type { NftExpression } from '../linux/netlink/nft-expression.ts'
import {
  destinationPort,
  dnatTo,
  l4Protocol,
  loadAddress,
  loadPort,
  notInputInterface,
} from '../linux/netlink/nft-match.ts'
import { encodeNftValue, protocolNumbers } from '../linux/netlink/nft-value.ts'
import type { NftOperation, NftSet } from '../linux/netlink/nftables.ts'

const where = { family: 'ip', table: 'skep-dns' } as const
const resolvers: NftSet = { ...where, set: 'resolvers', key: ['ipv4'] }

/** Packets with this mark are not redirected. */
export const passMark = 0x5344_4e53

/** With this priority, a chain runs before Docker's NAT rules and the published ports (dstnat, -100). */
export const redirectPriority = -105

/** The address of Docker's embedded resolver inside a container. */
const engineResolver = '127.0.0.11'
/** The addresses of Docker's resolver and of the agent's resolver inside a container. */
export const usualResolvers: readonly string[] = [engineResolver, '127.0.0.53']

/** The address to which the agent's DNS sockets are bound in a container's namespace. */
export const dnsHost = '127.0.0.53'
export const dnsPort = 53

/** The ports of the agent's DNS sockets in a container's namespace. */
export interface DnsPorts {
  readonly udpPort: number
  readonly tcpPort: number
}

export interface DnsRedirect extends DnsPorts {
  /** IPv4 addresses of gateways. */
  readonly gateways: readonly string[]
}

const answers = { ...where, chain: 'answers' } as const
const fromGateway: readonly NftExpression[] = [
  ...notInputInterface('lo'),
  loadAddress({ version: 4, which: 'source' }),
  { type: 'lookup', set: resolvers.set },
  ...l4Protocol('udp'),
  loadPort('source'),
  { type: 'compare', data: encodeNftValue('port', dnsPort) },
  { type: 'untrack' },
]

/** Returns the operations that install the redirect and replace any existing one. */
export function redirectBatch({
  udpPort,
  tcpPort,
  gateways,
}: DnsRedirect): readonly NftOperation[] {
  const chain = { ...where, chain: 'output' } as const
  const rule = (protocol: 'udp' | 'tcp', port: number): readonly NftExpression[] => [
    loadAddress({ version: 4, which: 'destination' }),
    { type: 'lookup', set: resolvers.set },
    ...l4Protocol(protocol),
    ...destinationPort(dnsPort),
    { type: 'meta', key: 'mark' },
    { type: 'compare', operator: '!=', data: encodeNftValue('mark', passMark) },
    ...dnatTo(dnsHost, port),
  ]
  return [
    { type: 'add-table', ...where },
    { type: 'delete-table', ...where },
    { type: 'add-table', ...where },
    { type: 'add-set', ...resolvers },
    { type: 'add-elements', of: resolvers, elements: elementsOf([...usualResolvers, ...gateways]) },
    { type: 'add-chain', ...answers, base: { type: 'filter', hook: 'prerouting', priority: -300 } },
    { type: 'add-rule', ...answers, expressions: fromGateway },
    {
      type: 'add-chain',
      ...chain,
      base: { type: 'nat', hook: 'output', priority: redirectPriority },
    },
    { type: 'add-rule', ...chain, expressions: rule('udp', udpPort) },
    { type: 'add-rule', ...chain, expressions: rule('tcp', tcpPort) },
  ]
}

/** Returns the operations that update the set of redirected gateways. */
export function gatewayBatch(
  before: readonly string[],
  next: readonly string[],
): readonly NftOperation[] {
  const removed = before.filter((gateway) => !next.includes(gateway))
  const added = next.filter((gateway) => !before.includes(gateway))
  const operations: NftOperation[] = []
  if (removed.length > 0) {
    operations.push({ type: 'delete-elements', of: resolvers, elements: elementsOf(removed) })
  }
  if (added.length > 0) {
    operations.push({ type: 'add-elements', of: resolvers, elements: elementsOf(added) })
  }
  return operations
}

/**
 * Returns filters for the conntrack entries that an earlier redirect has left, and that lead to
 * sockets that are now closed. Such an entry takes precedence over the new rules, so a client that
 * uses the same source port again would get no response.
 */
export function staleDnsFlows(
  flows: readonly ConntrackFlow[],
  { udpPort, tcpPort }: DnsPorts,
): readonly FlowFilter[] {
  const found = new Map<string, FlowFilter>()
  for (const { protocol, original, reply } of flows) {
    const { source, sourcePort } = reply
    if (original.destinationPort !== dnsPort || source !== dnsHost) continue
    const currentPort = protocol === protocolNumbers.udp ? udpPort : tcpPort
    if (sourcePort === undefined || sourcePort === currentPort) continue
    const filter = { protocol, replySource: source, replySourcePort: sourcePort }
    found.set(`${protocol} ${sourcePort}`, filter)
  }
  return [...found.values()]
}

/** The operations that remove the redirect. They fail with ENOENT if no redirect exists. */
export const removeRedirect: readonly NftOperation[] = [{ type: 'delete-table', ...where }]

function elementsOf(addresses: readonly string[]): { key: [string] }[] {
  return [...new Set(addresses)].map((address) => ({ key: [address] }))
}
