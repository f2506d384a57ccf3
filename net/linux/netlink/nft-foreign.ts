// Interprets the nftables rules of other programs, so that the agent can warn about a firewall that
// blocks its ports. It extracts only the ports that a rule matches and whether the rule blocks
// packets. It also understands the legacy iptables matches that iptables-nft writes.
//
// Source: linux/netfilter/nf_tables.h, nf_tables_compat.h, xt_tcpudp.h, xt_multiport.h.

import { type Attributes, parseAttributes, parseText } from './netlink-message.ts'

/** The first and last port of a range, both inclusive. */
export type PortRange = readonly [number, number]

/** One expression of a rule, as the kernel lists it. */
export interface ListedExpression {
  readonly name: string
  readonly data: Attributes
}

export interface ForeignRule {
  /** The destination ports that the rule matches by number. */
  readonly ports: readonly PortRange[]
  /** The names of the sets in which the rule looks up the destination port. */
  readonly portSets: readonly string[]
  /** True if the rule drops or rejects packets. */
  readonly isRefusal: boolean
  /** True if the rule has no conditions, and so matches every packet. */
  readonly isForAll: boolean
}

const portMax = 65_535
const NFT_PAYLOAD_TRANSPORT_HEADER = 2
const NFT_SET_ELEM_INTERVAL_END = 1
const NF_DROP = 0
const XT_MULTIPORT_SOURCE = 0
const XT_MULTI_PORTS = 15
const empty = Buffer.alloc(0)

/**
 * Maps each operator (==, <, <=, >, >=) to the port range that it matches. The operator != is
 * ignored.
 */
const comparisons: Readonly<Record<number, (port: number) => PortRange>> = {
  0: (port) => [port, port],
  2: (port) => [0, port - 1],
  3: (port) => [0, port],
  4: (port) => [port + 1, portMax],
  5: (port) => [port, portMax],
}

export function readForeignRule(expressions: readonly ListedExpression[]): ForeignRule {
  const tests = portTests(expressions)
  const bounds = tests.flatMap(boundsOf)
  const [firsts, lasts] = [bounds.map(([first]) => first), bounds.map(([, last]) => last)]
  const compared: PortRange = [Math.max(...firsts), Math.min(...lasts)]
  // A lookup in an nftables set is ignored if the lookup has a flag. The only possible flag inverts
  // the lookup, so that it matches the ports outside the set.
  const lookups = tests.filter(({ name, data }) => name === 'lookup' && numberOf(data, 5) === 0)
  return {
    ports: [...(bounds.length === 0 ? [] : [compared]), ...expressions.flatMap(matchedPorts)],
    portSets: lookups.map(argumentOf),
    isRefusal: expressions.some(isRefusal),
    isForAll: expressions.every((one) => isRefusal(one) || isRemark(one)),
  }
}

/**
 * Returns the port ranges of a set. In an interval set, each range is stored as two elements: its
 * first port, and the port after its last port.
 */
export function readPortSet(elements: readonly Attributes[]): readonly PortRange[] {
  const marks = elements.flatMap((element) => {
    const port = portOf(element, 1)
    const isEnd = (numberOf(element, 3) & NFT_SET_ELEM_INTERVAL_END) !== 0
    return port === undefined ? [] : [{ port, isEnd }]
  })
  const hasRanges = marks.some(({ isEnd }) => isEnd)
  marks.sort((a, b) => a.port - b.port || Number(b.isEnd) - Number(a.isEnd))
  return marks.flatMap(({ port, isEnd }, at): PortRange[] => {
    const behind = hasRanges ? (marks[at + 1]?.port ?? portMax + 1) : port + 1
    return isEnd ? [] : [[port, behind - 1]]
  })
}

/**
 * Returns the expressions that test the destination port. They follow the expression that loads the
 * port into a register.
 */
function portTests(expressions: readonly ListedExpression[]): readonly ListedExpression[] {
  let isLoaded = false
  return expressions.filter(({ name, data }) => {
    if (['cmp', 'range', 'lookup'].includes(name)) return isLoaded
    const isTransport = name === 'payload' && numberOf(data, 2) === NFT_PAYLOAD_TRANSPORT_HEADER
    isLoaded = isTransport && numberOf(data, 3) === 2
    return false
  })
}

function boundsOf({ name, data }: ListedExpression): readonly PortRange[] {
  const first = name === 'lookup' ? undefined : portOf(data, 3)
  if (first === undefined) return []
  const operator = numberOf(data, 2)
  if (name === 'range') return operator === 0 ? [[first, portOf(data, 4) ?? first]] : []
  const range = comparisons[operator]?.(first)
  return range === undefined ? [] : [range]
}

/**
 * Returns the ports of iptables' `--dport` and `--dports` matches. These matches store ports in
 * host byte order.
 */
function matchedPorts(expression: ListedExpression): readonly PortRange[] {
  if (expression.name !== 'match') return []
  const [kind, info] = [argumentOf(expression), expression.data.get(3) ?? empty]
  if (kind === 'tcp' || kind === 'udp') {
    const [first, last] = [info.readUInt16LE(4), info.readUInt16LE(6)]
    return first === 0 && last === portMax ? [] : [[first, last]]
  }
  if (kind !== 'multiport' || info[0] === XT_MULTIPORT_SOURCE) return []
  const portAt = (at: number): number => info.readUInt16LE(2 + 2 * at)
  return Array.from({ length: info.readUInt8(1) }, (_, at) => {
    const isRange = info[2 + 2 * XT_MULTI_PORTS + at] === 1
    return [portAt(at), portAt(isRange ? at + 1 : at)]
  })
}

function isRefusal(expression: ListedExpression): boolean {
  const { name, data } = expression
  if (name === 'target') return argumentOf(expression) === 'REJECT'
  if (name !== 'immediate') return name === 'reject'
  return inside(inside(data, 2), 2).get(1)?.readInt32BE(0) === NF_DROP
}

function isRemark(expression: ListedExpression): boolean {
  const { name } = expression
  return name === 'match' ? argumentOf(expression) === 'comment' : ['counter', 'log'].includes(name)
}

/** Returns the name of the expression's set, match or target. */
function argumentOf({ data }: ListedExpression): string {
  return parseText(data.get(1) ?? empty)
}

function portOf(data: Attributes, type: number): number | undefined {
  const value = inside(data, type).get(1)
  return value?.length === 2 ? value.readUInt16BE(0) : undefined
}

function numberOf(data: Attributes, type: number): number {
  return data.get(type)?.readUInt32BE(0) ?? 0
}

function inside(data: Attributes, type: number): Attributes {
  return parseAttributes(data.get(type) ?? empty)
}
