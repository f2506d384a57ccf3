// Encodes and decodes the rtnetlink messages for links (network devices). The class `Netlink` sends
// these messages.
//
// Source: linux/if_link.h (IFLA_*, IFLA_INFO_*, IFLA_BRPORT_*, IFLA_BR_*), linux/veth.h,
// linux/rtnetlink.h (ifinfomsg: u8 family, u8, u16 type, i32 index, u32 flags, u32 change).

import { formatMac, parseMac } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { AF_BRIDGE } from '../constants.ts'
import { encodeIp } from '../sockets/ip-bytes.ts'
import {
  type Attribute,
  be16,
  bytesAttribute,
  encodeAttributes,
  nested,
  parseNested,
  parseText,
  readU32,
  splitBody,
  text,
  u8,
  u32,
} from './netlink-message.ts'

/** A network device. */
export interface Link {
  readonly index: number
  readonly name: string
  /**
   * The device type, such as "bridge", "veth" or "tun". It is undefined for physical devices and
   * for lo.
   */
  readonly kind?: string
  readonly mtu: number
  /**
   * The MAC address, such as "02:42:0a:00:01:05". It is undefined if the device has no six-byte
   * address.
   */
  readonly mac?: string
  /**
   * True if the link is administratively up. `hasCarrier` shows whether it can actually carry
   * frames.
   */
  readonly isUp: boolean
  readonly hasCarrier: boolean
  readonly isLoopback: boolean
  /** The index of the bridge to which this link is attached. */
  readonly master?: number
  /** The index of the veth peer or of the underlying device, which may be in another namespace. */
  readonly peer?: number
  readonly alias?: string
  /** The link's bridge port settings, if it is attached to a bridge. */
  readonly bridgePort?: BridgePort
}

/** The settings of one bridge port. */
export interface BridgePort {
  /** The bridge learns MAC addresses from the frames that arrive on this port. */
  readonly hasLearning: boolean
  /** The bridge floods frames for unknown MAC addresses to this port. */
  readonly hasFlood: boolean
  readonly hasMulticastFlood: boolean
  readonly hasBroadcastFlood: boolean
  /**
   * The bridge answers ARP and neighbor discovery requests from its own table instead of sending
   * them to this port.
   */
  readonly hasNeighborSuppress: boolean
  /** If true, this bridge port can communicate only with bridge ports that are not isolated. */
  readonly isIsolated: boolean
  readonly hasHairpin: boolean
}

/** The settings of a link that can be changed. Omitted settings keep their values. */
export interface LinkChange {
  readonly isUp?: boolean
  readonly name?: string
  readonly mtu?: number
  readonly mac?: string
  /** The index of the bridge to attach the link to, or 0 to detach it. */
  readonly master?: number
  /** The descriptor of the network namespace into which the link is moved. */
  readonly namespaceFd?: number
  readonly alias?: string
  readonly txQueueLength?: number
  /** The maximum size of a frame that the kernel builds for generic segmentation offload (GSO). */
  readonly gsoBytesMax?: number
}

/** The description of a link to create. */
export interface NewLink extends LinkChange {
  readonly name: string
  readonly kind: string
  /**
   * The other end of a veth pair. That end is created in the namespace that its own `namespaceFd`
   * specifies.
   */
  readonly peerLink?: LinkChange & { readonly name: string }
  /** The index of the parent of a macvlan link, which is created in bridge mode. */
  readonly macvlanParent?: number
  readonly bridge?: BridgeOptions
  readonly vxlan?: VxlanOptions
}

/** The options of a bridge. Omitted options use the kernel's defaults. */
export interface BridgeOptions {
  readonly ageingSeconds?: number
  readonly hasMulticastSnooping?: boolean
  readonly hasStp?: boolean
}

/**
 * The options of a kernel VXLAN device, which is used only for comparison with Skep's own overlay.
 */
export interface VxlanOptions {
  readonly vni: number
  readonly local: string
  readonly port: number
  readonly hasLearning: boolean
}

export const RTM_NEWLINK = 16
export const RTM_DELLINK = 17
export const RTM_GETLINK = 18
/**
 * A message type that is similar to RTM_NEWLINK. The settings of a bridge port can be changed only
 * with this type.
 */
export const RTM_SETLINK = 19
/** The size of struct ifinfomsg. */
const linkHeaderBytes = 16

const IFLA_ADDRESS = 1
const IFLA_IFNAME = 3
const IFLA_MTU = 4
const IFLA_LINK = 5
const IFLA_MASTER = 10
const IFLA_PROTINFO = 12
const IFLA_TXQLEN = 13
const IFLA_LINKINFO = 18
const IFLA_IFALIAS = 20
const IFLA_NET_NS_FD = 28
const IFLA_GSO_MAX_SIZE = 41
const IFLA_INFO_KIND = 1
const IFLA_INFO_DATA = 2
const IFLA_INFO_SLAVE_KIND = 4
const IFLA_INFO_SLAVE_DATA = 5
const VETH_INFO_PEER = 1
const IFLA_BR_AGEING_TIME = 4
const IFLA_BR_STP_STATE = 5
const IFLA_BR_MCAST_SNOOPING = 23
const IFLA_MACVLAN_MODE = 1
const MACVLAN_MODE_BRIDGE = 4
const IFLA_VXLAN_ID = 1
const IFLA_VXLAN_LOCAL = 4
const IFLA_VXLAN_LEARNING = 7
const IFLA_VXLAN_PORT = 15

/** Maps each field of BridgePort to its IFLA_BRPORT_* attribute. */
const bridgePortAttributes = {
  hasHairpin: 4,
  hasLearning: 8,
  hasFlood: 9,
  hasMulticastFlood: 27,
  hasBroadcastFlood: 30,
  hasNeighborSuppress: 32,
  isIsolated: 33,
} as const satisfies Record<keyof BridgePort, number>

const portFields = Object.keys(bridgePortAttributes) as (keyof BridgePort)[]

const IFF_UP = 0x1
const IFF_LOOPBACK = 0x8
const IFF_LOWER_UP = 0x10000
/**
 * Matches a valid link name, which has at most 15 bytes and no slash, colon or white space
 * (dev_valid_name).
 */
const linkName = /^(?!\.{1,2}$)[^\s/:\0]{1,15}$/

/** Returns the name if it is a valid link name. Throws `invalid-argument` otherwise. */
export function checkedLinkName(name: string): string {
  if (linkName.test(name) && Buffer.byteLength(name) <= 15) return name
  throw new CodedError(
    'invalid-argument',
    `link name ${JSON.stringify(name)} must have 1 to 15 bytes and must not contain "/", ":" or white space`,
  )
}

/**
 * Builds the header of a link message. If `isUp` is undefined, the link's state does not change.
 */
export function linkHeader(options: {
  readonly index?: number
  readonly isUp?: boolean | undefined
  readonly family?: number
}): Buffer {
  const header = Buffer.alloc(linkHeaderBytes)
  header.writeUInt8(options.family ?? 0, 0)
  header.writeInt32LE(options.index ?? 0, 4)
  if (options.isUp !== undefined) {
    header.writeUInt32LE(options.isUp ? IFF_UP : 0, 8)
    header.writeUInt32LE(IFF_UP, 12)
  }
  return header
}

/** Builds the message header for a change to a bridge port. */
export function bridgePortHeader(index: number): Buffer {
  return linkHeader({ index, family: AF_BRIDGE })
}

/**
 * Encodes the attributes of a new link. Throws `invalid-argument` for an invalid name, MAC address
 * or kind.
 */
export function encodeNewLink(link: NewLink): readonly Attribute[] {
  const data = kindData(link)
  const info = [text(IFLA_INFO_KIND, link.kind)]
  if (data.length > 0) info.push(nested(IFLA_INFO_DATA, data))
  const parent = link.macvlanParent === undefined ? [] : [u32(IFLA_LINK, link.macvlanParent)]
  return [...encodeLinkChange(link), ...parent, nested(IFLA_LINKINFO, info)]
}

/** Restricts a dump to the links of one kind, or to the ports of one bridge. */
export type LinkFilter = Partial<Pick<Link, 'kind' | 'master'>>

/** Encodes the attributes of a filtered dump request. */
export function encodeLinkFilter({ kind, master }: LinkFilter): readonly Attribute[] {
  return [
    ...(kind === undefined ? [] : [nested(IFLA_LINKINFO, [text(IFLA_INFO_KIND, kind)])]),
    ...(master === undefined ? [] : [u32(IFLA_MASTER, master)]),
  ]
}

function kindData(link: NewLink): readonly Attribute[] {
  if (link.peerLink !== undefined) return [encodePeer(link.peerLink)]
  if (link.bridge !== undefined) return encodeBridge(link.bridge)
  if (link.macvlanParent !== undefined) return [u32(IFLA_MACVLAN_MODE, MACVLAN_MODE_BRIDGE)]
  if (link.vxlan !== undefined) return encodeVxlan(link.vxlan)
  return []
}

/** Encodes the other end of a veth pair, which is a link message nested in an attribute. */
function encodePeer(peer: LinkChange): Attribute {
  const header = linkHeader({ isUp: peer.isUp })
  const attributes = encodeAttributes(encodeLinkChange(peer))
  return bytesAttribute(VETH_INFO_PEER, Buffer.concat([header, attributes]))
}

function encodeBridge(options: BridgeOptions): readonly Attribute[] {
  const { ageingSeconds, hasMulticastSnooping, hasStp } = options
  const attributes: Attribute[] = []
  // The kernel expects hundredths of a second (USER_HZ).
  if (ageingSeconds !== undefined) attributes.push(u32(IFLA_BR_AGEING_TIME, ageingSeconds * 100))
  if (hasStp !== undefined) attributes.push(u32(IFLA_BR_STP_STATE, Number(hasStp)))
  if (hasMulticastSnooping !== undefined) {
    attributes.push(u8(IFLA_BR_MCAST_SNOOPING, Number(hasMulticastSnooping)))
  }
  return attributes
}

function encodeVxlan(options: VxlanOptions): readonly Attribute[] {
  return [
    u32(IFLA_VXLAN_ID, options.vni),
    bytesAttribute(IFLA_VXLAN_LOCAL, encodeIp(options.local).bytes),
    u8(IFLA_VXLAN_LEARNING, Number(options.hasLearning)),
    be16(IFLA_VXLAN_PORT, options.port),
  ]
}

/**
 * Encodes a change, except for `isUp`, which belongs in the header. Throws `invalid-argument` for
 * an invalid name or MAC address.
 */
export function encodeLinkChange(change: LinkChange): readonly Attribute[] {
  const { name, mtu, mac, master, namespaceFd, alias, txQueueLength, gsoBytesMax } = change
  const attributes: Attribute[] = []
  if (name !== undefined) attributes.push(text(IFLA_IFNAME, checkedLinkName(name)))
  if (mtu !== undefined) attributes.push(u32(IFLA_MTU, mtu))
  if (mac !== undefined) attributes.push(bytesAttribute(IFLA_ADDRESS, macBytes(mac)))
  if (master !== undefined) attributes.push(u32(IFLA_MASTER, master))
  if (namespaceFd !== undefined) attributes.push(u32(IFLA_NET_NS_FD, namespaceFd))
  if (alias !== undefined) attributes.push(text(IFLA_IFALIAS, alias))
  if (txQueueLength !== undefined) attributes.push(u32(IFLA_TXQLEN, txQueueLength))
  if (gsoBytesMax !== undefined) attributes.push(u32(IFLA_GSO_MAX_SIZE, gsoBytesMax))
  return attributes
}

/**
 * Returns the six bytes of a MAC address. Throws `invalid-argument` if the text is not a MAC
 * address.
 */
export function macBytes(mac: string): Uint8Array {
  const bytes = parseMac(mac)
  if (bytes === undefined) {
    throw new CodedError(
      'invalid-argument',
      `MAC address ${JSON.stringify(mac)} must have six bytes, such as 02:42:0a:00:01:05`,
    )
  }
  return bytes
}

/** Encodes a change to a bridge port. Use `bridgePortHeader` for the header of the message. */
export function encodeBridgePort(change: Partial<BridgePort>): readonly Attribute[] {
  const attributes = portFields.flatMap((field) => {
    const value = change[field]
    return value === undefined ? [] : [u8(bridgePortAttributes[field], Number(value))]
  })
  return [nested(IFLA_PROTINFO, attributes)]
}

/** Encodes the attributes that identify a link by name, for a request that has no link index. */
export function encodeLinkName(name: string): readonly Attribute[] {
  return [text(IFLA_IFNAME, checkedLinkName(name))]
}

/** Reads the body of RTM_NEWLINK. Throws `damaged-data`. */
export function decodeLink(body: Buffer): Link {
  const { header, attributes } = splitBody(body, linkHeaderBytes)
  const flags = header.readUInt32LE(8)
  const info = parseNested(attributes.get(IFLA_LINKINFO))
  const mac = attributes.get(IFLA_ADDRESS)
  const kind = info.get(IFLA_INFO_KIND)
  const master = readU32(attributes.get(IFLA_MASTER))
  const peer = readU32(attributes.get(IFLA_LINK))
  const alias = attributes.get(IFLA_IFALIAS)
  const slaveKind = info.get(IFLA_INFO_SLAVE_KIND)
  const isBridgePort = slaveKind !== undefined && parseText(slaveKind) === 'bridge'
  return {
    index: header.readInt32LE(4),
    name: parseText(attributes.get(IFLA_IFNAME) ?? Buffer.alloc(0)),
    mtu: readU32(attributes.get(IFLA_MTU)) ?? 0,
    isUp: (flags & IFF_UP) !== 0,
    hasCarrier: (flags & IFF_LOWER_UP) !== 0,
    isLoopback: (flags & IFF_LOOPBACK) !== 0,
    ...(kind === undefined ? {} : { kind: parseText(kind) }),
    ...(mac?.length === 6 ? { mac: formatMac(mac) } : {}),
    ...defined({ master, peer }),
    ...(alias === undefined ? {} : { alias: parseText(alias) }),
    ...(isBridgePort ? { bridgePort: decodeBridgePort(info.get(IFLA_INFO_SLAVE_DATA)) } : {}),
  }
}

function decodeBridgePort(bytes: Buffer | undefined): BridgePort {
  const attributes = parseNested(bytes)
  const has = (field: keyof BridgePort): boolean =>
    attributes.get(bridgePortAttributes[field])?.[0] === 1
  return {
    hasLearning: has('hasLearning'),
    hasFlood: has('hasFlood'),
    hasMulticastFlood: has('hasMulticastFlood'),
    hasBroadcastFlood: has('hasBroadcastFlood'),
    hasNeighborSuppress: has('hasNeighborSuppress'),
    isIsolated: has('isIsolated'),
    hasHairpin: has('hasHairpin'),
  }
}
