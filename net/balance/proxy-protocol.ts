// Encodes and parses the header of the PROXY protocol. The header identifies the original client,
// and is sent before any other data on a connection. Some load balancers send this header to the
// agent, and some servers expect it from the agent.
//
//   v1   PROXY TCP4 203.0.113.7 10.0.0.1 51234 443 CR LF           text, up to 107 bytes
//   v2   0D 0A 0D 0A 00 0D 0A 51 55 49 54 0A | 2x | family | length be16 | addresses, ports, more
//
// x is 1 for a proxied client, or 0 for the load balancer's own connection (a health check). Family
// 11 is TCP over IPv4, and 21 is TCP over IPv6. Source: "The PROXY protocol", Willy Tarreau, 2020,
// sections 2.1 and 2.2.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { decodeIp, encodeIp } from '../linux/sockets/ip-bytes.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'

/** The client's address and the address to which the client connected. */
export interface ProxiedPair {
  readonly source: ClientAddress
  readonly destination: ClientAddress
}

export interface ProxyHeader {
  /** The length of the header in bytes. The client's data follows the header. */
  readonly length: number
  /**
   * Absent if the load balancer opened the connection for itself, as in a health check, or if the
   * header names no client.
   */
  readonly pair?: ProxiedPair
}

const signature = Buffer.from('0d0a0d0a000d0a515549540a', 'hex')
/** The prefix of IPv4-mapped IPv6 addresses, ::ffff:0:0/96. */
const mappedPrefix = Buffer.from('00000000000000000000ffff', 'hex')
const textBytesMax = 107
const binaryHeadBytes = 16
/**
 * This limit includes the optional fields after the addresses, such as certificate names and
 * checksums.
 */
const proxyHeaderBytesMax = 4_096
const tcp4 = 0x11
const tcp6 = 0x21

/** Encodes a header. If either address is IPv6, both are written as IPv6. */
export function encodeProxyHeader(version: 'v1' | 'v2', pair: ProxiedPair): Buffer {
  const { source, destination } = pair
  const isIp6 = source.address.includes(':') || destination.address.includes(':')
  if (version === 'v1') {
    const [from, to] = [source, destination].map(({ address }) =>
      isIp6 && !address.includes(':') ? `::ffff:${address}` : address,
    )
    const family = isIp6 ? 'TCP6' : 'TCP4'
    return Buffer.from(`PROXY ${family} ${from} ${to} ${source.port} ${destination.port}\r\n`)
  }
  const ports = Buffer.alloc(4)
  ports.writeUInt16BE(source.port, 0)
  ports.writeUInt16BE(destination.port, 2)
  const addresses = [source, destination].map(({ address }) => {
    const { bytes } = encodeIp(address)
    return isIp6 && bytes.length === 4 ? Buffer.concat([mappedPrefix, bytes]) : bytes
  })
  const body = Buffer.concat([...addresses, ports])
  const head = Buffer.concat([signature, Buffer.of(0x21, isIp6 ? tcp6 : tcp4, 0, body.length)])
  return Buffer.concat([head, body])
}

/**
 * Parses the header at the start of the bytes. Returns undefined if more bytes are needed. Throws
 * `invalid-argument`.
 */
export function parseProxyHeader(bytes: Buffer): ProxyHeader | undefined {
  const start = bytes.subarray(0, signature.length)
  if (signature.subarray(0, start.length).equals(start)) return parseBinary(bytes)
  const word = Buffer.from('PROXY ').subarray(0, bytes.length)
  if (!bytes.subarray(0, word.length).equals(word))
    throw bad('the connection does not start with a PROXY signature')
  return parseText(bytes)
}

function parseText(bytes: Buffer): ProxyHeader | undefined {
  const end = bytes.subarray(0, textBytesMax).indexOf('\r\n')
  if (end < 0 && bytes.length >= textBytesMax)
    throw bad(`the line does not end within ${textBytesMax} bytes`)
  if (end < 0) return undefined
  const length = end + 2
  const line = bytes.toString('latin1', 0, end)
  const [, family, from = '', to = '', fromPort = '', toPort = '', more] = line.split(' ')
  if (family === 'UNKNOWN') return { length }
  const isRight = family === 'TCP4' || family === 'TCP6'
  if (!isRight || more !== undefined) throw bad(`line ${JSON.stringify(line)}`)
  const address = (text: string): string => {
    const ip = parseIp(text)
    const isOfFamily = text.includes(':') === (family === 'TCP6')
    if (ip === undefined || !isOfFamily)
      throw bad(`${JSON.stringify(text)} is not a ${family} address`)
    return formatIp(ip)
  }
  const port = (text: string): number => {
    if (!/^\d{1,5}$/.test(text) || Number(text) > 65_535) throw bad(`port ${JSON.stringify(text)}`)
    return Number(text)
  }
  return {
    length,
    pair: {
      source: { address: address(from), port: port(fromPort) },
      destination: { address: address(to), port: port(toPort) },
    },
  }
}

function parseBinary(bytes: Buffer): ProxyHeader | undefined {
  if (bytes.length < binaryHeadBytes) return undefined
  const command = bytes.readUInt8(12)
  const family = bytes.readUInt8(13)
  const bodyBytes = bytes.readUInt16BE(14)
  const length = binaryHeadBytes + bodyBytes
  if (command !== 0x20 && command !== 0x21) throw bad(`command 0x${command.toString(16)}`)
  if (length > proxyHeaderBytesMax)
    throw bad(`${length} bytes exceed the limit of ${proxyHeaderBytesMax}`)
  if (bytes.length < length) return undefined
  if (command === 0x20 || (family !== tcp4 && family !== tcp6)) return { length }
  const size = family === tcp4 ? 4 : 16
  if (bodyBytes < 2 * size + 4) throw bad(`${bodyBytes} bytes are too few for two addresses`)
  const at = (index: number): string =>
    plainIp(bytes.subarray(binaryHeadBytes + index * size, binaryHeadBytes + (index + 1) * size))
  const portsAt = binaryHeadBytes + 2 * size
  return {
    length,
    pair: {
      source: { address: at(0), port: bytes.readUInt16BE(portsAt) },
      destination: { address: at(1), port: bytes.readUInt16BE(portsAt + 2) },
    },
  }
}

function plainIp(bytes: Buffer): string {
  const isMapped = bytes.length === 16 && bytes.subarray(0, 12).equals(mappedPrefix)
  return decodeIp(isMapped ? bytes.subarray(12) : bytes) ?? ''
}

function bad(what: string): CodedError {
  return new CodedError('invalid-argument', `invalid PROXY header: ${what}`)
}
