// Lets `agent status` report this node's own clock, which needs neither a leader nor a cluster.

import type { NodeId } from '../../../core/base/id.ts'
import type { WrongClock } from '../../../core/object/node-clock.ts'
import { earliestDateMs } from '../../base/date-watch.ts'

/**
 * Adds this node to the wrong clocks if its own date is not set. `nowMs` is the time of day in the cluster.
 */
export function withOwnClock(
  known: readonly WrongClock[],
  own: { readonly nodeId: NodeId | undefined; readonly dateMs: number; readonly nowMs: number },
): readonly WrongClock[] {
  const { nodeId, dateMs, nowMs } = own
  if (nodeId === undefined || dateMs >= earliestDateMs) return known
  if (known.some((each) => each.nodeId === nodeId)) return known
  const aheadMs = dateMs - nowMs
  return [...known, { nodeId, reason: 'unset', aheadMs, errorMs: 0, sinceMs: nowMs }]
}
