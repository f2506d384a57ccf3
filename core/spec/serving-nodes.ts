// Decides which nodes serve the ports and domains of a service with skep.ingress.scope=node. The
// decision does not depend on tasks or on a node's connection, so a node keeps its routes while its
// task is replaced, and while it is offline.

import { memoized } from '../base/maps.ts'
import type { Node } from '../object/node.ts'
import { hasNodeScope } from '../object/node-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import { type Constraint, matchesNode, parseConstraints } from './constraint.ts'

/** The placement constraints of a service with node scope, or `cluster` for any other service. */
export type IngressScope = 'cluster' | readonly Constraint[]

export const scopeOf = memoized(
  ({ labels, task }: ServiceSpec): IngressScope =>
    hasNodeScope(labels) ? parseConstraints(task.placement?.constraints ?? []) : 'cluster',
)

export function isInScope(scope: IngressScope, node: Node | undefined): boolean {
  if (scope === 'cluster') return true
  return node !== undefined && node.spec.availability !== 'drain' && matchesNode(scope, node)
}
