// Defines the service labels that affect what a DNS name resolves to.

import type { Labels } from './meta.ts'

/**
 * The label that holds the stack's name on every object of the stack. If several services share a
 * DNS name, a task reaches those of its own stack.
 */
export const namespaceLabel = 'com.docker.stack.namespace'

/**
 * If this service label has the value "all", the service's DNS names also resolve to tasks that are
 * still starting. The members of some clustered databases must find each other before they become
 * healthy. Such a database can use the DNS name all.SERVICE, which always includes starting tasks.
 * It needs this label only if it cannot be configured to use that name.
 */
export const nameScopeLabel = 'skep.dns'

export const nameScopes = ['healthy', 'all'] as const

/** Reports whether the DNS names of a service with these labels include its starting tasks. */
export function resolvesToAllTasks(labels: Labels): boolean {
  return labels[nameScopeLabel] === 'all'
}
