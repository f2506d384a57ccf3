// Reads Ethernet frames in place, by offset, without allocating objects for each frame.

/** The size of the Ethernet header. */
export const ethernetBytes = 14
export const arpBytes = 28
export const ip6HeaderBytes = 40
/** The size of an IPv6 neighbor solicitation or neighbor advertisement that has one option. */
export const neighborBytes = 32

export const etherType = { ip4: 0x0800, arp: 0x0806, ip6: 0x86dd } as const
export const ipProtocol = { hopByHop: 0, igmp: 2, tcp: 6, udp: 17, icmp6: 58 } as const
export const arpOperation = { request: 1, reply: 2 } as const
export const icmp6Type = {
  routerSolicitation: 133,
  routerAdvertisement: 134,
  neighborSolicitation: 135,
  neighborAdvertisement: 136,
  redirect: 137,
} as const

/** Reads a MAC address as a 48-bit big-endian number. */
export function readMac(view: DataView, at: number): number {
  return view.getUint16(at) * 2 ** 32 + view.getUint32(at + 2)
}

export function writeMac(view: DataView, at: number, mac: number): void {
  view.setUint16(at, Math.floor(mac / 2 ** 32))
  view.setUint32(at + 2, mac >>> 0)
}

/** Reports whether the MAC address is a broadcast or multicast address. */
export function isGroupMac(mac: number): boolean {
  return (Math.floor(mac / 2 ** 40) & 1) === 1
}

/** The ICMPv6 types with which a host joins or leaves a multicast group (RFC 2710, RFC 3810). */
const listenerReports: ReadonlySet<number> = new Set([131, 132, 143])

/**
 * Reports whether the frame is an IGMP message or an MLD report, which the kernel of a starting
 * container sends by itself. The frame's IP header must be complete.
 */
export function isMembershipReport(view: DataView, at: number, length: number): boolean {
  const type = view.getUint16(at + 12)
  if (type === etherType.ip4) return view.getUint8(at + 23) === ipProtocol.igmp
  const optionsAt = at + ethernetBytes + ip6HeaderBytes
  const icmpAt = optionsAt + 8
  return (
    type === etherType.ip6 &&
    icmpAt < at + length &&
    view.getUint8(at + 20) === ipProtocol.hopByHop &&
    view.getUint16(optionsAt) === ipProtocol.icmp6 << 8 &&
    listenerReports.has(view.getUint8(icmpAt))
  )
}

/** Returns a map key for the IPv6 address at offset `at`. */
export function ip6Key(view: DataView, at: number): string {
  return `${view.getUint32(at)},${view.getUint32(at + 4)},${view.getUint32(at + 8)},${view.getUint32(at + 12)}`
}

/**
 * Returns the map key of the link-local address that the kernel derives from a MAC address (RFC
 * 4291, appendix A).
 */
export function linkLocalKey(mac: number): string {
  const high = Math.floor(mac / 2 ** 24) ^ 0x02_0000
  const low = mac % 2 ** 24
  const left = ((high << 8) | 0xff) >>> 0
  const right = (0xfe00_0000 | low) >>> 0
  return `${0xfe80_0000},0,${left},${right}`
}

/** Reports whether the IPv6 address is in fe80::/10. */
export function isLinkLocal(view: DataView, at: number): boolean {
  return (view.getUint16(at) & 0xffc0) === 0xfe80
}

/**
 * Returns the sum of 16-bit words for an Internet checksum (ones' complement). The carries are not
 * yet folded into the low 16 bits. If the length is odd, the last byte counts as the high byte of a
 * word.
 */
export function sumWords(
  view: DataView,
  { at, length, start }: { readonly at: number; readonly length: number; readonly start: number },
): number {
  let sum = start
  const even = at + (length & ~1)
  for (let word = at; word < even; word += 2) sum += view.getUint16(word)
  return length % 2 === 0 ? sum : sum + (view.getUint8(even) << 8)
}

/** Folds a sum into 16 bits. The complement of the result is the checksum. */
export function foldSum(sum: number): number {
  let folded = sum
  while (folded > 0xffff) folded = (folded & 0xffff) + Math.floor(folded / 2 ** 16)
  return folded
}
