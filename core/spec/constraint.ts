// Parses and evaluates placement constraints such as "node.labels.zone==east" and
// "node.role!=manager". A node must satisfy all constraints. Keys and values are case-insensitive,
// but label names are case-sensitive. These keys exist:
//
//   node.id  node.hostname  node.ip  node.role  node.platform.os  node.platform.arch
//   node.labels.NAME  engine.labels.NAME
//
// A node that `--trusted-nodes` excludes matches only constraints that select it (trusted-nodes.ts).

import { containsIp, parseCidr, parseIp, sameIp } from '../base/address.ts'
import { CodedError } from '../base/error.ts'
import { memoized } from '../base/maps.ts'
import type { Labels } from '../object/meta.ts'
import type { Node, NodeDescription } from '../object/node.ts'

export interface Constraint {
  readonly key: string
  readonly operator: '==' | '!='
  readonly value: string
}

/** The parts of a node that constraints can refer to. */
export interface ConstrainedNode extends Pick<Node, 'id' | 'spec' | 'trustedNodes'> {
  readonly description?: Pick<NodeDescription, 'hostname' | 'platform' | 'engine'>
  readonly status: Pick<Node['status'], 'address'>
}

const operators = ['==', '!='] as const

/**
 * Parses constraints of the form "KEY==VALUE" or "KEY!=VALUE". Throws `invalid-argument` with Swarm's
 * message. As in Swarm, an unknown key is accepted here and matches no node (see `whyUnsatisfiable`).
 */
export function parseConstraints(list: readonly string[]): readonly Constraint[] {
  return list.length === 0 ? [] : parseList(list)
}

/** The controllers ask for the constraints of a service once for each of its nodes. */
const parseList = memoized((list: readonly string[]) => list.map(parseConstraint))

function parseConstraint(text: string): Constraint {
  const operator = operators.find((candidate) => text.includes(candidate))
  if (operator === undefined) {
    throw new CodedError(
      'invalid-argument',
      `constraint expected one operator from ${operators.join(', ')}`,
    )
  }
  const at = text.indexOf(operator)
  const key = text.slice(0, at).trim()
  const value = text.slice(at + operator.length).trim()
  if (!/^[a-z_][a-z0-9\-_.]+$/i.test(key)) {
    throw new CodedError('invalid-argument', `key '${key}' is invalid`)
  }
  // A value may contain most characters, except those that are reserved for operators.
  if (!/^[a-z0-9:\-_\s.*()?+[\]\\^$|/]+$/i.test(value)) {
    throw new CodedError('invalid-argument', `value '${value}' is invalid`)
  }
  return { key, operator, value }
}

/**
 * Maps each key to a function that reads its value from a node. Label keys are handled by
 * `labelsOf`.
 */
const readerOf: Readonly<Record<string, (node: ConstrainedNode) => string>> = {
  'node.id': (node) => node.id,
  'node.hostname': (node) => node.description?.hostname ?? '',
  'node.role': (node) => node.spec.role,
  'node.platform.os': (node) => node.description?.platform.os ?? '',
  'node.platform.arch': (node) => node.description?.platform.architecture ?? '',
}

const labelsOf: Readonly<Record<string, (node: ConstrainedNode) => Labels>> = {
  'node.labels.': (node) => node.spec.labels,
  'engine.labels.': (node) => node.description?.engine.labels ?? {},
}

/**
 * Returns the reason why a constraint can never match any node, or undefined if it can match. The
 * reason is either an unknown key or an invalid address. Swarm accepts constraints that can never
 * match, and leaves the tasks pending forever.
 */
export function whyUnsatisfiable({ key, value }: Constraint): string | undefined {
  const folded = key.toLowerCase()
  if (folded === 'node.ip') {
    const isAddress = parseIp(value) !== undefined || parseCidr(value) !== undefined
    return isAddress ? undefined : `'${value}' is neither an address nor a subnet`
  }
  if (isNodeKey(key)) return undefined
  const known = ['node.ip', ...Object.keys(readerOf), ...Object.keys(labelsOf)].map((name) =>
    name.endsWith('.') ? `${name}NAME` : name,
  )
  return `'${key}' is not a node attribute; the attributes are ${known.sort().join(', ')}`
}

/** Returns the reason why a text is not a constraint that a node could satisfy. */
export function constraintFault(text: string): string | undefined {
  try {
    return whyUnsatisfiable(parseConstraint(text))
  } catch (error) {
    if (error instanceof CodedError) return error.message
    throw error
  }
}

/** Reports whether each list can be satisfied, but no node can satisfy both. */
export function areDisjoint(a: readonly string[] = [], b: readonly string[] = []): boolean {
  const isImpossible = (list: readonly string[]): boolean =>
    findContradiction(parseConstraints(list)) !== undefined
  return !isImpossible(a) && !isImpossible(b) && isImpossible([...a, ...b])
}

/** Returns two constraints that no node can satisfy together, whatever its name and labels are. */
export function findContradiction(
  constraints: readonly Constraint[],
): readonly [Constraint, Constraint] | undefined {
  const byAttribute = Map.groupBy(constraints, ({ key }) => {
    const folded = labelPrefix(key) ?? key.toLowerCase()
    return folded + key.slice(folded.length)
  })
  for (const [attribute, all] of byAttribute) {
    const same = all.slice(0, comparedMax)
    for (const one of same) {
      const other = same.find((each) => excludes(attribute, one, each))
      if (other !== undefined) return [one, other]
    }
  }
  return undefined
}

/** Limits the work for one attribute, whose constraints are compared in pairs. */
const comparedMax = 64

function excludes(attribute: string, one: Constraint, other: Constraint): boolean {
  const [a, b] = [one.value.toLowerCase(), other.value.toLowerCase()]
  if (one.operator === '!=') {
    return attribute === 'node.role' && other.operator === '!=' && a === 'manager' && b === 'worker'
  }
  const covers = (outer: string, inner: string): boolean =>
    attribute === 'node.ip' ? isSubnetIn(outer, inner) : outer === inner
  return other.operator === '!=' ? covers(b, a) : !covers(a, b) && !covers(b, a)
}

/** Reports whether `outer` includes all of `inner`. Each is an IP address or a subnet. */
function isSubnetIn(outer: string, inner: string): boolean {
  const bitsOf = (text: string): number =>
    Number(text.split('/')[1] ?? (text.includes(':') ? 128 : 32))
  return bitsOf(outer) <= bitsOf(inner) && isAddressIn(outer, inner.split('/')[0] ?? '') === true
}

/** Reports whether placement constraints allow the node. */
export function matchesNode(constraints: readonly Constraint[], node: ConstrainedNode): boolean {
  if (!satisfiesAll(constraints, node)) return false
  return isTrusted(node) || selectsUntrusted(constraints, node.trustedNodes ?? '')
}

/** Reports whether the node passes a filter that places nothing on it, such as the constraints of a pilot. */
export function satisfiesAll(constraints: readonly Constraint[], node: ConstrainedNode): boolean {
  return constraints.length === 0 || testOf(constraints)(node)
}

/** Each pass over a global service asks about each node several times. */
const testOf = memoized((constraints: readonly Constraint[]) =>
  memoized((node: ConstrainedNode) => constraints.every((constraint) => holds(constraint, node))),
)

/** A manager has the whole cluster state, so it is always trusted. */
export function isTrusted(node: ConstrainedNode): boolean {
  const { trustedNodes, spec } = node
  return (
    trustedNodes === undefined || spec.role === 'manager' || holds(parseOnce(trustedNodes), node)
  )
}

/** Reports whether the constraints name a node label or an ID, or exclude the trusted nodes. */
export function selectsUntrusted(
  constraints: readonly Constraint[],
  trustedNodes: string,
): boolean {
  const trusted = parseOnce(trustedNodes)
  return constraints.some(
    (each) =>
      (each.operator === '==' && /^node\.(id$|labels\.)/i.test(each.key)) ||
      findContradiction([each, trusted]) !== undefined,
  )
}

/** All nodes of a cluster have the same setting. */
let parsed: { readonly text: string; readonly constraint: Constraint } | undefined

function parseOnce(text: string): Constraint {
  if (parsed?.text !== text) parsed = { text, constraint: parseConstraint(text) }
  return parsed.constraint
}

/** Reports whether the node satisfies the constraint. */
export function holds(constraint: Constraint, node: ConstrainedNode): boolean {
  const { key, operator, value } = constraint
  if (key.toLowerCase() === 'node.ip') {
    const isThere = isAddressIn(value, node.status.address ?? '')
    return isThere !== undefined && isThere === (operator === '==')
  }
  const actual = valueOnNode(key, node)
  if (actual === undefined) return false
  return (actual.toLowerCase() === value.toLowerCase()) === (operator === '==')
}

/**
 * Reports whether every node has exactly one value for the constraint key. The result is false for
 * `node.ip`, because one node can match several addresses or subnets.
 */
export function isNodeKey(key: string): boolean {
  return Object.hasOwn(readerOf, key.toLowerCase()) || labelPrefix(key) !== undefined
}

/**
 * Returns the node's value for a key. Returns an empty string for a missing label, and undefined
 * for an unknown key.
 */
export function valueOnNode(key: string, node: ConstrainedNode): string | undefined {
  const folded = key.toLowerCase()
  if (Object.hasOwn(readerOf, folded)) return readerOf[folded]?.(node)
  const prefix = labelPrefix(key)
  if (prefix === undefined) return undefined
  const labels = labelsOf[prefix]?.(node) ?? {}
  const name = key.slice(prefix.length)
  return Object.hasOwn(labels, name) ? labels[name] : ''
}

function labelPrefix(key: string): string | undefined {
  const folded = key.toLowerCase()
  return Object.keys(labelsOf).find(
    (prefix) => folded.startsWith(prefix) && key.length > prefix.length,
  )
}

/**
 * Reports whether `address` matches `value`, which is an IP address or a subnet. Returns undefined
 * if `value` is neither.
 */
function isAddressIn(value: string, address: string): boolean | undefined {
  const ip = parseIp(address)
  const wanted = parseIp(value)
  if (wanted !== undefined) return ip !== undefined && sameIp(wanted, ip)
  const subnet = parseCidr(value)
  if (subnet === undefined) return undefined
  return ip !== undefined && containsIp(subnet, ip)
}
