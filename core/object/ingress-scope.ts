// Describes where a service's ports and domains are served. core/spec/serving-nodes.ts evaluates a scope.

import type { Labels } from './meta.ts'
import { hasNodeScope } from './node-scope.ts'
import type { ServiceSpec } from './service.ts'

/** The placement constraints of a service with node scope, or `cluster` for any other service. */
export type IngressScope = 'cluster' | readonly string[]

export function scopeOf({ labels, task }: ServiceSpec): IngressScope {
  return parseScope(labels, task.placement?.constraints)
}

export function parseScope(labels: Labels, constraints: readonly string[] = []): IngressScope {
  return hasNodeScope(labels) ? constraints : 'cluster'
}
