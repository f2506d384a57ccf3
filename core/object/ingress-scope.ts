// Describes where a service's ports and domains are served. core/spec/serving-nodes.ts evaluates a scope.

import type { Labels } from './meta.ts'
import { hasNodeScope } from './node-scope.ts'

/** With the type `cluster`, the placement constraints limit only the nodes that are not trusted. */
export interface IngressScope {
  readonly type: 'cluster' | 'node'
  readonly constraints: readonly string[]
  /** The constraints that the user wrote, if Skep has added one for the home of a project. */
  readonly written?: readonly string[]
}

export function parseScope(labels: Labels, constraints: readonly string[] = []): IngressScope {
  return { type: hasNodeScope(labels) ? 'node' : 'cluster', constraints }
}
