// Defines the label skep.dns, which selects the tasks that a service's DNS names resolve to.

import type { Labels } from './meta.ts'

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
