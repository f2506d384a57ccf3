// The usual phrases of nftables' rules, made of expressions: what `nft` would write in words. Pure.
//
//   [...destinationIp('10.0.1.2'), ...l4Protocol('tcp'), ...destinationPort(80), accept]
//
// Each loads into slot 0 and compares there, so they may follow each other in any order.

import { defined } from '../../../core/base/defined.ts'
import { encodeCidr, encodeIp } from '../sockets/ip-bytes.ts'
import { ctStates, type NftExpression, type NftVerdict } from './nft-expression.ts'
import { encodeNftValue, type ProtocolName } from './nft-value.ts'

/** Where addresses stand in the headers of IPv4 and IPv6. */
const addressOffsets = { 4: { source: 12, destination: 16 }, 6: { source: 8, destination: 24 } }
const sourcePortOffset = 0
const destinationPortOffset = 2
/** nfproto, for tables of family inet. */
const familyNumbers = { 4: 2, 6: 10 } as const
/** RTN_LOCAL. */
const localAddressType = 2

type Phrase = readonly NftExpression[]

/** Loads an address of the packet into slots. */
export function loadAddress(options: {
  readonly version: 4 | 6
  readonly which: 'source' | 'destination'
  readonly to?: number
}): NftExpression {
  const { version, which, to } = options
  const offset = addressOffsets[version][which]
  const length = version === 4 ? 4 : 16
  return { type: 'payload', base: 'network', offset, length, ...defined({ to }) }
}

/** Loads a port of the packet into a slot; ask for the protocol first. */
export function loadPort(which: 'source' | 'destination', to?: number): NftExpression {
  const offset = which === 'source' ? sourcePortOffset : destinationPortOffset
  return {
    type: 'payload',
    base: 'transport',
    offset,
    length: 2,
    ...defined({ to }),
  }
}

/** The packet's IP version; needed in tables of family inet before an address is looked at. */
export function ipVersion(version: 4 | 6): Phrase {
  return [{ type: 'meta', key: 'familyNumber' }, equals(Uint8Array.of(familyNumbers[version]))]
}

/** ip saddr: an address, or a subnet "10.0.1.0/24". */
export function sourceIp(text: string): Phrase {
  return ipMatch('source', text)
}

/** ip daddr: an address, or a subnet "10.0.1.0/24". */
export function destinationIp(text: string): Phrase {
  return ipMatch('destination', text)
}

/** ip saddr & mask: loads the first address of the IPv4 subnet of that length, to be looked up. */
export function sourcePrefix(prefix: number): Phrase {
  return [
    loadAddress({ version: 4, which: 'source' }),
    { type: 'bitwise', mask: maskOf(prefix, 4) },
  ]
}

function ipMatch(which: 'source' | 'destination', text: string): Phrase {
  const whole = encodeIp(text.split('/')[0] ?? text)
  const version = whole.bytes.length === 4 ? 4 : 6
  const load = loadAddress({ version, which })
  if (!text.includes('/')) return [load, equals(whole.bytes)]
  const { bytes, prefix } = encodeCidr(text)
  const mask = maskOf(prefix, bytes.length)
  const subnet = bytes.map((byte, index) => byte & (mask[index] ?? 0))
  return [load, { type: 'bitwise', mask }, equals(subnet)]
}

function maskOf(prefix: number, length: number): Uint8Array {
  return Uint8Array.from({ length }, (_, index) => {
    const bits = Math.min(8, Math.max(0, prefix - 8 * index))
    return (0xff << (8 - bits)) & 0xff
  })
}

/** meta l4proto. */
export function l4Protocol(protocol: ProtocolName | number): Phrase {
  return [{ type: 'meta', key: 'l4Protocol' }, equals(encodeNftValue('protocol', protocol))]
}

/** th dport: ask for the protocol first. */
export function destinationPort(port: number): Phrase {
  return [loadPort('destination'), equals(encodeNftValue('port', port))]
}

/** iifname; "sk-*" means all names that begin so. */
export function inputInterface(name: string): Phrase {
  return [{ type: 'meta', key: 'inputName' }, nameEquals(name, '==')]
}

/** iifname != name. */
export function notInputInterface(name: string): Phrase {
  return [{ type: 'meta', key: 'inputName' }, nameEquals(name, '!=')]
}

/** iifkind: "bridge", "veth", ... */
export function inputKind(kind: string): Phrase {
  return [{ type: 'meta', key: 'inputKind' }, nameEquals(kind, '==')]
}

/** iifname @set. */
export function inputInterfaceIn(set: string): Phrase {
  return [
    { type: 'meta', key: 'inputName' },
    { type: 'lookup', set },
  ]
}

/** oifname @set. */
export function outputInterfaceIn(set: string): Phrase {
  return [
    { type: 'meta', key: 'outputName' },
    { type: 'lookup', set },
  ]
}

/** oifname; "sk-*" means all names that begin so. */
export function outputInterface(name: string): Phrase {
  return [{ type: 'meta', key: 'outputName' }, nameEquals(name, '==')]
}

/** oifname != name. */
export function notOutputInterface(name: string): Phrase {
  return [{ type: 'meta', key: 'outputName' }, nameEquals(name, '!=')]
}

function nameEquals(name: string, operator: '==' | '!='): NftExpression {
  // A prefix is compared without the zeros that end a whole name.
  const data = name.endsWith('*')
    ? Buffer.from(name.slice(0, -1))
    : encodeNftValue('interface', name)
  return { type: 'compare', operator, data }
}

/** ct state: any of them. */
export function connectionState(...states: readonly (keyof typeof ctStates)[]): Phrase {
  const bits = states.reduce((sum, state) => sum | ctStates[state], 0)
  return [
    { type: 'ct', key: 'state' },
    { type: 'bitwise', mask: encodeNftValue('mark', bits) },
    { type: 'compare', operator: '!=', data: new Uint8Array(4) },
  ]
}

/** ct status dnat: it came to another address, or port, and was led here. */
export const destinationWasChanged: Phrase = [
  { type: 'ct', key: 'status' },
  { type: 'bitwise', mask: encodeNftValue('mark', 32) },
  { type: 'compare', operator: '!=', data: new Uint8Array(4) },
]

/** meta mark set. With a mask only these bits change. */
export function setPacketMark(mark: number, mask = 0xffff_ffff): Phrase {
  if (mask === 0xffff_ffff) {
    return [
      { type: 'immediate', data: encodeNftValue('mark', mark) },
      { type: 'set-meta', key: 'mark' },
    ]
  }
  const kept = encodeNftValue('mark', ~mask >>> 0)
  return [
    { type: 'meta', key: 'mark' },
    { type: 'bitwise', mask: kept, xor: encodeNftValue('mark', (mark & mask) >>> 0) },
    { type: 'set-meta', key: 'mark' },
  ]
}

/** socket transparent 1: it belongs to a socket with IP_TRANSPARENT of this host. */
export const transparentSocket: Phrase = [
  { type: 'socket', key: 'transparent' },
  equals(Uint8Array.of(1)),
]

/** fib daddr type local: it is for this host. */
export const localDestination: Phrase = [
  { type: 'fib-type', of: 'destination' },
  equals(encodeNftValue('number', localAddressType)),
]

/** dnat to one address, and port. */
export function dnatTo(address: string, port?: number): Phrase {
  const what = 'destination'
  const { bytes } = encodeIp(address)
  const version = bytes.length === 4 ? 4 : 6
  const portSlot = bytes.length / 4
  if (port === undefined) {
    return [
      { type: 'immediate', data: bytes },
      { type: 'nat', what, version, address: 0 },
    ]
  }
  return [
    { type: 'immediate', data: bytes },
    { type: 'immediate', data: encodeNftValue('port', port), to: portSlot },
    { type: 'nat', what, version, address: 0, port: portSlot },
  ]
}

/** dnat to numgen random mod COUNT map @MAP: one of the addresses that the map has for 0 to n-1. */
export function dnatToOneOf(options: {
  readonly map: string
  readonly count: number
  readonly version: 4 | 6
}): Phrase {
  const { map, count, version } = options
  return [
    { type: 'numgen', modulus: count },
    { type: 'lookup', set: map, to: 0 },
    { type: 'nat', what: 'destination', version, address: 0 },
  ]
}

/** What becomes of the packet, as an expression. */
export function verdict(type: 'accept' | 'drop' | 'return'): NftExpression {
  return { type: 'verdict', verdict: { type } }
}

/** Goes through another chain, and on behind this rule when that has no verdict. */
export function jump(chain: string): NftExpression {
  return { type: 'verdict', verdict: { type: 'jump', chain } satisfies NftVerdict }
}

function equals(data: Uint8Array): NftExpression {
  return { type: 'compare', data }
}
