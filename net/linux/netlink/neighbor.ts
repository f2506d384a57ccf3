// Encodes and decodes the rtnetlink messages for neighbors (IP address to MAC address) and for a
// bridge's forwarding table (MAC address to port).
//
//   ndmsg: u8 family, u8, u16, i32 index, u16 state, u8 flags, u8 type
//
// Both use the same message. The families AF_INET and AF_INET6 denote a neighbor, and AF_BRIDGE
// denotes a forwarding entry.
//
// Source: linux/neighbour.h (NDA_*, NUD_*, NTF_*).

import { formatMac } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { AF_BRIDGE } from '../constants.ts'
import { decodeIp, encodeIp, versionOf } from '../sockets/ip-bytes.ts'
import { macBytes } from './link.ts'
import { type Attribute, bytesAttribute, readU32, splitBody, u32 } from './netlink-message.ts'

/** An entry in the neighbor table (ARP or NDP) of a network interface. */
export interface Neighbor {
  readonly index: number
  readonly ip: string
  /** Undefined while the address is being resolved, or if resolution has failed. */
  readonly mac?: string
  /** True for an entry that was added explicitly and never expires. */
  readonly isPermanent: boolean
}

/** An entry of a bridge's forwarding table. */
export interface FdbEntry {
  /** The bridge port through which frames for this MAC address are sent. */
  readonly index: number
  readonly mac: string
  readonly master?: number
  /** True for an entry that was configured instead of learned, and therefore never expires. */
  readonly isStatic: boolean
  /**
   * True if the MAC address belongs to the bridge or port itself, so that its frames are delivered
   * to this host.
   */
  readonly isOwn: boolean
  /** For a VXLAN device, the remote host that has this MAC address. */
  readonly destination?: string
}

export const RTM_NEWNEIGH = 28
export const RTM_DELNEIGH = 29
export const RTM_GETNEIGH = 30

const neighborHeaderBytes = 12
const NDA_DST = 1
const NDA_LLADDR = 2
const NDA_IFINDEX = 8
const NDA_MASTER = 9
const NTF_SELF = 0x2
const NTF_MASTER = 0x4
const NTF_STICKY = 0x40
const NUD_REACHABLE = 0x02
const NUD_NOARP = 0x40
const NUD_PERMANENT = 0x80

interface Encoded {
  readonly header: Buffer
  readonly attributes: readonly Attribute[]
}

/** Encodes a neighbor for RTM_NEWNEIGH. Omit the MAC address for RTM_DELNEIGH. */
export function encodeNeighbor(neighbor: {
  readonly index: number
  readonly ip: string
  readonly mac?: string
  /** The default is true. If false, the entry is marked as reachable and may expire. */
  readonly isPermanent?: boolean
}): Encoded {
  const { family, bytes } = encodeIp(neighbor.ip)
  const state = neighbor.isPermanent === false ? NUD_REACHABLE : NUD_PERMANENT
  const header = neighborHeader({ family, index: neighbor.index, state, flags: 0 })
  const attributes = [bytesAttribute(NDA_DST, bytes)]
  if (neighbor.mac !== undefined) {
    attributes.push(bytesAttribute(NDA_LLADDR, macBytes(neighbor.mac)))
  }
  return { header, attributes }
}

/**
 * Encodes a permanent forwarding entry. If `destination` is given, the entry is for the forwarding
 * table of a VXLAN device. A bridge's entry is sticky, because the bridge would otherwise move it to
 * any port from which it receives a frame with that source address.
 */
export function encodeFdb(entry: {
  readonly index: number
  readonly mac: string
  readonly destination?: string
}): Encoded {
  const { index, mac, destination } = entry
  const flags = destination === undefined ? NTF_MASTER | NTF_STICKY : NTF_SELF
  const state = destination === undefined ? NUD_NOARP : NUD_PERMANENT
  const header = neighborHeader({ family: AF_BRIDGE, index, state, flags })
  const attributes = [bytesAttribute(NDA_LLADDR, macBytes(mac))]
  if (destination !== undefined) {
    attributes.push(bytesAttribute(NDA_DST, encodeIp(destination).bytes))
  }
  return { header, attributes }
}

/** Encodes a dump request for the neighbors of one link or the forwarding entries of one bridge. */
export function encodeNeighborDump(options: {
  readonly index?: number
  readonly bridge?: number
}): Encoded {
  if (options.bridge !== undefined) {
    const header = neighborHeader({ family: AF_BRIDGE, index: 0, state: 0, flags: 0 })
    return { header, attributes: [u32(NDA_MASTER, options.bridge)] }
  }
  const attributes = options.index === undefined ? [] : [u32(NDA_IFINDEX, options.index)]
  return { header: neighborHeader({ family: 0, index: 0, state: 0, flags: 0 }), attributes }
}

function neighborHeader(fields: {
  readonly family: number
  readonly index: number
  readonly state: number
  readonly flags: number
}): Buffer {
  const header = Buffer.alloc(neighborHeaderBytes)
  header.writeUInt8(fields.family, 0)
  header.writeInt32LE(fields.index, 4)
  header.writeUInt16LE(fields.state, 8)
  header.writeUInt8(fields.flags, 10)
  return header
}

/**
 * Decodes the body of RTM_NEWNEIGH. Returns undefined for a family other than IPv4 and IPv6. Throws
 * `damaged-data`.
 */
export function decodeNeighbor(body: Buffer): Neighbor | undefined {
  const { header, attributes } = splitBody(body, neighborHeaderBytes)
  const ip = decodeIp(attributes.get(NDA_DST))
  if (ip === undefined || versionOf(header.readUInt8(0)) === undefined) return undefined
  const mac = attributes.get(NDA_LLADDR)
  return {
    index: header.readInt32LE(4),
    ip,
    isPermanent: (header.readUInt16LE(8) & NUD_PERMANENT) !== 0,
    ...(mac?.length === 6 ? { mac: formatMac(mac) } : {}),
  }
}

/**
 * Decodes the body of a bridge's RTM_NEWNEIGH message. Returns undefined for a family other than
 * AF_BRIDGE.
 */
export function decodeFdb(body: Buffer): FdbEntry | undefined {
  const { header, attributes } = splitBody(body, neighborHeaderBytes)
  const mac = attributes.get(NDA_LLADDR)
  if (mac?.length !== 6 || header.readUInt8(0) !== AF_BRIDGE) return undefined
  const state = header.readUInt16LE(8)
  const master = readU32(attributes.get(NDA_MASTER))
  const destination = decodeIp(attributes.get(NDA_DST))
  return {
    index: header.readInt32LE(4),
    mac: formatMac(mac),
    isStatic: (state & (NUD_NOARP | NUD_PERMANENT)) !== 0,
    isOwn: (state & NUD_PERMANENT) !== 0 && destination === undefined,
    ...defined({ master, destination }),
  }
}
