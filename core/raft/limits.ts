// Defines all limits of the Raft implementation. The simulator sets the limits to small random
// values, so that simulated runs reach each limit.

import { assert } from '../base/assert.ts'

export interface RaftLimits {
  /**
   * The maximum number of entries and of bytes in one append message. An entry that exceeds the
   * byte limit is sent in a message of its own.
   */
  readonly messageEntriesMax: number
  readonly messageBytesMax: number
  /** The maximum number of unacknowledged append messages for one follower. */
  readonly inflightMessagesMax: number
  readonly inflightBytesMax: number
  /** The maximum size of one proposal, and the maximum total size of all uncommitted entries. */
  readonly entryBytesMax: number
  readonly uncommittedBytesMax: number
  /** The maximum number of reads that wait for confirmation by a quorum. */
  readonly readsMax: number
  /** The maximum size of a snapshot chunk. Each follower has one chunk in flight at a time. */
  readonly chunkBytesMax: number
  /**
   * The number of entries before the snapshot index that compaction keeps, so that a slightly
   * lagging follower needs no snapshot.
   */
  readonly entriesKept: number
  /**
   * Compaction keeps fewer entries if they are larger than both this size and the snapshot, because
   * the entries use memory, and sending the snapshot would cost less.
   */
  readonly keptBytesMax: number
  readonly membersMax: number
  readonly removedKept: number
  /** A learner can be promoted only if it lags by at most this many entries. */
  readonly promoteEntriesBehindMax: number
  /**
   * The maximum number of messages from a restarted peer that can wait while the peer's new
   * incarnation is being saved to disk.
   */
  readonly deferredMax: number
  /**
   * The maximum number of earlier runs (incarnations) that a member lists in its `introduction`
   * message.
   */
  readonly startsKept: number
  /** The maximum factor by which the election timeout can grow beyond the configured timeout. */
  readonly electionStretchMax: number
}

/** The limits used in production. */
export const raftLimits: RaftLimits = {
  messageEntriesMax: 1024,
  messageBytesMax: 1024 * 1024,
  inflightMessagesMax: 64,
  inflightBytesMax: 8 * 1024 * 1024,
  entryBytesMax: 4 * 1024 * 1024,
  uncommittedBytesMax: 32 * 1024 * 1024,
  readsMax: 10_000,
  chunkBytesMax: 512 * 1024,
  entriesKept: 2_000,
  keptBytesMax: 256 * 1024,
  membersMax: 32,
  removedKept: 256,
  promoteEntriesBehindMax: 200,
  deferredMax: 64,
  startsKept: 64,
  electionStretchMax: 10,
}

/**
 * Asserts that the limits are valid and consistent with each other. A violation is a bug in the
 * caller.
 */
export function assertLimits(limits: RaftLimits): void {
  for (const [name, value] of Object.entries(limits)) {
    assert(Number.isSafeInteger(value) && value >= 0, `limit ${name} is a whole number: ${value}`)
  }
  assert(limits.messageEntriesMax >= 1, 'an append carries at least 1 entry')
  assert(limits.inflightMessagesMax >= 1, 'at least 1 append may be in flight')
  assert(limits.chunkBytesMax >= 1, 'a chunk has at least 1 byte')
  assert(limits.membersMax >= 1, 'a cluster has at least 1 member')
  assert(
    limits.uncommittedBytesMax >= limits.entryBytesMax,
    'the limit on uncommitted bytes fits the largest entry',
  )
}
