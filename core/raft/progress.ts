// Tracks the replication progress of one follower on the leader, like etcd's `Progress`.
//
//   probe     --acknowledgement--> replicate   probe sends one append at a time until the logs match
//   replicate --rejection, loss--> probe       replicate pipelines appends within a window
//   any       --needed entries are compacted--> snapshot --follower catches up--> replicate
//
// `match` never decreases, and `next` is always greater than `match`.

import { assert } from '../base/assert.ts'
import type { MemberId, Snapshot } from './types.ts'

export interface Transfer {
  readonly snapshot: Snapshot
  offset: number
  sentAt: number
}

export interface FollowerProgress {
  readonly id: MemberId
  state: 'probe' | 'replicate' | 'snapshot'
  /** The highest index up to which the follower's log is durable and matches the leader's log. */
  match: number
  /** The index of the next entry to send. */
  next: number
  /**
   * In the probe state, whether an append is in flight. The leader then waits for an append
   * response or a heartbeat response.
   */
  isPaused: boolean
  /** In the replicate state, the last index and the size of each append in flight, oldest first. */
  inflight: { readonly index: number; readonly sizeBytes: number }[]
  inflightBytes: number
  transfer: Transfer | undefined
  /** The time of the follower's last response, in the leader's ticks. */
  heardAt: number
  /**
   * The time of the last heartbeat that required no response. When the leader decides whether the
   * follower is still responding, it ignores any silence before this time.
   */
  excusedAt: number
  /**
   * Whether the follower has ever responded to this leader. Until the first response, `heardAt` is
   * the time at which tracking began.
   */
  hasAnswered: boolean
  /**
   * The newest heartbeat round that the follower has acknowledged, and the newest round that was
   * sent to it.
   */
  roundAcked: number
  roundSent: number
  /**
   * The value of `match` when the newest heartbeat was sent. If the follower's response reports a
   * log that ends before this index, the follower has lost data.
   */
  matchAtRound: number
  /**
   * The value of `match` at the last heartbeat response. If `match` has not advanced since then, an
   * append may have been lost.
   */
  matchAtReply: number
  /** The smoothed round-trip time, or undefined before the first response. */
  roundTripTicks: number | undefined
}

export function makeProgress(id: MemberId, next: number, now: number): FollowerProgress {
  return {
    id,
    state: 'probe',
    match: 0,
    next,
    isPaused: false,
    inflight: [],
    inflightBytes: 0,
    transfer: undefined,
    heardAt: now,
    excusedAt: 0,
    hasAnswered: false,
    roundAcked: 0,
    roundSent: 0,
    matchAtRound: 0,
    matchAtReply: 0,
    roundTripTicks: undefined,
  }
}

function clearInflight(progress: FollowerProgress): void {
  progress.inflight = []
  progress.inflightBytes = 0
}

export function becomeProbe(progress: FollowerProgress, next: number): void {
  progress.state = 'probe'
  progress.next = Math.max(next, progress.match + 1)
  progress.isPaused = false
  progress.transfer = undefined
  clearInflight(progress)
}

export function becomeReplicate(progress: FollowerProgress): void {
  progress.state = 'replicate'
  progress.next = progress.match + 1
  progress.isPaused = false
  progress.transfer = undefined
  clearInflight(progress)
}

export function becomeSnapshot(progress: FollowerProgress, snapshot: Snapshot, now: number): void {
  progress.state = 'snapshot'
  progress.transfer = { snapshot, offset: 0, sentAt: now }
  clearInflight(progress)
}

/**
 * Records an append up to `index` as in flight, and advances `next` without waiting for the
 * acknowledgement.
 */
export function recordInflight(progress: FollowerProgress, index: number, sizeBytes: number): void {
  assert(progress.state === 'replicate', 'appends are pipelined only in the replicate state')
  assert(index >= progress.next, `entries up to ${index} are new to ${progress.id}`)
  progress.next = index + 1
  progress.inflight.push({ index, sizeBytes })
  progress.inflightBytes += sizeBytes
}

/**
 * Advances `match` to an acknowledged index. Returns false if that index was already acknowledged.
 */
export function acknowledge(progress: FollowerProgress, match: number): boolean {
  while (progress.inflight.length > 0) {
    const oldest = progress.inflight[0]
    if (oldest === undefined || oldest.index > match) break
    progress.inflightBytes -= oldest.sizeBytes
    progress.inflight.shift()
  }
  if (match <= progress.match) return false
  progress.match = match
  progress.next = Math.max(progress.next, match + 1)
  return true
}

/**
 * Adds a round-trip sample with a weight of one eighth, so that a single late response has little
 * effect.
 */
export function measureRoundTrip(progress: FollowerProgress, sampleTicks: number): void {
  if (progress.roundTripTicks === undefined) progress.roundTripTicks = sampleTicks
  progress.roundTripTicks += (sampleTicks - progress.roundTripTicks) / 8
}
