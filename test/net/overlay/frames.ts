// Builders of Ethernet frames for tests.

import { parseIp, parseMac } from '../../../core/base/address.ts'

export interface FrameParts {
  readonly to: string
  readonly from: string
  readonly type?: number
  readonly payload: readonly number[]
}

export const broadcast = 'ff:ff:ff:ff:ff:ff'

export function frame({ to, from, type = 0x0800, payload }: FrameParts): Uint8Array {
  return Uint8Array.from([...mac(to), ...mac(from), type >> 8, type & 255, ...payload])
}

export function mac(text: string): readonly number[] {
  return [...(parseMac(text) ?? [])]
}

export function ip(text: string): readonly number[] {
  const parsed = parseIp(text)
  if (parsed === undefined) throw new Error(text)
  const count = parsed.version === 4 ? 4 : 16
  return Array.from({ length: count }, (_, index) =>
    Number((parsed.value >> BigInt(8 * (count - 1 - index))) & 255n),
  )
}

/** Builds an IPv4 packet without a checksum, with `rest` as its payload. */
export function ip4Packet(
  from: string,
  to: string,
  rest: readonly number[] = [],
): readonly number[] {
  const length = 20 + rest.length
  const head = [0x45, 0, length >> 8, length & 255, 0, 1, 0x40, 0, 64, 17, 0, 0]
  return [...head, ...ip(from), ...ip(to), ...rest]
}

export function ip6Packet(
  from: string,
  to: string,
  { next = 17, rest = [] }: { readonly next?: number; readonly rest?: readonly number[] } = {},
): readonly number[] {
  return [0x60, 0, 0, 0, 0, rest.length, next, 255, ...ip(from), ...ip(to), ...rest]
}

export function arp(parts: {
  readonly operation: number
  readonly fromMac: string
  readonly from: string
  readonly to: string
}): readonly number[] {
  const head = [0, 1, 8, 0, 6, 4, 0, parts.operation]
  return [...head, ...mac(parts.fromMac), ...ip(parts.from), 0, 0, 0, 0, 0, 0, ...ip(parts.to)]
}

export function solicitation(target: string, sender: string): readonly number[] {
  return [135, 0, 0, 0, 0, 0, 0, 0, ...ip(target), 1, 1, ...mac(sender)]
}

export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}
