// Decides which nodes serve the ports and domains of a service: those that may run it, and all trusted
// nodes unless it has skep.ingress.scope=node. The decision does not depend on tasks or on a node's connection, so a node keeps its routes while its
// task is replaced, and while it is offline.

import { equal } from '../base/equal.ts'
import { memoized } from '../base/maps.ts'
import { type IngressScope, parseScope } from '../object/ingress-scope.ts'
import type { Labels } from '../object/meta.ts'
import type { Node } from '../object/node.ts'
import { hasNodeScope } from '../object/node-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import {
  type Constraint,
  isNodeKey,
  isTrusted,
  matchesNode,
  parseConstraints,
  selectsUntrusted,
} from './constraint.ts'
import { constraintsOf, isBoundToHome } from './project-home.ts'
import { noNode } from './stopped.ts'

/** A stopped service keeps its routes, so that its requests do not fall to a wildcard on another node. */
const parseOnce = memoized((scope: readonly string[]) =>
  parseConstraints(scope.filter((each) => each !== noNode)),
)

export function scopeOf(spec: ServiceSpec): IngressScope {
  const scope = parseScope(spec.labels, spec.task.placement?.constraints)
  return isBoundToHome(spec) ? { ...scope, written: constraintsOf(spec) } : scope
}

export function isInScope(scope: IngressScope, node: Node | undefined): boolean {
  const { type, constraints, written } = scope
  if (type === 'cluster' && (node === undefined || isTrusted(node))) return true
  if (node === undefined || node.spec.availability === 'drain') return false
  return (
    matchesNode(parseOnce(constraints), node) && (!written || matchesNode(parseOnce(written), node))
  )
}

/** Reports whether a node that is not trusted could be in the scope, whatever nodes the cluster has now. */
export function mayBeUntrusted(
  { constraints, written = constraints }: IngressScope,
  trustedNodes: string | undefined,
): boolean {
  if (trustedNodes === undefined) return false
  const all = parseOnce(written)
  const isCentral = parseConstraints([trustedNodes, 'node.role==manager']).some((one) =>
    all.some((each) => equal(each, one)),
  )
  return !isCentral && selectsUntrusted(all, trustedNodes)
}

/** Reports whether no node can ever be in both scopes, so that two services can publish the same port. */
export function areDisjoint(one: IngressScope, other: IngressScope): boolean {
  if (one.type === 'cluster' || other.type === 'cluster') return false
  return parseOnce(one.constraints).some((a) =>
    parseOnce(other.constraints).some((b) => contradict(a, b)),
  )
}

function contradict(a: Constraint, b: Constraint): boolean {
  if (a.key !== b.key || !isNodeKey(a.key)) return false
  const isSameValue = a.value.toLowerCase() === b.value.toLowerCase()
  return a.operator === b.operator ? a.operator === '==' && !isSameValue : isSameValue
}

/** Returns the text to append to an error about a port that both services want. */
export function sharedPortAdvice(one: IngressScope, other: IngressScope): string {
  if (one.type === 'cluster' && other.type === 'cluster') return ''
  return '; two services can publish the same port only if both have skep.ingress.scope=node and their constraints exclude each other, as node.labels.kind==shop and node.labels.kind==depot do'
}

/** Returns the text to append to an error about a domain and path that another service has. */
export function sharedRouteAdvice(labels: Labels): string {
  if (!hasNodeScope(labels)) return ''
  return '; a route belongs to one service even if the services run on different nodes, so use another domain or path'
}
