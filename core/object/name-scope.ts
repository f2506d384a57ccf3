// Defines the label skep.dns, which selects the tasks that a service's DNS names resolve to.

import type { Labels } from './meta.ts'

/**
 * The service label whose value "all" makes the service's DNS names include tasks that are still
 * starting. Clustered databases need this if their members must find each other to become healthy
 * and cannot be configured to use all.SERVICE.
 */
export const nameScopeLabel = 'skep.dns'

export const nameScopes = ['healthy', 'all'] as const

/** Reports whether the DNS names of a service with these labels include its starting tasks. */
export function resolvesToAllTasks(labels: Labels): boolean {
  return labels[nameScopeLabel] === 'all'
}
