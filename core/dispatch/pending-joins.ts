// Finds pending joins that have expired. A pending join is a node that is recorded in the log but
// has not sent its description yet. Most nodes send their description immediately. However, a node
// never sends its description if it was switched off or was told that the join had failed. Without
// an expiry, such a node would stay in the node list forever.

import type { NodeId } from '../base/id.ts'
import type { View } from '../store/view.ts'

/**
 * How long a join may stay pending. A node needs a container engine before it opens a session, so
 * this limit leaves enough time to install an engine.
 */
export const pendingJoinMsMax = 15 * 60_000
/**
 * A node whose join has expired is not removed while it is a Raft voter. This is the interval at
 * which such a node is checked again.
 */
const lookMsMin = 10_000

/**
 * Returns the nodes whose pending joins have expired, and the time of the next check. That time is
 * undefined if no joins are pending.
 */
export function nextPendingJoins(
  view: View,
  at: {
    readonly nowMs: number
    /**
     * Reports whether a Raft member is a voter. Only a running member can be promoted to voter, so
     * a voter's join has succeeded. Its node is therefore kept even if it has not opened a session.
     */
    readonly isVoter: (memberId: string) => boolean
  },
): { readonly overdue: readonly NodeId[]; readonly nextAtMs: number | undefined } {
  const overdue: NodeId[] = []
  let nextAtMs: number | undefined
  for (const { id, description, memberId, updatedAtMs } of view.all('node')) {
    if (description !== undefined) continue
    const dueMs = updatedAtMs + pendingJoinMsMax
    const isThere = memberId !== undefined && at.isVoter(memberId)
    if (dueMs <= at.nowMs && !isThere) overdue.push(id)
    else nextAtMs = Math.min(nextAtMs ?? Infinity, Math.max(dueMs, at.nowMs + lookMsMin))
  }
  return { overdue, nextAtMs }
}
