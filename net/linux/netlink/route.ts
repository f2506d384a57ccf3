// Encodes and decodes the rtnetlink messages for addresses, routes and policy rules.
//
//   rtmsg: u8 family, u8 dst prefix, u8 src prefix, u8 tos, u8 table, u8 protocol, u8 scope,
//          u8 type, u32 flags           (a fib rule's header has the same shape)
//   ifaddrmsg: u8 family, u8 prefix, u8 flags, u8 scope, u32 index
//
// Source: linux/rtnetlink.h (RTA_*, RTN_*, RT_SCOPE_*, RT_TABLE_*), linux/if_addr.h (IFA_*),
// linux/fib_rules.h (FRA_*, FR_ACT_*).

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { decodeIp, encodeCidr, encodeIp, familyOf, versionOf } from '../sockets/ip-bytes.ts'
import { checkedLinkName } from './link.ts'
import {
  type Attribute,
  type Attributes,
  bytesAttribute,
  parseText,
  readU32,
  splitBody,
  text,
  u8,
  u32,
} from './netlink-message.ts'

/** IFA_F_TEMPORARY, IFA_F_DADFAILED, IFA_F_DEPRECATED and IFA_F_TENTATIVE. */
const unstableFlags = 0x01 | 0x08 | 0x20 | 0x40

/** An address of a link. */
export interface LinkAddress {
  readonly index: number
  /** The address and its prefix length, such as "10.0.1.1/24". */
  readonly cidr: string
  readonly scope: RouteScope
  /** False for an address that expires, such as one from DHCP or a router advertisement. */
  readonly isPermanent: boolean
  /** Set for an IPv6 address that is temporary (RFC 8981), deprecated, tentative or a duplicate. */
  readonly isUnstable?: true
  /** Set for an address in the form of `encodeFloatingAddress`, which moves between machines. */
  readonly isFloating?: true
}

export type RouteType =
  | 'unicast'
  | 'local'
  | 'broadcast'
  | 'anycast'
  | 'multicast'
  | 'blackhole'
  | 'unreachable'
  | 'prohibit'
  | 'throw'
  | 'other'

export type RouteScope = 'global' | 'site' | 'link' | 'host' | 'nowhere'

/** A route of any table. */
export interface Route {
  /** A subnet such as "10.0.1.0/24". The default route is "0.0.0.0/0" or "::/0". */
  readonly destination: string
  /**
   * The index of the output link, if the route has one. A multipath route (ECMP) is listed once for
   * each next hop.
   */
  readonly index?: number
  readonly gateway?: string
  readonly source?: string
  readonly table: number
  readonly type: RouteType
  readonly scope: RouteScope
  readonly priority?: number
}

/**
 * A route to add or remove. If there is no gateway, the destination is on the interface's own
 * network. If there is no interface index, the route is not tied to a specific interface.
 */
export interface RouteChange {
  readonly destination: string
  readonly index?: number
  readonly gateway?: string
  readonly source?: string
  /** The default is the main table, or the local table for a route of type local. */
  readonly table?: number
  /** Default: unicast. */
  readonly type?: RouteType
  readonly priority?: number
}

/** A policy rule, which routes the matching packets by the given table. */
export interface Rule {
  readonly version: 4 | 6
  readonly table: number
  readonly priority?: number
  readonly inputInterface?: string
  readonly mark?: number
  readonly markMask?: number
  /** The source subnet to match, such as "10.0.1.0/24". */
  readonly source?: string
}

export const RTM_NEWADDR = 20
export const RTM_DELADDR = 21
export const RTM_GETADDR = 22
export const RTM_NEWROUTE = 24
export const RTM_DELROUTE = 25
export const RTM_GETROUTE = 26
export const RTM_NEWRULE = 32
export const RTM_DELRULE = 33
export const RTM_GETRULE = 34

/** The built-in routing tables. */
export const RT_TABLE_MAIN = 254
const RT_TABLE_LOCAL = 255

const addressHeaderBytes = 8
const routeHeaderBytes = 12

const IFA_ADDRESS = 1
const IFA_LOCAL = 2
/** struct ifa_cacheinfo: u32 preferred lifetime, u32 valid lifetime, and two timestamps. */
const IFA_CACHEINFO = 6
const IFA_FLAGS = 8
const IFA_F_NODAD = 0x02
const IFA_F_PERMANENT = 0x80
const IFA_F_NOPREFIXROUTE = 0x200
/** No DHCP client configures a host address with such a short lifetime and none of it preferred. */
const floatingSecondsMax = 30

const RTA_DST = 1
const RTA_OIF = 4
const RTA_GATEWAY = 5
const RTA_PRIORITY = 6
const RTA_PREFSRC = 7
const RTA_MULTIPATH = 9
const RTA_TABLE = 15
/** A gateway in another address family, encoded as a u16 family followed by the address. */
const RTA_VIA = 18
/** Marks a route or rule that the kernel created. */
const RTPROT_KERNEL = 2
/**
 * Marks a route that an administrator created. Programs other than routing daemons should use this
 * value.
 */
const RTPROT_STATIC = 4
/** The size of struct rtnexthop: u16 length, u8 flags, u8 hops, i32 index. */
const nextHopBytes = 8

const FRA_SRC = 2
const FRA_IIFNAME = 3
const FRA_PRIORITY = 6
const FRA_FWMARK = 10
const FRA_TABLE = 15
const FRA_FWMASK = 16
const FRA_PROTOCOL = 21
const FR_ACT_TO_TBL = 1

/** RTN_* by number. */
const routeTypes: readonly RouteType[] = [
  ...(['other', 'unicast', 'local', 'broadcast', 'anycast', 'multicast'] as const),
  ...(['blackhole', 'unreachable', 'prohibit', 'throw'] as const),
]

/** RT_SCOPE_*. */
const scopeNumbers: Readonly<Record<RouteScope, number>> = {
  global: 0,
  site: 200,
  link: 253,
  host: 254,
  nowhere: 255,
}

/** Builds the header of a dump request for one IP version, or for both if none is given. */
export function dumpHeader(what: 'address' | 'route' | 'rule', version?: 4 | 6): Buffer {
  const header = Buffer.alloc(what === 'address' ? addressHeaderBytes : routeHeaderBytes)
  if (version !== undefined) header.writeUInt8(familyOf(version), 0)
  return header
}

interface Encoded {
  readonly header: Buffer
  readonly attributes: readonly Attribute[]
}

/**
 * Encodes an address for RTM_NEWADDR or RTM_DELADDR. `hasNoDad` skips duplicate address detection.
 */
export function encodeAddress(address: {
  readonly index: number
  readonly cidr: string
  readonly hasNoDad?: boolean
}): Encoded {
  const { family, bytes, prefix } = encodeCidr(address.cidr)
  const header = Buffer.alloc(addressHeaderBytes)
  header.writeUInt8(family, 0)
  header.writeUInt8(prefix, 1)
  if (address.hasNoDad === true) header.writeUInt8(IFA_F_NODAD, 2)
  header.writeInt32LE(address.index, 4)
  return {
    header,
    attributes: [bytesAttribute(IFA_LOCAL, bytes), bytesAttribute(IFA_ADDRESS, bytes)],
  }
}

/**
 * Encodes a host address that expires and is deprecated from the start. The kernel accepts packets
 * for it, but never chooses it as a source address. Duplicate address detection is skipped, because
 * the caller has already probed the address.
 */
export function encodeFloatingAddress(address: {
  readonly index: number
  readonly cidr: string
  readonly lifetimeSeconds: number
}): Encoded {
  const { header, attributes } = encodeAddress(address)
  const lifetimes = Buffer.alloc(16)
  lifetimes.writeUInt32LE(address.lifetimeSeconds, 4)
  const flags = address.cidr.includes(':') ? IFA_F_NODAD | IFA_F_NOPREFIXROUTE : 0
  return {
    header,
    attributes: [...attributes, bytesAttribute(IFA_CACHEINFO, lifetimes), u32(IFA_FLAGS, flags)],
  }
}

/**
 * Decodes the body of RTM_NEWADDR. Returns undefined for a family other than IPv4 and IPv6. Throws
 * `damaged-data`.
 */
export function decodeAddress(body: Buffer): LinkAddress | undefined {
  const { header, attributes } = splitBody(body, addressHeaderBytes)
  // On a point-to-point link, IFA_ADDRESS is the peer's address.
  const ip = decodeIp(attributes.get(IFA_LOCAL) ?? attributes.get(IFA_ADDRESS))
  if (ip === undefined || versionOf(header.readUInt8(0)) === undefined) return undefined
  const flags = readU32(attributes.get(IFA_FLAGS)) ?? header.readUInt8(2)
  const lifetimes = attributes.get(IFA_CACHEINFO)
  const isFloating =
    header.readUInt8(1) === (ip.includes(':') ? 128 : 32) &&
    lifetimes?.length === 16 &&
    lifetimes.readUInt32LE(0) === 0 &&
    lifetimes.readUInt32LE(4) <= floatingSecondsMax
  return {
    index: header.readInt32LE(4),
    cidr: `${ip}/${header.readUInt8(1)}`,
    scope: scopeOf(header.readUInt8(3)),
    isPermanent: (flags & IFA_F_PERMANENT) !== 0,
    ...(ip.includes(':') && (flags & unstableFlags) !== 0 ? { isUnstable: true } : {}),
    ...(isFloating ? { isFloating: true } : {}),
  }
}

/**
 * Encodes a route for RTM_NEWROUTE or RTM_DELROUTE. Throws `invalid-argument` for an invalid
 * address.
 */
export function encodeRoute(route: RouteChange): Encoded {
  const { family, bytes, prefix } = encodeCidr(route.destination)
  const type = route.type ?? 'unicast'
  const table = route.table ?? (type === 'local' ? RT_TABLE_LOCAL : RT_TABLE_MAIN)
  const header = Buffer.alloc(routeHeaderBytes)
  header.writeUInt8(family, 0)
  header.writeUInt8(prefix, 1)
  // A table number above 255 does not fit into the header, and appears only in the attribute.
  header.writeUInt8(table > 255 ? 0 : table, 4)
  header.writeUInt8(RTPROT_STATIC, 5)
  header.writeUInt8(scopeNumbers[scopeFor(type, route)], 6)
  header.writeUInt8(typeNumber(type), 7)
  const attributes: Attribute[] = [u32(RTA_TABLE, table)]
  if (prefix > 0) attributes.push(bytesAttribute(RTA_DST, bytes))
  if (route.index !== undefined) attributes.push(u32(RTA_OIF, route.index))
  if (route.gateway !== undefined) {
    attributes.push(bytesAttribute(RTA_GATEWAY, encodeIp(route.gateway).bytes))
  }
  if (route.source !== undefined) {
    attributes.push(bytesAttribute(RTA_PREFSRC, encodeIp(route.source).bytes))
  }
  if (route.priority !== undefined) attributes.push(u32(RTA_PRIORITY, route.priority))
  return { header, attributes }
}

/**
 * Returns the scope that the kernel requires: host for a local route, and link for a route without
 * a gateway.
 */
function scopeFor(type: RouteType, route: RouteChange): RouteScope {
  if (type === 'local') return 'host'
  return type === 'unicast' && route.gateway === undefined ? 'link' : 'global'
}

function typeNumber(type: RouteType): number {
  const number = routeTypes.indexOf(type)
  if (number > 0) return number
  throw new CodedError('invalid-argument', `cannot create a route of type ${type}`)
}

/**
 * Decodes the body of RTM_NEWROUTE. A multipath route yields one route for each next hop, and a
 * family other than IPv4 and IPv6 yields none. Throws `damaged-data`.
 */
export function decodeRoutes(body: Buffer): readonly Route[] {
  const { header, attributes } = splitBody(body, routeHeaderBytes)
  const version = versionOf(header.readUInt8(0))
  if (version === undefined) return []
  const any = version === 4 ? '0.0.0.0' : '::'
  const gateway = gatewayOf(attributes)
  const source = decodeIp(attributes.get(RTA_PREFSRC))
  const priority = readU32(attributes.get(RTA_PRIORITY))
  const index = readU32(attributes.get(RTA_OIF))
  const route: Route = {
    destination: `${decodeIp(attributes.get(RTA_DST)) ?? any}/${header.readUInt8(1)}`,
    table: readU32(attributes.get(RTA_TABLE)) ?? header.readUInt8(4),
    type: routeTypes[header.readUInt8(7)] ?? 'other',
    scope: scopeOf(header.readUInt8(6)),
    ...defined({ index, gateway, source, priority }),
  }
  const hops = nextHops(attributes.get(RTA_MULTIPATH))
  return hops.length === 0 ? [route] : hops.map((hop) => ({ ...route, ...hop }))
}

function gatewayOf(attributes: Attributes): string | undefined {
  return decodeIp(attributes.get(RTA_GATEWAY) ?? attributes.get(RTA_VIA)?.subarray(2))
}

function nextHops(bytes: Buffer | undefined): readonly Pick<Route, 'index' | 'gateway'>[] {
  const hops: Pick<Route, 'index' | 'gateway'>[] = []
  if (bytes === undefined) return hops
  for (let at = 0; at + nextHopBytes <= bytes.length; ) {
    const length = bytes.readUInt16LE(at)
    if (length < nextHopBytes || at + length > bytes.length) {
      throw new CodedError('damaged-data', `netlink: a next hop of ${length} bytes at ${at}`)
    }
    const { attributes } = splitBody(bytes.subarray(at, at + length), nextHopBytes)
    const gateway = gatewayOf(attributes)
    const index = bytes.readInt32LE(at + 4)
    hops.push({ index, ...defined({ gateway }) })
    at += (length + 3) & ~3
  }
  return hops
}

/**
 * Encodes a policy routing rule for RTM_NEWRULE. The rule is marked as created by the kernel, so
 * that systemd-networkd keeps the rule. Whenever an interface changes, systemd-networkd removes all
 * rules except its own and the kernel's (networkd.conf, ManageForeignRoutingPolicyRules).
 */
export function encodeNewRule(rule: Rule): Encoded {
  const { header, attributes } = encodeRule(rule)
  return { header, attributes: [...attributes, u8(FRA_PROTOCOL, RTPROT_KERNEL)] }
}

/**
 * Encodes a rule for RTM_DELRULE. The request matches an existing rule regardless of the program
 * that created that rule.
 */
export function encodeRule(rule: Rule): Encoded {
  const header = Buffer.alloc(routeHeaderBytes)
  header.writeUInt8(familyOf(rule.version), 0)
  header.writeUInt8(rule.table > 255 ? 0 : rule.table, 4)
  header.writeUInt8(FR_ACT_TO_TBL, 7)
  const attributes: Attribute[] = [u32(FRA_TABLE, rule.table)]
  if (rule.source !== undefined) {
    const { bytes, prefix } = encodeCidr(rule.source)
    header.writeUInt8(prefix, 2)
    attributes.push(bytesAttribute(FRA_SRC, bytes))
  }
  if (rule.inputInterface !== undefined) {
    attributes.push(text(FRA_IIFNAME, checkedLinkName(rule.inputInterface)))
  }
  if (rule.priority !== undefined) attributes.push(u32(FRA_PRIORITY, rule.priority))
  if (rule.mark !== undefined) attributes.push(u32(FRA_FWMARK, rule.mark))
  if (rule.markMask !== undefined) attributes.push(u32(FRA_FWMASK, rule.markMask))
  return { header, attributes }
}

/**
 * Decodes the body of RTM_NEWRULE. Returns undefined if the rule has an unsupported family or
 * action. Throws `damaged-data`.
 */
export function decodeRule(body: Buffer): Rule | undefined {
  const { header, attributes } = splitBody(body, routeHeaderBytes)
  const version = versionOf(header.readUInt8(0))
  if (version === undefined || header.readUInt8(7) !== FR_ACT_TO_TBL) return undefined
  const source = decodeIp(attributes.get(FRA_SRC))
  const inputInterface = attributes.get(FRA_IIFNAME)
  const mark = readU32(attributes.get(FRA_FWMARK))
  const markMask = readU32(attributes.get(FRA_FWMASK))
  return {
    version,
    table: readU32(attributes.get(FRA_TABLE)) ?? header.readUInt8(4),
    priority: readU32(attributes.get(FRA_PRIORITY)) ?? 0,
    ...(source === undefined ? {} : { source: `${source}/${header.readUInt8(2)}` }),
    ...(inputInterface === undefined ? {} : { inputInterface: parseText(inputInterface) }),
    ...defined({ mark, markMask }),
  }
}

function scopeOf(number: number): RouteScope {
  const names = Object.keys(scopeNumbers) as RouteScope[]
  return names.find((name) => scopeNumbers[name] === number) ?? 'global'
}
