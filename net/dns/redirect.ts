// The redirect: questions that a container sends to its resolver come to our sockets in its own
// namespace instead, on ports of their own. Port 53 stays free for the container, which may be a
// name server itself. Pure: operations for nftables.
//
//   to 127.0.0.11, 127.0.0.53 or a gateway of its networks, port 53
//     --dnat--> 127.0.0.53, the port of our socket
//
// Docker redirects 127.0.0.11 in the same place, to a port of its own; ours comes before. Of the
// gateways Docker's resolver, and whoever was given one in resolv.conf, asks. Our own questions to
// Docker's resolver have a mark, and pass.
//
// A resolver asks for A and AAAA from one port, and the redirect may come between the two. The gateway's answer
// to the first would then get another port from conntrack, for the second has taken its place, and the container
// would wait until it asks again, 2.5 to 5 s. So conntrack does not see what comes from a gateway.

import type { NftExpression } from '../linux/netlink/nft-expression.ts'
import {
  destinationPort,
  dnatTo,
  l4Protocol,
  loadAddress,
  loadPort,
  notInputInterface,
} from '../linux/netlink/nft-match.ts'
import { encodeNftValue } from '../linux/netlink/nft-value.ts'
import type { NftOperation, NftSet } from '../linux/netlink/nftables.ts'

const where = { family: 'ip', table: 'skep-dns' } as const
const resolvers: NftSet = { ...where, set: 'resolvers', key: ['ipv4'] }

/** Mark of packets that are not redirected. */
export const passMark = 0x5344_4e53

/** Before Docker's rules (dstnat, -100). */
const priority = -105

/** Docker's resolver in a container. */
export const engineResolver = '127.0.0.11'
/** Docker's resolver in a container, and ours. */
export const usualResolvers: readonly string[] = [engineResolver, '127.0.0.53']

/** Where our sockets are bound in a container's namespace. */
export const dnsHost = '127.0.0.53'
export const dnsPort = 53

export interface DnsRedirect {
  readonly udpPort: number
  readonly tcpPort: number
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

/** Makes the redirect anew, whatever was there. */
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
    { type: 'add-chain', ...chain, base: { type: 'nat', hook: 'output', priority } },
    { type: 'add-rule', ...chain, expressions: rule('udp', udpPort) },
    { type: 'add-rule', ...chain, expressions: rule('tcp', tcpPort) },
  ]
}

/** Changes the gateways. */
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

/** Removes the redirect. Throws ENOENT, in the kernel's words, where there is none. */
export const removeRedirect: readonly NftOperation[] = [{ type: 'delete-table', ...where }]

function elementsOf(addresses: readonly string[]): { key: [string] }[] {
  return [...new Set(addresses)].map((address) => ({ key: [address] }))
}
