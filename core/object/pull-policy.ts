// Defines the label skep.pull, which controls when a service's image is pulled from its registry.

import type { Labels } from './meta.ts'

/**
 * The service label for the pull policy. The default, "always", contacts the registry and falls
 * back to the local image if the registry does not respond. "missing" pulls only images that the
 * node lacks, and "never" does not pull at all.
 */
export const pullPolicyLabel = 'skep.pull'

export const pullPolicies = ['always', 'missing', 'never'] as const
export type PullPolicy = (typeof pullPolicies)[number]

/** Returns the pull policy for these labels. An unknown value is treated as "always". */
export function pullPolicyOf(labels: Labels): PullPolicy {
  return pullPolicies.find((policy) => policy === labels[pullPolicyLabel]) ?? 'always'
}
