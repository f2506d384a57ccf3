// Implements a rate limit with one token bucket per node. It limits how often a worker can cause
// expensive work on the managers, such as writing to the Raft log or resending the worker's full
// state. The limits are far above normal use. They keep a misbehaving worker from overloading the
// managers.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Clock } from './clock.ts'

export interface Rate {
  /**
   * The capacity of the bucket, which is the largest burst that is allowed after an idle period.
   */
  readonly most: number
  readonly perMinute: number
}

/**
 * Returns a function that takes one token from a node's bucket. That function returns false if the
 * bucket is empty.
 */
export function createAllowance(
  clock: Pick<Clock, 'steadyMs'>,
  { most, perMinute }: Rate,
): (nodeId: NodeId) => boolean {
  const left = new Map<NodeId, { readonly count: number; readonly atMs: number }>()
  return (nodeId) => {
    const nowMs = clock.steadyMs()
    const had = left.get(nodeId) ?? { count: most, atMs: nowMs }
    const count = Math.min(most, had.count + ((nowMs - had.atMs) / 60_000) * perMinute)
    left.set(nodeId, { count: count >= 1 ? count - 1 : count, atMs: nowMs })
    return count >= 1
  }
}

/**
 * Works like `createAllowance`, but the returned function throws `resource-exhausted` if the limit
 * is exceeded. `what` describes the action in the error message, such as "opens sessions".
 */
export function createLimit(
  clock: Pick<Clock, 'steadyMs'>,
  { what, ...rate }: Rate & { readonly what: string },
): (nodeId: NodeId) => void {
  const isAllowed = createAllowance(clock, rate)
  return (nodeId) => {
    if (isAllowed(nodeId)) return
    const text = `node ${nodeId} ${what} too often: the limit is a burst of ${rate.most}, then ${rate.perMinute} per minute`
    throw new CodedError('resource-exhausted', text)
  }
}
