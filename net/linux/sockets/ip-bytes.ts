// Converts IP addresses between text and the kernel's format, which is an address family and bytes
// in network order.

import { formatIp, parseCidr, parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { AF_INET, AF_INET6 } from '../constants.ts'

/** An IP address in binary form: its family (AF_INET or AF_INET6), and its 4 or 16 bytes. */
export interface IpBytes {
  readonly family: number
  readonly bytes: Buffer
}

/** Encodes an IP address. Throws `invalid-argument` if the text is not an IP address. */
export function encodeIp(text: string): IpBytes {
  const ip = parseIp(text)
  if (ip === undefined) {
    throw new CodedError('invalid-argument', `${JSON.stringify(text)} is not an IP address`)
  }
  const digits = ip.version === 4 ? 8 : 32
  const bytes = Buffer.from(ip.value.toString(16).padStart(digits, '0'), 'hex')
  return { family: familyOf(ip.version), bytes }
}

/**
 * Encodes an address with a prefix length, such as "10.0.1.0/24". Throws `invalid-argument` for any
 * other text.
 */
export function encodeCidr(text: string): IpBytes & { readonly prefix: number } {
  const cidr = parseCidr(text)
  if (cidr === undefined) {
    throw new CodedError(
      'invalid-argument',
      `${JSON.stringify(text)} is not an IP address with a prefix length`,
    )
  }
  return { ...encodeIp(formatIp(cidr.ip)), prefix: cidr.prefix }
}

/** Formats 4 or 16 bytes as an IP address. Returns undefined for any other length. */
export function decodeIp(bytes: Buffer | undefined): string | undefined {
  // IPv4 has a fast path. Speed matters because kernel tables can have 100,000 entries.
  if (bytes?.length === 4) return `${bytes[0]}.${bytes[1]}.${bytes[2]}.${bytes[3]}`
  if (bytes?.length !== 16) return undefined
  return formatIp({ version: 6, value: BigInt(`0x${bytes.toString('hex')}`) })
}

/** Returns the address family of an IP version. */
export function familyOf(version: 4 | 6): number {
  return version === 4 ? AF_INET : AF_INET6
}

/** Returns the IP version of an address family, or undefined if the family is not IP. */
export function versionOf(family: number): 4 | 6 | undefined {
  if (family === AF_INET) return 4
  return family === AF_INET6 ? 6 : undefined
}
