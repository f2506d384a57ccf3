// Encodes the expressions that make up nftables rules. A rule is a small program. Each expression
// loads a value into registers, compares or looks up a register, or performs an action. The first
// failed comparison ends the rule.
//
//   ip daddr 10.0.1.2   dnat to numgen random mod 3 map @backends
//
//   payload network 16, 4 -> r0 | compare r0 == 0a000102 | numgen mod 3 -> r0
//   | lookup backends r0 -> r0  | nat dnat address r0
//
// There are sixteen four-byte registers, which this code calls slots 0 to 15. An IPv6 address takes
// four slots. The default slot is 0.
//
// Source: linux/netfilter/nf_tables.h (NFTA_*, NFT_META_*, NFT_CT_*, NFT_REG32_*).

import { type Attribute, be32, bytesAttribute, nested, text, u8 } from './netlink-message.ts'

/** The number of a four-byte register, from 0 to 15. */
export type NftRegister = number

/** The decision about a packet. */
export type NftVerdict =
  | { readonly type: 'accept' | 'drop' | 'continue' | 'return' }
  | { readonly type: 'jump' | 'goto'; readonly chain: string }

export type CompareOperator = '==' | '!=' | '<' | '<=' | '>' | '>='

export type NftExpression =
  /** Loads metadata of the packet. */
  | { readonly type: 'meta'; readonly key: MetaKey; readonly to?: NftRegister }
  | { readonly type: 'set-meta'; readonly key: MetaKey; readonly from?: NftRegister }
  /** Loads bytes from one of the packet's headers. */
  | {
      readonly type: 'payload'
      readonly base: PayloadBase
      readonly offset: number
      readonly length: number
      readonly to?: NftRegister
    }
  /** Loads a property of the packet's conntrack entry. */
  | {
      readonly type: 'ct'
      readonly key: CtKey
      readonly direction?: 'original' | 'reply'
      readonly to?: NftRegister
    }
  | { readonly type: 'set-ct'; readonly key: CtKey; readonly from?: NftRegister }
  /** Loads a property of the packet's local socket. The rule ends if there is no such socket. */
  | { readonly type: 'socket'; readonly key: SocketKey; readonly to?: NftRegister }
  /** Loads the route type of an address (NFT_FIB_RESULT_ADDRTYPE). RTN_LOCAL is 2. */
  | { readonly type: 'fib-type'; readonly of: 'source' | 'destination'; readonly to?: NftRegister }
  | { readonly type: 'immediate'; readonly data: Uint8Array; readonly to?: NftRegister }
  /** Computes (from & mask) ^ xor over the length of the mask. */
  | {
      readonly type: 'bitwise'
      readonly mask: Uint8Array
      readonly xor?: Uint8Array
      readonly from?: NftRegister
      readonly to?: NftRegister
    }
  | {
      readonly type: 'compare'
      readonly operator?: CompareOperator
      readonly data: Uint8Array
      readonly from?: NftRegister
    }
  /**
   * Tests whether a value is in a set. For a map, the mapped value is stored in the register `to`.
   * If `to` is 'verdict', the mapped value is applied as the verdict instead.
   */
  | {
      readonly type: 'lookup'
      readonly set: string
      readonly from?: NftRegister
      readonly to?: NftRegister | 'verdict'
      readonly isInverted?: boolean
    }
  /** Generates a random or sequential number from `offset` to `offset + modulus - 1`. */
  | {
      readonly type: 'numgen'
      readonly modulus: number
      readonly offset?: number
      readonly mode?: 'random' | 'incremental'
      readonly to?: NftRegister
    }
  /**
   * Hashes `length` bytes, starting at the given register. The same bytes and seed always give the
   * same number.
   */
  | {
      readonly type: 'hash'
      readonly from: NftRegister
      readonly length: number
      readonly modulus: number
      readonly seed: number
      readonly offset?: number
      readonly to?: NftRegister
    }
  /**
   * Rewrites the packet's destination or source with the address and port in the given registers.
   */
  | {
      readonly type: 'nat'
      readonly what: 'destination' | 'source'
      readonly version: 4 | 6
      readonly address?: NftRegister
      readonly port?: NftRegister
    }
  | { readonly type: 'masquerade' }
  /**
   * Gives an IPv4 packet to the transparent socket with the address and port in these registers. The
   * rule ends if there is no such socket.
   */
  | { readonly type: 'tproxy'; readonly address: NftRegister; readonly port: NftRegister }
  /**
   * Redirects the packet to this host. The new port is read from the register `port`. If `port` is
   * absent, the port stays unchanged.
   */
  | { readonly type: 'redirect'; readonly port?: NftRegister }
  /** Rejects the packet with an ICMP error or a TCP reset. */
  | { readonly type: 'reject'; readonly by: RejectKind }
  /** Matches packets only up to the given rate. */
  | {
      readonly type: 'limit'
      readonly packetsPerSecond: number
      readonly burst?: number
      /** If true, the expression matches the packets above the rate instead. */
      readonly isOver?: boolean
    }
  | { readonly type: 'counter' }
  /**
   * Exempts the packet from connection tracking. This works only in a chain with the priority "raw"
   * (-300).
   */
  | { readonly type: 'untrack' }
  | { readonly type: 'verdict'; readonly verdict: NftVerdict }

/** NFT_META_*. */
const metaKeys = {
  length: 0,
  protocol: 1,
  mark: 3,
  inputIndex: 4,
  outputIndex: 5,
  inputName: 6,
  outputName: 7,
  userId: 10,
  familyNumber: 15,
  l4Protocol: 16,
  packetType: 19,
  /**
   * The device type of the input interface, such as "bridge". Requires Linux 5.1. Physical devices
   * have no such type, so a rule with this key never matches them.
   */
  inputKind: 26,
} as const

export type MetaKey = keyof typeof metaKeys

/** NFT_PAYLOAD_*. */
const payloadBases = { link: 0, network: 1, transport: 2 } as const

export type PayloadBase = keyof typeof payloadBases

/** NFT_CT_*. */
const ctKeys = {
  state: 0,
  direction: 1,
  status: 2,
  mark: 3,
  protocol: 10,
  sourcePort: 11,
  destinationPort: 12,
  sourceIp: 19,
  destinationIp: 20,
  sourceIp6: 21,
  destinationIp6: 22,
} as const

export type CtKey = keyof typeof ctKeys

/** The bits of the conntrack key `state`. */
export const ctStates = { invalid: 1, established: 2, related: 4, new: 8, untracked: 64 } as const

/** NFT_SOCKET_*. */
const socketKeys = { transparent: 0, mark: 1, wildcard: 2 } as const

export type SocketKey = keyof typeof socketKeys

/** The NFT_REJECT_* type and the ICMP code of each kind of rejection. */
const rejects = {
  'no-route': [2, 0],
  'port-unreachable': [2, 1],
  'host-unreachable': [2, 2],
  prohibited: [2, 3],
  'tcp-reset': [1, 0],
} as const

export type RejectKind = keyof typeof rejects

/** NFT_CMP_*. */
const operators: readonly CompareOperator[] = ['==', '!=', '<', '<=', '>', '>=']

/** NF_DROP, NF_ACCEPT, NFT_CONTINUE and the others. */
const verdictCodes = { drop: 0, accept: 1, continue: -1, jump: -3, goto: -4, return: -5 } as const

const NFPROTO_IPV4 = 2
const NFPROTO_IPV6 = 10
const NFT_REG_VERDICT = 0
const NFT_REG32_00 = 8
const NFT_RANDOM = 1
const NFTA_FIB_F_SADDR = 1
const NFTA_FIB_F_DADDR = 2
const NFT_FIB_RESULT_ADDRTYPE = 3

const NFTA_LIST_ELEM = 1
const NFTA_EXPR_NAME = 1
const NFTA_EXPR_DATA = 2
const NFTA_DATA_VALUE = 1
const NFTA_DATA_VERDICT = 2
const NFTA_VERDICT_CODE = 1
const NFTA_VERDICT_CHAIN = 2

/** Encodes a rule's expressions as netlink attributes. */
export function encodeExpressions(expressions: readonly NftExpression[]): readonly Attribute[] {
  return expressions.map((expression) => {
    const [name, attributes] = encodeExpression(expression)
    const data = attributes.length === 0 ? [] : [nested(NFTA_EXPR_DATA, attributes)]
    return nested(NFTA_LIST_ELEM, [text(NFTA_EXPR_NAME, name), ...data])
  })
}

/** Encodes a value as the content of an attribute. */
export function encodeData(value: Uint8Array): readonly Attribute[] {
  return [bytesAttribute(NFTA_DATA_VALUE, value)]
}

/** Encodes a verdict as the content of an attribute. */
export function encodeVerdict(verdict: NftVerdict): readonly Attribute[] {
  const attributes = [be32(NFTA_VERDICT_CODE, verdictCodes[verdict.type])]
  if ('chain' in verdict) attributes.push(text(NFTA_VERDICT_CHAIN, verdict.chain))
  return [nested(NFTA_DATA_VERDICT, attributes)]
}

type Encoded = readonly [name: string, attributes: readonly Attribute[]]

function encodeExpression(expression: NftExpression): Encoded {
  switch (expression.type) {
    case 'meta':
      return ['meta', [register(1, expression.to), be32(2, metaKeys[expression.key])]]
    case 'set-meta':
      return ['meta', [be32(2, metaKeys[expression.key]), register(3, expression.from)]]
    case 'payload':
      return [
        'payload',
        [
          register(1, expression.to),
          be32(2, payloadBases[expression.base]),
          be32(3, expression.offset),
          be32(4, expression.length),
        ],
      ]
    case 'ct':
      return [
        'ct',
        [
          register(1, expression.to),
          be32(2, ctKeys[expression.key]),
          ...optional(expression.direction, (direction) => u8(3, Number(direction === 'reply'))),
        ],
      ]
    case 'set-ct':
      return ['ct', [be32(2, ctKeys[expression.key]), register(4, expression.from)]]
    case 'socket':
      return ['socket', [be32(1, socketKeys[expression.key]), register(2, expression.to)]]
    case 'fib-type': {
      const flags = expression.of === 'source' ? NFTA_FIB_F_SADDR : NFTA_FIB_F_DADDR
      const result = be32(2, NFT_FIB_RESULT_ADDRTYPE)
      return ['fib', [register(1, expression.to), result, be32(3, flags)]]
    }
    case 'immediate':
      return ['immediate', [register(1, expression.to), nested(2, encodeData(expression.data))]]
    case 'bitwise':
      return ['bitwise', encodeBitwise(expression)]
    case 'compare': {
      const operator = operators.indexOf(expression.operator ?? '==')
      const data = nested(3, encodeData(expression.data))
      return ['cmp', [register(1, expression.from), be32(2, operator), data]]
    }
    case 'lookup':
      return ['lookup', encodeLookup(expression)]
    case 'numgen':
      return [
        'numgen',
        [
          register(1, expression.to),
          be32(2, expression.modulus),
          be32(3, expression.mode === 'incremental' ? 0 : NFT_RANDOM),
          be32(4, expression.offset ?? 0),
        ],
      ]
    case 'hash':
      return [
        'hash',
        [
          register(1, expression.from),
          register(2, expression.to),
          be32(3, expression.length),
          be32(4, expression.modulus),
          be32(5, expression.seed),
          be32(6, expression.offset ?? 0),
        ],
      ]
    case 'nat':
      return ['nat', encodeNat(expression)]
    case 'masquerade':
      return ['masq', []]
    case 'tproxy':
      return [
        'tproxy',
        [be32(1, NFPROTO_IPV4), register(2, expression.address), register(3, expression.port)],
      ]
    case 'redirect':
      return ['redir', optional(expression.port, (port) => register(1, port))]
    case 'reject': {
      const [kind, code] = rejects[expression.by]
      return ['reject', [be32(1, kind), u8(2, code)]]
    }
    case 'limit':
      return ['limit', encodeLimit(expression)]
    case 'counter':
      return ['counter', []]
    case 'untrack':
      return ['notrack', []]
    case 'verdict':
      return ['immediate', [be32(1, NFT_REG_VERDICT), nested(2, encodeVerdict(expression.verdict))]]
  }
}

type OfType<T extends NftExpression['type']> = Extract<NftExpression, { type: T }>

function encodeBitwise(expression: OfType<'bitwise'>): readonly Attribute[] {
  const { mask, from, to } = expression
  const xor = expression.xor ?? new Uint8Array(mask.length)
  return [
    register(1, from),
    register(2, to),
    be32(3, mask.length),
    nested(4, encodeData(mask)),
    nested(5, encodeData(xor)),
  ]
}

function encodeLookup(expression: OfType<'lookup'>): readonly Attribute[] {
  const { set, from, to, isInverted } = expression
  return [
    text(1, set),
    register(2, from),
    ...optional(to, (slot) => (slot === 'verdict' ? be32(3, NFT_REG_VERDICT) : register(3, slot))),
    ...(isInverted === true ? [be32(5, 1)] : []),
  ]
}

function encodeNat(expression: OfType<'nat'>): readonly Attribute[] {
  const { what, version, address, port } = expression
  return [
    be32(1, what === 'source' ? 0 : 1),
    be32(2, version === 4 ? NFPROTO_IPV4 : NFPROTO_IPV6),
    ...optional(address, (slot) => register(3, slot)),
    ...optional(port, (slot) => register(5, slot)),
  ]
}

function encodeLimit(expression: OfType<'limit'>): readonly Attribute[] {
  const { packetsPerSecond, burst, isOver } = expression
  const wide = (type: number, value: number): Attribute => {
    const bytes = Buffer.alloc(8)
    bytes.writeBigUInt64BE(BigInt(value))
    return bytesAttribute(type, bytes)
  }
  return [
    wide(1, packetsPerSecond),
    wide(2, 1),
    be32(3, burst ?? 5),
    be32(4, 0),
    be32(5, isOver === true ? 1 : 0),
  ]
}

function register(type: number, slot: NftRegister | undefined): Attribute {
  return be32(type, NFT_REG32_00 + (slot ?? 0))
}

function optional<T>(value: T | undefined, make: (value: T) => Attribute): readonly Attribute[] {
  return value === undefined ? [] : [make(value)]
}
