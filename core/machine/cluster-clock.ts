// The cluster clock keeps three kinds of time apart:
//
//   host time      The time in this manager's events. It advances steadily, also during a suspend.
//   cluster time   The time in objects and timers. It continues from one leader to the next.
//   time of day    The cluster time plus the offset of the timeline (core/object/timeline.ts).
//
// A step of a machine's date changes only the offset. clock-runner.ts decides which offset is right.

import { plausibleMsMin } from '../base/time.ts'
import type { ClockReading } from '../object/node-clock.ts'
import { plainTimeline, type Timeline, withNewPeriod, withOffset } from '../object/timeline.ts'

/** The leader's time, as it tells the other managers. */
export interface LeaderClock {
  /** The cluster time. */
  readonly nowMs: number
  /** The time of day. */
  readonly wallMs: number
  /** Absent if the leader runs an older release. */
  readonly timeline?: Timeline
}

/** Smaller differences between two readings of a clock are measurement errors, and not steps. */
export const stepMsMin = 500

export class ClusterClock {
  /** The date on which this agent was built. A clock that shows an earlier date is not set. */
  readonly earliestMs: number
  #hostMs = 0
  /** The cluster time minus the host time. */
  #aheadMs = 0
  /** This machine's date minus the host time. */
  #dateAheadMs = 0
  #isSynchronized: boolean | undefined
  #timeline = plainTimeline
  /** True if this manager has led the cluster, or has been told the time by a leader. */
  #isKnown = false

  constructor(earliestMs = -Infinity) {
    this.earliestMs = earliestMs
  }

  /** The cluster time. It is meaningful only on the leader, or after `follow`. */
  get nowMs(): number {
    return this.#hostMs + this.#aheadMs
  }

  get hostMs(): number {
    return this.#hostMs
  }

  /** The time of day in the cluster, or this machine's date if the cluster time is not known. */
  get wallMs(): number {
    return this.nowMs + (this.#isKnown ? this.offsetMs : this.ownOffsetMs)
  }

  /** The time of day minus the cluster time. */
  get offsetMs(): number {
    return this.#timeline.current.offsetMs
  }

  /** This machine's date minus the cluster time. */
  get ownOffsetMs(): number {
    return this.#dateAheadMs - this.#aheadMs
  }

  get isSynchronized(): boolean | undefined {
    return this.#isSynchronized
  }

  get timeline(): Timeline {
    return this.#timeline
  }

  /** Sets the host time, and returns the cluster time, which stands still instead of going back. */
  advance(hostMs: number): number {
    this.#aheadMs += Math.max(0, this.#hostMs - hostMs)
    this.#hostMs = hostMs
    return this.nowMs
  }

  /** Records this machine's date. Until the first reading, the date equals the host time. */
  read({ wallMs, isSynchronized }: ClockReading): void {
    this.#dateAheadMs = wallMs - this.#hostMs
    this.#isSynchronized = isSynchronized
  }

  /** Takes the leader's time, so that this manager can continue it if it becomes the leader. */
  follow({ nowMs, wallMs, timeline }: LeaderClock): void {
    this.#aheadMs = nowMs - this.#hostMs
    this.#isKnown = true
    if (timeline !== undefined) this.#timeline = timeline
    else if (Math.abs(wallMs - nowMs - this.offsetMs) >= stepMsMin) {
      // An older release does not record when its cluster time departed from the time of day.
      const split = withNewPeriod(this.#timeline, { endMs: nowMs, startMs: nowMs })
      this.#timeline = withOffset(split, wallMs - nowMs)
    }
  }

  setTimeline(timeline: Timeline): void {
    this.#timeline = timeline
  }

  /**
   * Sets the cluster time for a new leader, given the range of the times in the stored objects.
   * Returns true if the cluster may have been down. In that case only this machine's date can tell
   * how much time has passed, and a new period confines the effect of a wrong date.
   */
  lead(stored: { readonly oldestMs: number; readonly newestMs: number } | undefined): boolean {
    const wasKnown = this.#isKnown
    const byDateMs = this.nowMs + this.ownOffsetMs - this.offsetMs
    const setTo = (nowMs: number): void => {
      this.#aheadMs = Math.max(nowMs, stored?.newestMs ?? -Infinity) - this.#hostMs
    }
    this.#isKnown = true
    if (stored === undefined) {
      setTo(byDateMs)
      this.#timeline = { ended: [], current: { ...this.#timeline.current, startMs: this.nowMs } }
      return false
    }
    const { oldestMs, newestMs } = stored
    if (this.#timeline === plainTimeline) {
      this.#timeline = { ended: [], current: { ...plainTimeline.current, startMs: oldestMs } }
    }
    if (wasKnown && this.nowMs > newestMs - 2 * stepMsMin) {
      // The date is preferred if it agrees, because the leader's time was delayed by the network.
      setTo(Math.abs(byDateMs - this.nowMs) < 2 * stepMsMin ? byDateMs : this.nowMs)
      return false
    }
    // A cluster that has never known the date stays in one period, which the first date corrects.
    if (newestMs + this.offsetMs < Math.min(plausibleMsMin, this.earliestMs)) {
      setTo(newestMs)
      return false
    }
    setTo(byDateMs)
    this.#timeline = withNewPeriod(this.#timeline, { endMs: newestMs, startMs: this.nowMs })
    return true
  }

  toHostMs(atMs: number): number {
    return atMs - this.#aheadMs
  }

  fromHostMs(hostMs: number): number {
    return hostMs + this.#aheadMs
  }
}
