// Decides which nodes serve the ports and domains of a service with skep.ingress.scope=node. The
// decision does not depend on tasks or on a node's connection, so a node keeps its routes while its
// task is replaced, and while it is offline.

import { memoized } from '../base/maps.ts'
import type { IngressScope } from '../object/ingress-scope.ts'
import type { Labels } from '../object/meta.ts'
import type { Node } from '../object/node.ts'
import { hasNodeScope } from '../object/node-scope.ts'
import { type Constraint, isNodeKey, matchesNode, parseConstraints } from './constraint.ts'
import { noNode } from './stopped.ts'

/** A stopped service keeps its routes, so that its requests do not fall to a wildcard on another node. */
const parseOnce = memoized((scope: readonly string[]) =>
  parseConstraints(scope.filter((each) => each !== noNode)),
)

export function isInScope(scope: IngressScope, node: Node | undefined): boolean {
  if (scope === 'cluster') return true
  return (
    node !== undefined && node.spec.availability !== 'drain' && matchesNode(parseOnce(scope), node)
  )
}

/** Reports whether no node can ever be in both scopes, so that two services can publish the same port. */
export function areDisjoint(one: IngressScope, other: IngressScope): boolean {
  if (one === 'cluster' || other === 'cluster') return false
  return parseOnce(one).some((a) => parseOnce(other).some((b) => contradict(a, b)))
}

function contradict(a: Constraint, b: Constraint): boolean {
  if (a.key !== b.key || !isNodeKey(a.key)) return false
  const isSameValue = a.value.toLowerCase() === b.value.toLowerCase()
  return a.operator === b.operator ? a.operator === '==' && !isSameValue : isSameValue
}

/** Returns the text to append to an error about a port that both services want. */
export function sharedPortAdvice(one: IngressScope, other: IngressScope): string {
  if (one === 'cluster' && other === 'cluster') return ''
  return '; two services can publish the same port only if both have skep.ingress.scope=node and their constraints exclude each other, as node.labels.kind==shop and node.labels.kind==depot do'
}

/** Returns the text to append to an error about a domain and path that another service has. */
export function sharedRouteAdvice(labels: Labels): string {
  if (!hasNodeScope(labels)) return ''
  return '; a route belongs to one service even if the services run on different nodes, so use another domain or path'
}
