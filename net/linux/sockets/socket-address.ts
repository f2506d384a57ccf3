// Encodes and decodes struct sockaddr, the address format of the socket system calls.
//
//   sockaddr_in   (16): u16 family | be16 port | 4 bytes address | 8 zeros
//   sockaddr_in6  (28): u16 family | be16 port | u32 flow | 16 bytes address | u32 scope
//
// Source: linux/in.h, linux/in6.h. The layout is the same on x86-64 and arm64.

import { formatIp, parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { AF_INET, AF_INET6 } from '../constants.ts'
import { decodeIp, encodeIp } from './ip-bytes.ts'

export interface SocketAddress {
  readonly host: string
  readonly port: number
}

const portAt = 2
const ip4At = 4
const ip6At = 8
const ip4Bytes = 16
/** The size of sockaddr_in6, which is the larger of the two structures. */
export const socketAddressBytes = 28

/** Throws `invalid-argument` if the host is not an IP address. */
export function encodeSocketAddress({ host, port }: SocketAddress): Buffer {
  const { family, bytes } = encodeIp(host)
  const isIp4 = family === AF_INET
  const address = Buffer.alloc(isIp4 ? ip4Bytes : socketAddressBytes)
  address.writeUInt16LE(family, 0)
  address.writeUInt16BE(port, portAt)
  address.set(bytes, isIp4 ? ip4At : ip6At)
  return address
}

/** Throws `damaged-data` for a family other than IPv4 and IPv6. */
export function decodeSocketAddress(address: Buffer): SocketAddress {
  const family = address.readUInt16LE(0)
  const at = family === AF_INET ? ip4At : ip6At
  const end = family === AF_INET ? at + 4 : at + 16
  const isKnown = family === AF_INET || family === AF_INET6
  const host = isKnown ? decodeIp(address.subarray(at, end)) : undefined
  if (host === undefined) {
    throw new CodedError('damaged-data', `a socket address of family ${family}`)
  }
  return { host, port: address.readUInt16BE(portAt) }
}

/**
 * Encodes an address in 28 bytes for a socket of the given family. An IPv6 socket is dual-stack,
 * and uses mapped IPv4 addresses (::ffff:1.2.3.4). Returns undefined if the host is invalid, or if
 * an IPv6 address is given for an IPv4 socket.
 */
export function encodeDualStackAddress(
  family: 4 | 6,
  { host, port }: SocketAddress,
): Uint8Array | undefined {
  const ip = parseIp(host)
  if (ip === undefined || (family === 4 && ip.version === 6)) return undefined
  const raw = new Uint8Array(socketAddressBytes)
  const view = new DataView(raw.buffer)
  view.setUint16(0, family === 4 ? AF_INET : AF_INET6, true)
  view.setUint16(2, port)
  if (family === 4) {
    view.setUint32(4, Number(ip.value))
    return raw
  }
  const value = ip.version === 4 ? (0xffffn << 32n) | ip.value : ip.value
  view.setBigUint64(8, value >> 64n)
  view.setBigUint64(16, value & 0xffff_ffff_ffff_ffffn)
  return raw
}

/**
 * Converts the socket address at the offset to a Map key. An IPv4 address becomes a number, which
 * avoids allocating a string.
 */
export function socketAddressKey(view: DataView, at: number): number | string {
  const port = view.getUint16(at + portAt)
  if (view.getUint16(at, true) === AF_INET) return view.getUint32(at + ip4At) * 0x1_0000 + port
  const a = view.getUint32(at + ip6At)
  const b = view.getUint32(at + ip6At + 4)
  const c = view.getUint32(at + ip6At + 8)
  const d = view.getUint32(at + ip6At + 12)
  const isMapped = a === 0 && b === 0 && c === 0xffff
  return isMapped ? d * 0x1_0000 + port : `${a} ${b} ${c} ${d} ${port}`
}

/** Decodes an address from a dual-stack socket. A mapped IPv4 address is returned as plain IPv4. */
export function decodeDualStackAddress(raw: Uint8Array): SocketAddress {
  const view = new DataView(raw.buffer, raw.byteOffset, raw.byteLength)
  const port = view.getUint16(2)
  if (view.getUint16(0, true) === AF_INET) {
    return { host: formatIp({ version: 4, value: BigInt(view.getUint32(4)) }), port }
  }
  const value = (view.getBigUint64(8) << 64n) | view.getBigUint64(16)
  const isMapped = value >> 32n === 0xffffn
  const ip = isMapped
    ? ({ version: 4, value: value & 0xffff_ffffn } as const)
    : ({ version: 6, value } as const)
  return { host: formatIp(ip), port }
}
