// Builds ARP replies (RFC 826) and IPv6 neighbor advertisements (RFC 4861 §4.4) from the forwarding
// table, so that address queries never cross the network.

import {
  arpBytes,
  arpOperation,
  ethernetBytes,
  etherType,
  foldSum,
  icmp6Type,
  ip6HeaderBytes,
  ipProtocol,
  neighborBytes,
  readMac,
  sumWords,
  writeMac,
} from './ethernet.ts'

/** The Solicited and Override flags of a neighbor advertisement. */
const solicitedOverride = 0x6000_0000
const override = 0x2000_0000
const targetOption = 2

/**
 * Overwrites the query at `at` with a reply that announces `mac`, and returns the reply's length.
 * The reply to a neighbor solicitation needs 86 bytes.
 */
export function writeNeighborAnswer(memory: Uint8Array, at: number, mac: number): number {
  const view = new DataView(memory.buffer, memory.byteOffset, memory.byteLength)
  return view.getUint16(at + 12) === etherType.arp
    ? writeArpReply(view, at, mac)
    : writeAdvertisement(memory, view, { at, mac })
}

function writeArpReply(view: DataView, at: number, mac: number): number {
  const asker = readMac(view, at + 22)
  const askerIp = view.getUint32(at + 28)
  const ip = view.getUint32(at + 38)
  writeMac(view, at, asker)
  writeMac(view, at + 6, mac)
  view.setUint16(at + 20, arpOperation.reply)
  writeMac(view, at + 22, mac)
  view.setUint32(at + 28, ip)
  writeMac(view, at + 32, asker)
  view.setUint32(at + 38, askerIp)
  return ethernetBytes + arpBytes
}

function writeAdvertisement(
  memory: Uint8Array,
  view: DataView,
  { at, mac }: { readonly at: number; readonly mac: number },
): number {
  const ipAt = at + ethernetBytes
  const icmpAt = ipAt + ip6HeaderBytes
  const asker = readMac(view, at + 6)
  const isDetection = isZero(memory, ipAt + 8)
  // During duplicate address detection, the sender has no address yet, so the reply is multicast to
  // all nodes.
  writeMac(view, at, isDetection ? 0x3333_0000_0001 : asker)
  writeMac(view, at + 6, mac)
  if (isDetection) writeAllNodes(view, ipAt + 24)
  else memory.copyWithin(ipAt + 24, ipAt + 8, ipAt + 24)
  memory.copyWithin(ipAt + 8, icmpAt + 8, icmpAt + 24)
  view.setUint32(ipAt, 0x6000_0000)
  view.setUint16(ipAt + 4, neighborBytes)
  view.setUint8(ipAt + 6, ipProtocol.icmp6)
  view.setUint8(ipAt + 7, 255)
  view.setUint16(icmpAt, icmp6Type.neighborAdvertisement << 8)
  view.setUint16(icmpAt + 2, 0)
  view.setUint32(icmpAt + 4, isDetection ? override : solicitedOverride)
  view.setUint16(icmpAt + 24, (targetOption << 8) | 1)
  writeMac(view, icmpAt + 26, mac)
  const addresses = sumWords(view, { at: ipAt + 8, length: 32, start: neighborBytes })
  const start = addresses + ipProtocol.icmp6
  const sum = foldSum(sumWords(view, { at: icmpAt, length: neighborBytes, start }))
  view.setUint16(icmpAt + 2, ~sum & 0xffff)
  return ethernetBytes + ip6HeaderBytes + neighborBytes
}

function isZero(memory: Uint8Array, at: number): boolean {
  return memory.subarray(at, at + 16).every((byte) => byte === 0)
}

/** Writes the all-nodes multicast address, ff02::1. */
function writeAllNodes(view: DataView, at: number): void {
  view.setUint32(at, 0xff02_0000)
  view.setUint32(at + 4, 0)
  view.setUint32(at + 8, 0)
  view.setUint32(at + 12, 1)
}
