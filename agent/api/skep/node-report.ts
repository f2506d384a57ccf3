// A node answers a request about its data before it reports the change to the managers. Routes wait
// for that report, so that the user's next command sees the change.

import type { View } from '../../../core/store/view.ts'
import { systemClock } from '../../base/clock.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'

const pollMs = 100
const waitMsMax = 10_000

/** Also returns if the report does not arrive in time, because the request has succeeded anyway. */
export async function untilReported(
  { api, signal }: ClusterRequestContext,
  isReported: (view: View) => boolean,
): Promise<void> {
  for (let waitedMs = 0; waitedMs < waitMsMax; waitedMs += pollMs) {
    if (isReported(api.backend.stale().view)) return
    await systemClock.sleep(pollMs, signal)
  }
}
