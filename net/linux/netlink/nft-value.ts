// Encodes and decodes the keys and data of nftables sets in the format of the kernel's registers.
//
//   types ['ipv4', 'port'], values ['10.0.1.5', 80]  ->  0a 00 01 05 | 00 50 00 00
//
// A register has four bytes, and a value takes as many registers as it needs. Addresses and ports
// are in network byte order. Marks and generated numbers are in host byte order.
//
// Source: linux/netfilter/nf_tables.h. The type numbers are defined by the nft program, which needs
// them to list a set. The kernel only stores these numbers.

import { formatMac } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { decodeIp, encodeIp } from '../sockets/ip-bytes.ts'
import { macBytes } from './link.ts'
import { parseText } from './netlink-message.ts'

export type NftType =
  | 'ipv4'
  | 'ipv6'
  | 'mac'
  | 'protocol'
  | 'port'
  | 'mark'
  | 'number'
  | 'interface'

/**
 * A string for an IP address, MAC address or interface name, or a number for a port, protocol or
 * mark.
 */
export type NftValue = string | number

interface TypeRow {
  readonly number: number
  readonly bytes: number
  readonly encode: (value: NftValue) => Uint8Array
  readonly decode: (bytes: Buffer) => NftValue
}

const interfaceNameBytes = 16

const types: Readonly<Record<NftType, TypeRow>> = {
  number: { number: 4, bytes: 4, encode: hostU32, decode: (bytes) => bytes.readUInt32LE() },
  ipv4: { number: 7, bytes: 4, encode: (value) => ipBytes(value, 4), decode: ipText },
  ipv6: { number: 8, bytes: 16, encode: (value) => ipBytes(value, 16), decode: ipText },
  mac: { number: 9, bytes: 6, encode: (value) => macBytes(String(value)), decode: formatMac },
  protocol: { number: 12, bytes: 1, encode: protocolByte, decode: (bytes) => bytes.readUInt8() },
  port: { number: 13, bytes: 2, encode: portBytes, decode: (bytes) => bytes.readUInt16BE() },
  mark: { number: 19, bytes: 4, encode: hostU32, decode: (bytes) => bytes.readUInt32LE() },
  interface: { number: 41, bytes: interfaceNameBytes, encode: nameBytes, decode: parseText },
}

/** IP protocol numbers by name. */
export const protocolNumbers = { icmp: 1, tcp: 6, udp: 17, icmpv6: 58, sctp: 132 } as const

export type ProtocolName = keyof typeof protocolNumbers

/** Encodes a concatenation of values, and pads each value to whole registers. */
export function encodeNftValues(kinds: readonly NftType[], values: readonly NftValue[]): Buffer {
  if (kinds.length !== values.length) {
    const want = kinds.join(' . ')
    throw new CodedError('invalid-argument', `nftables: ${values.length} values for ${want}`)
  }
  const isAlone = kinds.length === 1
  const parts = kinds.map((kind, index) => {
    const bytes = encodeNftValue(kind, values[index] ?? '')
    return isAlone ? bytes : filled(bytes)
  })
  return Buffer.concat(parts)
}

/** Encodes one value. Throws `invalid-argument` if the value does not fit the type. */
export function encodeNftValue(kind: NftType, value: NftValue): Buffer {
  return Buffer.from(types[kind].encode(value))
}

/** Decodes the output of `encodeNftValues`. Throws `damaged-data` if there are too few bytes. */
export function decodeNftValues(kinds: readonly NftType[], bytes: Buffer): readonly NftValue[] {
  const values: NftValue[] = []
  let at = 0
  for (const kind of kinds) {
    const row = types[kind]
    if (at + row.bytes > bytes.length) {
      throw new CodedError(
        'damaged-data',
        `nftables: ${bytes.length} bytes for ${kinds.join(' . ')}`,
      )
    }
    values.push(row.decode(bytes.subarray(at, at + row.bytes)))
    at += registerBytes(row.bytes)
  }
  return values
}

/** Returns the size in bytes of a set key with these types. */
export function nftBytes(kinds: readonly NftType[]): number {
  const [only, ...more] = kinds
  if (only !== undefined && more.length === 0) return types[only].bytes
  return kinds.reduce((sum, kind) => sum + registerBytes(types[kind].bytes), 0)
}

/**
 * Returns the number with which the nft program identifies a concatenation of these types. Each
 * type takes six bits, and the first type takes the highest bits.
 */
export function nftTypeNumber(kinds: readonly NftType[]): number {
  return kinds.reduce((sum, kind) => (sum << 6) | types[kind].number, 0)
}

function registerBytes(bytes: number): number {
  return (bytes + 3) & ~3
}

function filled(bytes: Buffer): Buffer {
  return Buffer.concat([bytes, Buffer.alloc(registerBytes(bytes.length) - bytes.length)])
}

function ipBytes(value: NftValue, length: number): Buffer {
  const { bytes } = encodeIp(String(value))
  if (bytes.length === length) return bytes
  const version = length === 4 ? 4 : 6
  throw new CodedError('invalid-argument', `nftables: ${value} is not an IPv${version} address`)
}

function ipText(bytes: Buffer): string {
  return decodeIp(bytes) ?? ''
}

function hostU32(value: NftValue): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(bounded(value, 0xffff_ffff))
  return bytes
}

function portBytes(value: NftValue): Buffer {
  const bytes = Buffer.alloc(2)
  bytes.writeUInt16BE(bounded(value, 0xffff))
  return bytes
}

function protocolByte(value: NftValue): Buffer {
  const number = protocolNumbers[value as ProtocolName] as number | undefined
  return Buffer.of(number ?? bounded(value, 0xff))
}

function nameBytes(value: NftValue): Buffer {
  const bytes = Buffer.alloc(interfaceNameBytes)
  bytes.write(String(value))
  return bytes
}

function bounded(value: NftValue, max: number): number {
  if (typeof value === 'number' && Number.isInteger(value) && value >= 0 && value <= max) {
    return value
  }
  throw new CodedError('invalid-argument', `nftables: ${value} is not a number from 0 to ${max}`)
}
