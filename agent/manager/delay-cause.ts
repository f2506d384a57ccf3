// Names the reason why a manager has not finished a request in time. A lost quorum is only one of
// the reasons, and its remedy, a recovery, would harm a cluster that is merely slow.

export interface DelayFacts {
  readonly voterCount: number
  /** The voters that have responded recently, including this manager. */
  readonly reachableCount: number
  /** The age of this manager's oldest write that is not on disk yet, or 0. */
  readonly writeWaitMs: number
}

/** Under load, a write is nearly always under way. A younger one does not explain a delay. */
const slowWriteMs = 1_000

/** Returns the cause and the remedy, as a clause of an error message. */
export function describeDelay(facts: DelayFacts): string {
  const { voterCount, reachableCount, writeWaitMs } = facts
  if (!hasQuorum(facts)) {
    return `no quorum of managers (${reachableCount} of ${voterCount} reachable); bring the others back online`
  }
  const manager = voterCount === 1 ? 'the only manager' : 'the leader'
  // A process that gets no CPU does not learn that its write has finished.
  if (writeWaitMs >= slowWriteMs) {
    return `${manager} is overloaded or has a slow disk, and has waited ${Math.floor(writeWaitMs / 1_000)} s for a write; check the load and the disk of that machine`
  }
  return voterCount === 1
    ? `${manager} is overloaded; reduce the load of that machine`
    : `${reachableCount} of ${voterCount} managers are reachable, but they are slow; check their load, disks and links`
}

export function hasQuorum({ voterCount, reachableCount }: DelayFacts): boolean {
  return 2 * reachableCount > voterCount
}
