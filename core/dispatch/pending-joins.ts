// Finds pending joins that have expired. A pending join is a node that is recorded in the log but
// has not sent its description yet. Most nodes send their description immediately. A node never
// sends it if the node was switched off or was told that the join had failed. Without an expiry,
// such a node would stay in the node list forever.

import type { NodeId } from '../base/id.ts'
import type { View } from '../store/view.ts'

/**
 * This is long enough to install a container engine, which a node needs before it opens a session.
 */
export const pendingJoinMsMax = 15 * 60_000
/** The interval at which an overdue node that is a Raft voter is checked again. */
const lookMsMin = 10_000

/**
 * Returns the overdue nodes and the time of the next check, which is undefined if no joins are
 * pending.
 */
export function nextPendingJoins(
  view: View,
  at: {
    readonly nowMs: number
    /**
     * Reports whether a member is a voter. A voter must have been running to be promoted, so it is
     * kept even without a session.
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
