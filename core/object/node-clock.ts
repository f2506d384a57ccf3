// Defines what a node reports about its clock, and how the leader describes a wrong clock. Neither
// is stored, because a new leader receives fresh readings when the nodes open their sessions.

import type { NodeId } from '../base/id.ts'
import type { Timeline } from './timeline.ts'

export interface ClockReading {
  /** The time of day on the node's clock. */
  readonly wallMs: number
  /** Whether the kernel considers the clock synchronized. Absent if the kernel does not say. */
  readonly isSynchronized?: boolean
}

export interface WrongClock {
  readonly nodeId: NodeId
  /**
   * The evidence against the clock:
   *
   *   unset         It shows a date before the agent was built.
   *   outvoted      More nodes agree on another time.
   *   synchronized  It differs from a clock that the kernel considers synchronized.
   *   undecided     It differs from the leader's clock, and either of them may be wrong.
   */
  readonly reason: 'unset' | 'outvoted' | 'synchronized' | 'undecided'
  /** How far the clock is ahead of the time that the cluster uses. */
  readonly aheadMs: number
  /** How far the clock is ahead of the clock of `otherId`, or 0 if there is no such node. */
  readonly errorMs: number
  /** A node whose clock is more credible. Absent if no other node's clock is set. */
  readonly otherId?: NodeId
  /** The cluster time at which the leader noticed the problem. */
  readonly sinceMs: number
}

/** The time in the cluster, as a manager shows it to users. */
export interface LeaderTime {
  /** The time of day in the cluster. */
  readonly nowMs: number
  /** The current cluster time, and the timeline that converts such times to times of day. */
  readonly clusterMs: number
  readonly timeline: Timeline
  /** The wrong clocks that the leader knew at the last read. Their times are times of day. */
  readonly wrongClocks: readonly WrongClock[]
}
