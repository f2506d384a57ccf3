// Compares the clocks of the nodes on the leader. The comparison decides which time of day the
// cluster uses, and which clocks `agent status` reports as wrong. Only managers influence the time
// of day, so a stolen worker cannot start jobs or expire certificates.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import type { WrongClock } from '../object/node-clock.ts'
import { clockToleranceMs } from '../object/timeline.ts'

export interface NodeClock {
  readonly nodeId: NodeId
  /** The time of day on the node's clock minus the cluster time. */
  readonly offsetMs: number
  readonly isSynchronized: boolean
  /** True if the clock shows a date before the agent was built. */
  readonly isUnset: boolean
}

/**
 * Returns the manager's clock that the cluster should follow, or undefined if the cluster should
 * keep its current offset. `managers` starts with the leader. If the managers disagree and nothing
 * shows which of them is right, the time of day stays as it is.
 */
export function chooseClock(
  managers: readonly NodeClock[],
  currentOffsetMs: number,
): NodeClock | undefined {
  // A clock that has not been set is still a lower bound for the time of day.
  const usable = managers.filter(({ isUnset, offsetMs }) => !isUnset || offsetMs > currentOffsetMs)
  const best = mostCredible(usable, (clock) => agrees(clock.offsetMs, currentOffsetMs))?.clock
  return best && usable.find(({ offsetMs }) => agrees(offsetMs, best.offsetMs))
}

/**
 * Returns the clocks that are wrong. `clocks` starts with the leader. A clock that is in `before`
 * must come twice as close to be accepted again, so that varying delays do not make it flap.
 */
export function findWrongClocks(
  clocks: readonly NodeClock[],
  at: { readonly nowMs: number; readonly offsetMs: number; readonly before: readonly WrongClock[] },
): readonly WrongClock[] {
  const set = clocks.filter(({ isUnset }) => !isUnset)
  const best = mostCredible(set, (clock) => agrees(clock.offsetMs, at.offsetMs))
  const before = new Map(at.before.map((each) => [each.nodeId, each.sinceMs]))
  const votes = votesOf(set)
  return clocks.flatMap((clock) => {
    const { nodeId, offsetMs, isUnset, isSynchronized } = clock
    const errorMs = best === undefined ? 0 : offsetMs - best.clock.offsetMs
    const limitMs = before.has(nodeId) ? clockToleranceMs / 2 : clockToleranceMs
    if (!isUnset && Math.abs(errorMs) < limitMs) return []
    const reasonOf = (): WrongClock['reason'] => {
      if (isUnset || best === undefined) return 'unset'
      if (best.votes > (votes.get(clock) ?? 0)) return 'outvoted'
      return best.clock.isSynchronized && !isSynchronized ? 'synchronized' : 'undecided'
    }
    return {
      nodeId,
      reason: reasonOf(),
      aheadMs: offsetMs - at.offsetMs,
      errorMs,
      ...defined({ otherId: best?.clock.nodeId }),
      sinceMs: before.get(nodeId) ?? at.nowMs,
    }
  })
}

function agrees(oneMs: number, otherMs: number): boolean {
  return Math.abs(oneMs - otherMs) < clockToleranceMs
}

/**
 * Returns the clock with which the most clocks agree. Ties go to a synchronized clock, then to a
 * preferred clock, and then to the first in the list.
 */
function mostCredible(
  clocks: readonly NodeClock[],
  isPreferred: (clock: NodeClock) => boolean,
): { readonly clock: NodeClock; readonly votes: number } | undefined {
  const counts = votesOf(clocks)
  let best: { clock: NodeClock; votes: number; score: number } | undefined
  for (const clock of clocks) {
    const votes = counts.get(clock) ?? 0
    const score = 4 * votes + (clock.isSynchronized ? 2 : 0) + (isPreferred(clock) ? 1 : 0)
    if (best === undefined || score > best.score) best = { clock, votes, score }
  }
  return best
}

/** Counts for each clock how many clocks agree with it, including the clock itself. */
function votesOf(clocks: readonly NodeClock[]): ReadonlyMap<NodeClock, number> {
  const sorted = clocks.toSorted((a, b) => a.offsetMs - b.offsetMs)
  const votes = new Map<NodeClock, number>()
  let [from, to] = [0, 0]
  for (const clock of sorted) {
    const isNear = (at: number): boolean => agrees(sorted[at]?.offsetMs ?? Infinity, clock.offsetMs)
    while (!isNear(from)) from++
    to = Math.max(to, from)
    while (isNear(to)) to++
    votes.set(clock, to - from)
  }
  return votes
}
