// Parses, formats and compares IP addresses, subnets and MAC addresses. An IP address is
// represented by its version and one integer.
//
//   10.0.1.7/24   ->  { ip: { version: 4, value: 0x0a000107n }, prefix: 24 }
//
// As in Go, an IPv4-mapped IPv6 address such as ::ffff:1.2.3.4 is treated as the IPv4 address.

/** An IP address. `value` is the address as a big-endian integer. */
export interface Ip {
  readonly version: 4 | 6
  readonly value: bigint
}

/** An IP address with a prefix length. */
export interface Cidr {
  readonly ip: Ip
  readonly prefix: number
}

/** Returns the number of bits in an address of this IP version. */
export function ipBits(version: Ip['version']): number {
  return version === 4 ? 32 : 128
}

/** Parses an IP address that has no port or zone. Returns undefined if the text is invalid. */
export function parseIp(text: string): Ip | undefined {
  return text.includes(':') ? parseIp6(text) : parseIp4(text)
}

function parseIp4(text: string): Ip | undefined {
  if (!/^(?:(?:0|[1-9]\d{0,2})\.){3}(?:0|[1-9]\d{0,2})$/.test(text)) return undefined
  let value = 0
  for (const part of text.split('.').map(Number)) {
    if (part > 255) return undefined
    value = value * 256 + part
  }
  return { version: 4, value: BigInt(value) }
}

function parseIp6(text: string): Ip | undefined {
  const sides = text.split('::')
  if (sides.length > 2) return undefined
  const [head, tail] = sides.map((side) => (side === '' ? [] : side.split(':')))
  const left = groups(head ?? [], { mayEndInIp4: tail === undefined })
  const right = groups(tail ?? [], { mayEndInIp4: true })
  if (left === undefined || right === undefined) return undefined
  const missing = 8 - left.length - right.length
  if (tail === undefined ? missing !== 0 : missing < 1) return undefined
  const all = [...left, ...Array<number>(missing).fill(0), ...right]
  const value = all.reduce((sum, group) => (sum << 16n) | BigInt(group), 0n)
  const isMapped = value >> 32n === 0xffffn
  return isMapped ? { version: 4, value: value & 0xffffffffn } : { version: 6, value }
}

/**
 * Parses the 16-bit groups of an IPv6 address. The last part may be an IPv4 address, which counts
 * as two groups.
 */
function groups(
  parts: readonly string[],
  options: { readonly mayEndInIp4: boolean },
): readonly number[] | undefined {
  const result: number[] = []
  for (const [index, part] of parts.entries()) {
    if (options.mayEndInIp4 && index === parts.length - 1 && part.includes('.')) {
      const ip = parseIp4(part)
      if (ip === undefined) return undefined
      result.push(Number(ip.value >> 16n), Number(ip.value & 0xffffn))
    } else {
      if (!/^[0-9a-fA-F]{1,4}$/.test(part)) return undefined
      result.push(Number.parseInt(part, 16))
    }
  }
  return result
}

/**
 * Formats an IPv4 address in dotted notation, or an IPv6 address in the canonical form of RFC 5952.
 */
export function formatIp(ip: Ip): string {
  if (ip.version === 4) {
    const value = Number(ip.value)
    return `${value >>> 24}.${(value >>> 16) & 255}.${(value >>> 8) & 255}.${value & 255}`
  }
  const parts = Array.from({ length: 8 }, (_, index) =>
    Number((ip.value >> BigInt(112 - 16 * index)) & 0xffffn),
  )
  const { start, length } = longestZeros(parts)
  const hex = (list: readonly number[]): string => list.map((part) => part.toString(16)).join(':')
  if (length < 2) return hex(parts)
  return `${hex(parts.slice(0, start))}::${hex(parts.slice(start + length))}`
}

function longestZeros(parts: readonly number[]): { start: number; length: number } {
  let best = { start: 0, length: 0 }
  let start = 0
  for (const [index, part] of parts.entries()) {
    if (part !== 0) start = index + 1
    else if (index + 1 - start > best.length) best = { start, length: index + 1 - start }
  }
  return best
}

function bytesOf(ip: Ip, count: number): readonly number[] {
  return Array.from({ length: count }, (_, index) =>
    Number((ip.value >> BigInt(8 * (count - 1 - index))) & 0xffn),
  )
}

/** Parses "address/prefix" and keeps the host bits. Returns undefined if the text is invalid. */
export function parseCidr(text: string): Cidr | undefined {
  const [address, length, ...rest] = text.split('/')
  if (address === undefined || length === undefined || rest.length > 0) return undefined
  const ip = parseIp(address)
  if (ip === undefined || !/^(0|[1-9]\d{0,2})$/.test(length)) return undefined
  const isMapped = ip.version === 4 && address.includes(':')
  const prefix = isMapped ? Number(length) - 96 : Number(length)
  return prefix < 0 || prefix > ipBits(ip.version) ? undefined : { ip, prefix }
}

export function formatCidr(cidr: Cidr): string {
  return `${formatIp(cidr.ip)}/${cidr.prefix}`
}

/** Returns the subnet with its host bits cleared. */
export function subnetOf(cidr: Cidr): Cidr {
  return { ...cidr, ip: firstIp(cidr) }
}

/** Returns the first address of a subnet. */
export function firstIp({ ip, prefix }: Cidr): Ip {
  const hostBits = BigInt(ipBits(ip.version) - prefix)
  return { ...ip, value: (ip.value >> hostBits) << hostBits }
}

/** Returns the last address of a subnet, which in IPv4 is the broadcast address. */
export function lastIp(cidr: Cidr): Ip {
  const first = firstIp(cidr)
  return { ...first, value: first.value + subnetSize(cidr) - 1n }
}

/** Returns the number of addresses in a subnet, including the first and the last. */
export function subnetSize({ ip, prefix }: Cidr): bigint {
  return 1n << BigInt(ipBits(ip.version) - prefix)
}

/** Reports whether the subnet contains the address. */
export function containsIp(subnet: Cidr, ip: Ip): boolean {
  if (subnet.ip.version !== ip.version) return false
  const hostBits = BigInt(ipBits(ip.version) - subnet.prefix)
  return subnet.ip.value >> hostBits === ip.value >> hostBits
}

/** Reports whether the two subnets have an address in common. */
export function overlaps(a: Cidr, b: Cidr): boolean {
  return a.prefix <= b.prefix ? containsIp(a, b.ip) : containsIp(b, a.ip)
}

export function sameIp(a: Ip, b: Ip): boolean {
  return a.version === b.version && a.value === b.value
}

/** Adds `count` to an address. Returns undefined if the result is outside the address space. */
export function offsetIp(ip: Ip, count: number | bigint): Ip | undefined {
  const value = ip.value + BigInt(count)
  return value < 0n || value >> BigInt(ipBits(ip.version)) !== 0n ? undefined : { ...ip, value }
}

const isNonUnicast = within('0.0.0.0/8', '224.0.0.0/4', '255.255.255.255/32', '::/128', 'ff00::/8')
const isInLoopbackRange = within('127.0.0.0/8', '::1/128')

/**
 * Returns a function that reports whether an address is in one of the subnets. The subnets are
 * parsed on first use instead of at startup, which saves half a millisecond in every CLI command.
 */
function within(...texts: readonly string[]): (ip: Ip) => boolean {
  let subnets: readonly Cidr[] | undefined
  return (ip) => {
    subnets ??= texts.flatMap((text) => parseCidr(text) ?? [])
    return subnets.some((subnet) => containsIp(subnet, ip))
  }
}

/**
 * Reports whether the address is a unicast address, rather than a multicast, broadcast or
 * unspecified address.
 */
export function isUnicast(ip: Ip): boolean {
  return !isNonUnicast(ip)
}

export function isLoopback(ip: Ip): boolean {
  return isInLoopbackRange(ip)
}

/** Reports whether another machine could be reached at this address. */
export function isRemoteUnicast(ip: Ip): boolean {
  return isUnicast(ip) && !isLoopback(ip)
}

/** The host and port of a node, as nodes advertise them to each other. */
export interface HostPort {
  /** An IP address without brackets, or a host name. */
  readonly host: string
  readonly port: number
}

/**
 * Parses "host:port" or "[v6]:port". A link-local IPv6 address may have a zone (RFC 4007), as in
 * fe80::1%eth0. Returns undefined if the text is invalid.
 */
export function parseNodeAddress(text: string): HostPort | undefined {
  const [, host6, ip6 = '', name, digits = ''] =
    /^(?:\[(([0-9A-Fa-f:.]+)(?:%[0-9A-Za-z._-]{1,15})?)\]|([0-9A-Za-z._-]{1,253})):(\d{1,5})$/.exec(
      text,
    ) ?? []
  const host = host6 ?? name
  const port = Number(digits)
  if (host === undefined || port < 1 || port > 65_535) return undefined
  return host6 !== undefined && parseIp(ip6) === undefined ? undefined : { host, port }
}

/** Returns the host of "host:port", or '' if the text is invalid. */
export function hostOfNodeAddress(text: string): string {
  return parseNodeAddress(text)?.host ?? ''
}

/**
 * Parses six hexadecimal bytes separated by ":" or "-". Returns undefined if the text is invalid.
 */
export function parseMac(text: string): Uint8Array | undefined {
  if (!/^[0-9a-f]{2}([:-])[0-9a-f]{2}(\1[0-9a-f]{2}){4}$/i.test(text)) return undefined
  return Uint8Array.from(text.split(/[:-]/), (part) => Number.parseInt(part, 16))
}

/**
 * Returns a unicast MAC in canonical form. Returns undefined for a multicast MAC, an all-zero MAC
 * or invalid text.
 */
export function hostMac(text: string): string | undefined {
  const mac = parseMac(text)
  const isHosts = mac !== undefined && ((mac[0] ?? 1) & 1) === 0 && mac.some((byte) => byte !== 0)
  return isHosts ? formatMac(mac) : undefined
}

/** Formats a MAC as in "02:42:0a:00:01:07". */
export function formatMac(mac: Uint8Array): string {
  return Array.from(mac, (byte) => byte.toString(16).padStart(2, '0')).join(':')
}

/**
 * Returns the MAC that Docker derives from an endpoint's addresses: 02:42 followed by the first
 * IPv4 address. The addresses must not have prefix lengths. Returns undefined if there is no IPv4
 * address.
 */
export function derivedMac(addresses: readonly string[]): string | undefined {
  const ip = addresses.map((text) => parseIp(text)).find((each) => each?.version === 4)
  return ip === undefined ? undefined : formatMac(Uint8Array.of(0x02, 0x42, ...bytesOf(ip, 4)))
}

/** Removes the prefix length from an address such as "10.0.1.5/24". */
export function plainAddress(cidr: string): string {
  return cidr.split('/', 1)[0] ?? cidr
}

/** Returns the name under which a client is counted. An IPv6 client usually controls a whole /64. */
export function clientNetworkOf(address: string): string {
  const ip = /^::ffff:/i.test(address) ? undefined : parseIp(address.replace(/%.*/, ''))
  return ip?.version === 6 ? formatCidr(subnetOf({ ip, prefix: 64 })) : address
}
