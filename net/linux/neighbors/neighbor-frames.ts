// Encodes and decodes the Ethernet frames that ask which machine has an IP address: ARP (RFC 826,
// RFC 5227) and IPv6 neighbor discovery (RFC 4861).
//
//   Ethernet   0 destination   6 source   12 type
//   ARP        14 formats   20 operation   22 sender MAC   28 sender IP   32 target MAC   38 target IP
//   IPv6       14 version   18 length   20 next header   21 hop limit   22 source   38 destination
//   ICMPv6     54 type   56 checksum   58 flags   62 target   78 link-layer option   86 nonce option
//
// A probe can carry a mark of six bytes in a field that other machines ignore: the target MAC
// address of an ARP request, or the nonce option (RFC 7527) of a neighbor solicitation.

import { formatMac } from '../../../core/base/address.ts'

export const ETH_P_ARP = 0x0806
export const ETH_P_IPV6 = 0x86dd
export const markBytes = 6

/** The offsets at which a frame can name the address in question. */
export const addressOffsets = { arpSender: 28, arpTarget: 38, target6: 62 } as const

const arpBytes = 42
const icmpAt = 54
const optionsAt = 78
const IPPROTO_ICMPV6 = 58
const solicitation = 135
const advertisement = 136
const overrideFlag = 0x20
const options = { sourceMac: 1, targetMac: 2, nonce: 14 } as const
const hex = (text: string): Buffer => Buffer.from(text, 'hex')
/** Ethernet, IPv4, the lengths of their addresses, and the operation "request". */
const arpRequest = hex('0001080006040001')
const broadcastMac = hex('ffffffffffff')
const allNodes = hex('ff020000000000000000000000000001')
const solicitedPrefix = hex('ff0200000000000000000001ff')

/** The address in question and the sender, in binary form. */
export interface FrameParties {
  readonly address: Buffer
  readonly mac: Uint8Array
  /** Another address of the sender in the same subnet. Only IPv6 needs it. */
  readonly source: Buffer
}

export type NeighborFrame =
  /** The sender has the address. */
  | { readonly type: 'answer'; readonly mac: string }
  | { readonly type: 'marked'; readonly mac: string; readonly mark: Buffer }

/** Encodes a question that does not change any machine's record of the address. */
export function encodeProbe(
  { address, mac, source }: FrameParties,
  { to, mark }: { readonly to?: Uint8Array | undefined; readonly mark?: Buffer },
): Buffer {
  if (address.length === 4) {
    const target = mark ?? Buffer.alloc(markBytes)
    const body = [arpRequest, mac, Buffer.alloc(4), target, address]
    return Buffer.concat([ethernet(to ?? broadcastMac, mac, ETH_P_ARP), ...body])
  }
  // A switch may forward the solicited-node group only to the holder, but all nodes need the mark.
  const group =
    mark === undefined ? Buffer.concat([solicitedPrefix, address.subarray(13)]) : allNodes
  const message = Buffer.concat([
    Buffer.of(solicitation, 0, 0, 0, 0, 0, 0, 0),
    address,
    Buffer.of(options.sourceMac, 1, ...mac),
    mark === undefined ? Buffer.alloc(0) : Buffer.of(options.nonce, 1, ...mark),
  ])
  const packet = icmp6(source, to === undefined ? group : address, message)
  return Buffer.concat([ethernet(to ?? multicastMac(group), mac, ETH_P_IPV6), packet])
}

/** Encodes the frame that makes all machines on the link send the address's packets to the sender. */
export function encodeAnnouncement({ address, mac }: FrameParties): Buffer {
  if (address.length === 4) {
    const body = [arpRequest, mac, address, Buffer.alloc(markBytes), address]
    return Buffer.concat([ethernet(broadcastMac, mac, ETH_P_ARP), ...body])
  }
  const message = Buffer.concat([
    Buffer.of(advertisement, 0, 0, 0, overrideFlag, 0, 0, 0),
    address,
    Buffer.of(options.targetMac, 1, ...mac),
  ])
  const header = ethernet(multicastMac(allNodes), mac, ETH_P_IPV6)
  return Buffer.concat([header, icmp6(address, allNodes, message)])
}

/** Returns what a frame says about the address, or undefined if it says nothing or is malformed. */
export function decodeFrame(frame: Buffer, address: Buffer): NeighborFrame | undefined {
  const has = (at: number, bytes: Buffer): boolean =>
    frame.subarray(at, at + bytes.length).equals(bytes)
  const mac = formatMac(frame.subarray(6, 12))
  const markedAt = (at: number): NeighborFrame => ({
    type: 'marked',
    mac,
    mark: Buffer.from(frame.subarray(at, at + markBytes)),
  })
  if (address.length === 4) {
    if (frame.length < arpBytes || !has(14, arpRequest.subarray(0, 6))) return undefined
    if (has(addressOffsets.arpSender, address)) return { type: 'answer', mac }
    const isProbe = has(14, arpRequest) && frame.readUInt32BE(addressOffsets.arpSender) === 0
    return isProbe && has(addressOffsets.arpTarget, address) ? markedAt(32) : undefined
  }
  // The hop limit proves that the packet has not come through a router.
  const isLocalIcmp = frame[20] === IPPROTO_ICMPV6 && frame[21] === 255
  if (!isLocalIcmp || !has(addressOffsets.target6, address)) return undefined
  if (frame[icmpAt] === advertisement) return { type: 'answer', mac }
  const nonceAt = optionsAt + 8
  const isMarked = frame[nonceAt] === options.nonce && frame.length >= nonceAt + 2 + markBytes
  return frame[icmpAt] === solicitation && isMarked ? markedAt(nonceAt + 2) : undefined
}

function ethernet(to: Uint8Array, from: Uint8Array, type: number): Buffer {
  return Buffer.of(...to, ...from, type >> 8, type & 0xff)
}

function multicastMac(group: Buffer): Buffer {
  return Buffer.of(0x33, 0x33, ...group.subarray(12))
}

/** Puts an IPv6 header before the message, and fills in its checksum (RFC 4443, 2.3). */
function icmp6(from: Buffer, to: Buffer, message: Buffer): Buffer {
  const header = Buffer.of(0x60, 0, 0, 0, 0, message.length, IPPROTO_ICMPV6, 255)
  const packet = Buffer.concat([header, from, to, message])
  let sum = message.length + IPPROTO_ICMPV6
  for (let at = header.length; at < packet.length; at += 2) sum += packet.readUInt16BE(at)
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16)
  packet.writeUInt16BE(~sum & 0xffff, packet.length - message.length + 2)
  return packet
}
