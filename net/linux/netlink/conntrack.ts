// Lists and deletes the flows in the kernel's connection tracking table.
//
// Once NAT has directed a flow to one of a service's tasks, all later packets of that flow go to
// the same task. New rules affect only new flows. The flows of a stopped task must therefore be
// deleted, so that their next packets go through the rules again.
//
//   original   client 10.0.1.7:4000 -> VIP 10.0.1.2:53
//   reply      task 10.0.1.9:53 -> client 10.0.1.7:4000      found by replySource
//
// All functions act on the thread's current network namespace.
//
// Source: linux/netfilter/nfnetlink_conntrack.h (CTA_*), nf_conntrack_common.h (IPS_*).

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { hasErrno } from '../../native/ffi.ts'
import { decodeIp, encodeIp, familyOf, versionOf } from '../sockets/ip-bytes.ts'
import {
  type Attribute,
  type Attributes,
  be32,
  bytesAttribute,
  type NetlinkRequest,
  nested,
  parseNested,
  readBe16,
  readBe32,
  splitBody,
  u8,
  u32,
} from './netlink-message.ts'
import { NETLINK_NETFILTER, NetlinkSocket } from './netlink-socket.ts'
import { type ProtocolName, protocolNumbers } from './nft-value.ts'

/** One direction of a flow. The ports are present for TCP, UDP and SCTP. */
export interface FlowDirection {
  readonly source: string
  readonly destination: string
  readonly sourcePort?: number
  readonly destinationPort?: number
}

/** A tracked flow, with the addresses of its original packets and of its replies. */
export interface ConntrackFlow {
  readonly version: 4 | 6
  /** The IP protocol number, such as 6 for TCP or 17 for UDP. */
  readonly protocol: number
  readonly original: FlowDirection
  readonly reply: FlowDirection
  readonly mark?: number
}

/** Selects the flows that match all of the given fields. */
export interface FlowFilter {
  readonly version?: 4 | 6
  readonly protocol?: ProtocolName | number
  readonly originalSource?: string
  readonly originalDestination?: string
  readonly originalDestinationPort?: number
  readonly replySource?: string
  readonly replySourcePort?: number
  readonly replyDestination?: string
}

const NFNL_SUBSYS_CTNETLINK = 1
const IPCTNL_MSG_CT_GET = 1
const IPCTNL_MSG_CT_DELETE = 2
const IPCTNL_MSG_CT_GET_STATS = 5
const CTA_STATS_GLOBAL_ENTRIES = 1
const nfgenBytes = 4
/**
 * The cost of one scan of the kernel's conntrack table, expressed as a number of flows. A scan
 * takes about 5 ms, and decoding this many flows takes the same time.
 */
const flowsPerWalk = 150

const CTA_TUPLE_ORIG = 1
const CTA_TUPLE_REPLY = 2
const CTA_MARK = 8
const CTA_ID = 12
const CTA_ZONE = 18
const CTA_FILTER = 25
const CTA_FILTER_ORIG_FLAGS = 1
const CTA_FILTER_REPLY_FLAGS = 2
/** The bits of the two filter flag attributes (nf_internals.h). */
const CTA_FILTER_F_IP_SRC = 0x1
const CTA_FILTER_F_IP_DST = 0x2
const CTA_FILTER_F_PROTO_NUM = 0x8
const CTA_TUPLE_IP = 1
const CTA_TUPLE_PROTO = 2
const CTA_IP_V4_SRC = 1
const CTA_IP_V4_DST = 2
const CTA_IP_V6_SRC = 3
const CTA_IP_V6_DST = 4
const CTA_PROTO_NUM = 1
const CTA_PROTO_SRC_PORT = 2
const CTA_PROTO_DST_PORT = 3

/**
 * Returns the flows that match any of the filters, or all flows if there is no filter. Throws
 * `unavailable`, or an error with the errno EPERM.
 */
export function listFlows(...filters: readonly FlowFilter[]): readonly ConntrackFlow[] {
  return withSocket((socket) => findFlows(socket, filters).map(({ flow }) => flow))
}

/**
 * Deletes the flows that match any of the filters, and returns their number. Without a filter, it
 * deletes nothing. Flows that expire meanwhile are not counted. Throws `unavailable`, or an error
 * with the errno EPERM.
 */
export function deleteFlows(...filters: readonly FlowFilter[]): number {
  if (filters.length === 0) return 0
  return withSocket((socket) => deleteFlowsBy(socket, filters))
}

/** Like `deleteFlows`, but deletes only the matching flows for which `isOutdated` returns true. */
export function deleteFlowsIf(
  filter: FlowFilter,
  isOutdated: (flow: ConntrackFlow) => boolean,
): void {
  withSocket((socket) => {
    for (const { flow, attributes } of findFlows(socket, [filter])) {
      if (isOutdated(flow)) deleteFlow(socket, flow, attributes)
    }
  })
}

/** Like `deleteFlows`, but uses an open netfilter socket and acts on that socket's namespace. */
export function deleteFlowsBy(socket: NetlinkSocket, filters: readonly FlowFilter[]): number {
  const found = filters.length === 0 ? [] : findFlows(socket, filters)
  return found.filter(({ flow, attributes }) => deleteFlow(socket, flow, attributes)).length
}

interface Found {
  readonly flow: ConntrackFlow
  readonly attributes: Attributes
}

function findFlows(socket: NetlinkSocket, filters: readonly FlowFilter[]): readonly Found[] {
  // The flows are counted first, so that the scan can be skipped if this namespace has none. The
  // kernel has one conntrack table for all namespaces, so a scan takes milliseconds even if it
  // finds nothing.
  const count = countFlows(socket)
  if (count === 0) return []
  const wanted = filters.length === 0 ? [{}] : filters
  // If there are few flows, reading all of them once is faster than scanning the table for each
  // filter.
  const isOneWalk = count !== undefined && count < wanted.length * flowsPerWalk
  const found = new Map<string, Found>()
  for (const filter of isOneWalk ? [{}] : wanted) {
    for (const body of socket.dump('list flows', encodeFlowDump(filter))) {
      const { header, attributes } = splitBody(body, nfgenBytes)
      const flow = decodeFlow(header.readUInt8(0), attributes)
      if (flow === undefined || !wanted.some((one) => fitsFilter(flow, one))) continue
      // The flow's original addresses and ports serve as a key to remove duplicates, because one
      // flow can match several filters.
      const tuple = attributes.get(CTA_TUPLE_ORIG)?.toString('latin1') ?? ''
      found.set(`${readBe32(attributes.get(CTA_ID))} ${tuple}`, { flow, attributes })
    }
  }
  return [...found.values()]
}

/** Returns the number of flows in this namespace, or undefined if the kernel does not report it. */
function countFlows(socket: NetlinkSocket): number | undefined {
  const [body] = socket.request('count flows', requestOf(IPCTNL_MSG_CT_GET_STATS, 0, []))
  if (body === undefined) return undefined
  return readBe32(splitBody(body, nfgenBytes).attributes.get(CTA_STATS_GLOBAL_ENTRIES))
}

/**
 * Encodes a request that lists the conntrack flows that match a filter. Since Linux 5.8 the kernel
 * filters by address and protocol, which matters because a busy host has 100,000 flows. Older
 * kernels return all flows. The caller must check the other fields of the filter itself.
 */
export function encodeFlowDump(filter: FlowFilter): NetlinkRequest {
  const { originalSource, originalDestination, replySource, replyDestination } = filter
  const some = originalSource ?? originalDestination ?? replySource ?? replyDestination
  const version =
    filter.version ?? (some === undefined ? undefined : versionOf(encodeIp(some).family))
  const protocol = protocolNumber(filter.protocol)
  const attributes: Attribute[] = []
  const flags: Attribute[] = []
  for (const [tuple, flag, source, destination] of [
    [CTA_TUPLE_ORIG, CTA_FILTER_ORIG_FLAGS, originalSource, originalDestination],
    [CTA_TUPLE_REPLY, CTA_FILTER_REPLY_FLAGS, replySource, replyDestination],
  ] as const) {
    const direction = encodeDirection({ version, source, destination, protocol })
    if (direction === undefined) continue
    attributes.push(nested(tuple, direction.attributes))
    flags.push(u32(flag, direction.flags))
  }
  // The kernel accepts a filter without addresses only for a specific IP version.
  if (flags.length === 0 && protocol !== undefined && version !== undefined) {
    attributes.push(
      nested(CTA_TUPLE_ORIG, [nested(CTA_TUPLE_PROTO, [u8(CTA_PROTO_NUM, protocol)])]),
    )
    flags.push(u32(CTA_FILTER_ORIG_FLAGS, CTA_FILTER_F_PROTO_NUM))
  }
  const family = version === undefined ? 0 : familyOf(version)
  if (flags.length > 0) attributes.push(nested(CTA_FILTER, flags))
  return requestOf(IPCTNL_MSG_CT_GET, family, attributes)
}

/** Encodes the kernel's filter for one direction. Returns undefined if no address is given. */
function encodeDirection(tuple: {
  readonly version: 4 | 6 | undefined
  readonly source: string | undefined
  readonly destination: string | undefined
  readonly protocol: number | undefined
}): { readonly attributes: readonly Attribute[]; readonly flags: number } | undefined {
  const { version, source, destination, protocol } = tuple
  if (source === undefined && destination === undefined) return undefined
  const isIp6 = version === 6
  const ips: Attribute[] = []
  let flags = 0
  if (source !== undefined) {
    ips.push(bytesAttribute(isIp6 ? CTA_IP_V6_SRC : CTA_IP_V4_SRC, encodeIp(source).bytes))
    flags |= CTA_FILTER_F_IP_SRC
  }
  if (destination !== undefined) {
    ips.push(bytesAttribute(isIp6 ? CTA_IP_V6_DST : CTA_IP_V4_DST, encodeIp(destination).bytes))
    flags |= CTA_FILTER_F_IP_DST
  }
  const attributes = [nested(CTA_TUPLE_IP, ips)]
  if (protocol !== undefined) {
    attributes.push(nested(CTA_TUPLE_PROTO, [u8(CTA_PROTO_NUM, protocol)]))
    flags |= CTA_FILTER_F_PROTO_NUM
  }
  return { attributes, flags }
}

/** Decodes the attributes of a flow. Returns undefined for a family other than IPv4 and IPv6. */
export function decodeFlow(family: number, attributes: Attributes): ConntrackFlow | undefined {
  const version = versionOf(family)
  const original = parseNested(attributes.get(CTA_TUPLE_ORIG))
  if (version === undefined || original.size === 0) return undefined
  const protocol = parseNested(original.get(CTA_TUPLE_PROTO)).get(CTA_PROTO_NUM)
  const mark = readBe32(attributes.get(CTA_MARK))
  return {
    version,
    protocol: protocol?.[0] ?? 0,
    original: decodeDirection(original),
    reply: decodeDirection(parseNested(attributes.get(CTA_TUPLE_REPLY))),
    ...defined({ mark }),
  }
}

function decodeDirection(tuple: Attributes): FlowDirection {
  const ip = parseNested(tuple.get(CTA_TUPLE_IP))
  const proto = parseNested(tuple.get(CTA_TUPLE_PROTO))
  const sourcePort = readBe16(proto.get(CTA_PROTO_SRC_PORT))
  const destinationPort = readBe16(proto.get(CTA_PROTO_DST_PORT))
  return {
    source: decodeIp(ip.get(CTA_IP_V4_SRC) ?? ip.get(CTA_IP_V6_SRC)) ?? '',
    destination: decodeIp(ip.get(CTA_IP_V4_DST) ?? ip.get(CTA_IP_V6_DST)) ?? '',
    ...defined({ sourcePort, destinationPort }),
  }
}

/** Reports whether the flow matches every field of the filter. */
export function fitsFilter(flow: ConntrackFlow, filter: FlowFilter): boolean {
  const { original, reply } = flow
  const pairs: readonly (readonly [unknown, unknown])[] = [
    [filter.version, flow.version],
    [protocolNumber(filter.protocol), flow.protocol],
    [filter.originalSource, original.source],
    [filter.originalDestination, original.destination],
    [filter.originalDestinationPort, original.destinationPort],
    [filter.replySource, reply.source],
    [filter.replySourcePort, reply.sourcePort],
    [filter.replyDestination, reply.destination],
  ]
  return pairs.every(([want, got]) => want === undefined || want === got)
}

function protocolNumber(protocol: ProtocolName | number | undefined): number | undefined {
  return typeof protocol === 'string' ? protocolNumbers[protocol] : protocol
}

/** Deletes one flow. Returns false if the flow has already expired. */
function deleteFlow(socket: NetlinkSocket, flow: ConntrackFlow, attributes: Attributes): boolean {
  // The request must include the tuple (addresses and ports) of the flow. Without a tuple, the
  // kernel would delete all flows.
  const tuple = attributes.get(CTA_TUPLE_ORIG)
  const id = readBe32(attributes.get(CTA_ID))
  if (tuple === undefined || id === undefined) {
    throw new CodedError('damaged-data', 'conntrack: a flow without addresses or id')
  }
  const names = [bytesAttribute(CTA_TUPLE_ORIG, tuple), be32(CTA_ID, id)]
  const zone = attributes.get(CTA_ZONE)
  if (zone !== undefined) names.push(bytesAttribute(CTA_ZONE, zone))
  const { source, destination } = flow.original
  const family = familyOf(flow.version)
  try {
    const request = requestOf(IPCTNL_MSG_CT_DELETE, family, names)
    socket.request(`delete flow from ${source} to ${destination}`, request)
    return true
  } catch (error) {
    if (hasErrno(error, 'ENOENT')) return false
    throw error
  }
}

function requestOf(
  type: number,
  family: number,
  attributes: NetlinkRequest['attributes'],
): NetlinkRequest {
  const header = Buffer.of(family, 0, 0, 0)
  return { type: (NFNL_SUBSYS_CTNETLINK << 8) | type, flags: 0, header, attributes }
}

function withSocket<T>(act: (socket: NetlinkSocket) => T): T {
  const socket = new NetlinkSocket(NETLINK_NETFILTER)
  try {
    return act(socket)
  } finally {
    socket.close()
  }
}
