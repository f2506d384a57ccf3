// Handles GSO frames (TSO and USO), which have one TCP or UDP header and up to 64 KB of payload
// that the kernel later splits into packets. Over UDP, such a frame is sent in slices. If a slice
// is lost, the other slices are still delivered, with their headers patched to match.
//
//   sent      | header | slice 0 | slice 1 | slice 2 |
//   arrived   | header | slice 0 |         | slice 2 |    slice 1 was lost
//   written   | header | slice 0 |  and  | header' | slice 2 |
//
// header' has the sequence number, IP ID, lengths and checksums of slice 2. Only the last part
// keeps the FIN and PSH flags.

import { ethernetBytes, etherType, foldSum, ipProtocol, sumWords } from './ethernet.ts'
import { vnetBytes } from './wire.ts'

/** virtio_net_hdr's gso_type (linux/virtio_net.h). */
export const gsoType = { none: 0, tcp4: 1, tcp6: 4, udp: 5, ecnBit: 0x80 } as const

/** The offsets of the fields of struct virtio_net_hdr (the "vnet header") that this module uses. */
const vnet = { flags: 0, gsoType: 1, headerLength: 2, gsoSize: 4, csumStart: 6 } as const

const tcpFlags = { fin: 0x01, psh: 0x08, cwr: 0x80 } as const
const headerBytesMax = 256

/**
 * The layout of a GSO frame, which is an oversized frame that the kernel later splits into packets.
 */
export interface GsoShape {
  /** The combined length of the Ethernet, IP and transport headers. */
  readonly headerLength: number
  /** The payload size of each packet after segmentation. */
  readonly gsoSize: number
  readonly isTcp: boolean
}

/**
 * Reads the layout of the frame that follows the vnet header at `at`. Returns undefined for a frame
 * that is not GSO or is inconsistent. Such a frame cannot be sliced.
 */
export function readGsoShape(view: DataView, at: number, length: number): GsoShape | undefined {
  const type = view.getUint8(at + vnet.gsoType) & ~gsoType.ecnBit
  if (type === gsoType.none) return undefined
  const isTcp = type === gsoType.tcp4 || type === gsoType.tcp6
  if (!isTcp && type !== gsoType.udp) return undefined
  const gsoSize = view.getUint16(at + vnet.gsoSize, true)
  const start = view.getUint16(at + vnet.csumStart, true)
  const frameAt = at + vnetBytes
  if (
    gsoSize === 0 ||
    start < ethernetBytes + 20 ||
    start + 20 > Math.min(length, headerBytesMax)
  ) {
    return undefined
  }
  const transport = isTcp ? (view.getUint8(frameAt + start + 12) >> 4) * 4 : 8
  const headerLength = start + transport
  return headerLength > Math.min(length, headerBytesMax)
    ? undefined
    : { headerLength, gsoSize, isTcp }
}

/**
 * A large frame is sent in slices. Returns the length of the slice that starts at `offset`, given
 * `room` bytes of space. TCP data can be split anywhere, so each TCP slice fills the space. The
 * datagrams then have equal sizes and can be sent in one batch. UDP data is split only at packet
 * boundaries.
 */
export function sliceLength(plan: {
  readonly shape: GsoShape
  readonly offset: number
  readonly total: number
  readonly room: number
}): number {
  const { shape, offset, total, room } = plan
  const left = total - offset
  // The length of the first slice includes the frame's header. Later slices carry a separate copy
  // of the header.
  const head = offset === 0 ? shape.headerLength : 0
  if (left <= room) return left
  if (shape.isTcp) return room
  const packets = Math.floor((room - head) / shape.gsoSize)
  return packets === 0 ? left : head + packets * shape.gsoSize
}

/** A range of a GSO frame's payload. `from` and `to` are relative to the first payload byte. */
export interface GsoPart {
  readonly from: number
  readonly to: number
  /** The payload size of the whole frame. */
  readonly total: number
}

/**
 * Rewrites the vnet, Ethernet, IP and transport headers at `at`, so that they describe only this
 * part of the frame.
 */
export function patchHeaders(view: DataView, at: number, part: GsoPart, shape: GsoShape): void {
  const frameAt = at + vnetBytes
  const start = view.getUint16(at + vnet.csumStart, true)
  const bytes = part.to - part.from
  const ipAt = frameAt + ethernetBytes
  const transportAt = frameAt + start
  const transportBytes = shape.headerLength - start + bytes
  const isIp4 = view.getUint16(frameAt + 12) === etherType.ip4
  if (isIp4)
    patchIp4(view, { ipAt, length: shape.headerLength - ethernetBytes + bytes, part, shape })
  else view.setUint16(ipAt + 4, shape.headerLength - ethernetBytes - 40 + bytes)
  if (shape.isTcp) patchTcp(view, transportAt, part)
  else view.setUint16(transportAt + 4, transportBytes)
  const protocol = shape.isTcp ? ipProtocol.tcp : ipProtocol.udp
  const addresses = isIp4 ? { at: ipAt + 12, length: 8 } : { at: ipAt + 8, length: 32 }
  // Only the sum of the pseudo-header is stored in the checksum field, and it is not complemented.
  // The kernel or the network card computes the rest of the checksum.
  const sum = sumWords(view, { ...addresses, start: protocol + transportBytes })
  view.setUint16(transportAt + (shape.isTcp ? 16 : 6), foldSum(sum))
  if (bytes <= shape.gsoSize) {
    view.setUint8(at + vnet.gsoType, gsoType.none)
    view.setUint16(at + vnet.gsoSize, 0, true)
  }
  view.setUint16(at + vnet.headerLength, shape.headerLength, true)
}

function patchIp4(
  view: DataView,
  plan: {
    readonly ipAt: number
    readonly length: number
    readonly part: GsoPart
    readonly shape: GsoShape
  },
): void {
  const { ipAt, part } = plan
  view.setUint16(ipAt + 2, plan.length)
  const packets = Math.floor(part.from / plan.shape.gsoSize)
  view.setUint16(ipAt + 4, (view.getUint16(ipAt + 4) + packets) & 0xffff)
  view.setUint16(ipAt + 10, 0)
  const length = (view.getUint8(ipAt) & 15) * 4
  const sum = foldSum(sumWords(view, { at: ipAt, length, start: 0 }))
  view.setUint16(ipAt + 10, ~sum & 0xffff)
}

function patchTcp(view: DataView, at: number, part: GsoPart): void {
  view.setUint32(at + 4, (view.getUint32(at + 4) + part.from) >>> 0)
  let flags = view.getUint8(at + 13)
  if (part.to < part.total) flags &= ~(tcpFlags.fin | tcpFlags.psh)
  if (part.from > 0) flags &= ~tcpFlags.cwr
  view.setUint8(at + 13, flags)
}
