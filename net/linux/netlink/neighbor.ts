// Neighbours (which MAC an address has) and a bridge's forwarding table (which port a MAC is
// behind), as rtnetlink reports and takes them. Pure.
//
//   ndmsg: u8 family, u8, u16, i32 index, u16 state, u8 flags, u8 type
//
// The two are one message: with family AF_INET or AF_INET6 it is a neighbour, with AF_BRIDGE an
// entry of the forwarding table.
//
// Source: linux/neighbour.h (NDA_*, NUD_*, NTF_*).

import { formatMac } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { AF_BRIDGE } from '../constants.ts'
import { decodeIp, encodeIp, versionOf } from '../sockets/ip-bytes.ts'
import { macBytes } from './link.ts'
import { type Attribute, bytesAttribute, readU32, splitBody, u32 } from './netlink-message.ts'

/** A neighbour of a link. */
export interface Neighbor {
  readonly index: number
  readonly ip: string
  /** Undefined where it is being asked for, or did not answer. */
  readonly mac?: string
  /** Written by somebody and never forgotten. */
  readonly isPermanent: boolean
}

/** An entry of a bridge's forwarding table. */
export interface FdbEntry {
  /** The port that frames for it leave by. */
  readonly index: number
  readonly mac: string
  readonly master?: number
  /** Not learned, so never forgotten. */
  readonly isStatic: boolean
  /** The MAC of the bridge or port itself: frames for it are for this host. */
  readonly isOwn: boolean
  /** Of a vxlan: the host behind which it is. */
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
const NUD_REACHABLE = 0x02
const NUD_NOARP = 0x40
const NUD_PERMANENT = 0x80

interface Encoded {
  readonly header: Buffer
  readonly attributes: readonly Attribute[]
}

/** A neighbour for RTM_NEWNEIGH; without MAC for RTM_DELNEIGH. */
export function encodeNeighbor(neighbor: {
  readonly index: number
  readonly ip: string
  readonly mac?: string
  /** Default true; otherwise it is known now and may be forgotten. */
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

/** An entry for a MAC behind a port, permanent; with `destination` one of a vxlan's own table. */
export function encodeFdb(entry: {
  readonly index: number
  readonly mac: string
  readonly destination?: string
}): Encoded {
  const { index, mac, destination } = entry
  const flags = destination === undefined ? NTF_MASTER : NTF_SELF
  const state = destination === undefined ? NUD_NOARP : NUD_PERMANENT
  const header = neighborHeader({ family: AF_BRIDGE, index, state, flags })
  const attributes = [bytesAttribute(NDA_LLADDR, macBytes(mac))]
  if (destination !== undefined) {
    attributes.push(bytesAttribute(NDA_DST, encodeIp(destination).bytes))
  }
  return { header, attributes }
}

/** Header and attributes for a dump: neighbours of one link, or entries of one bridge. */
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

/** Reads the body of RTM_NEWNEIGH; undefined for another family. Throws damaged-data. */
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

/** Reads the body of RTM_NEWNEIGH of a bridge; undefined for another family. */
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
