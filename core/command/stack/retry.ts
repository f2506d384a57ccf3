// Lets the failing services of a stack try again when a rollout starts.

import { forgetMissingImages } from '../../control/fleet/downloads.ts'
import { endBackoffs } from '../../control/restart.ts'
import type { Draft } from '../../store/draft.ts'
import { servicesOfStack } from '../../store/stack-history.ts'

/** Earlier failures do not count against a new rollout (`isEarlierFailure`), so its verdict needs new attempts. */
export function retryFailures(draft: Draft, stack: string): void {
  for (const service of servicesOfStack(draft, stack)) {
    endBackoffs(draft, service)
    forgetMissingImages(draft, service)
  }
}
