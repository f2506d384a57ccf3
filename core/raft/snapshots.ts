// Handles snapshots. The code that runs the state machine creates them, the leader sends them in
// chunks, and the follower installs them.
//
//   leader                                     follower
//     |-- chunk {id, head, offset 0} ------------> |  acknowledges at once if its log covers the snapshot
//     |<- reply {id, nextOffset} ----------------- |  the chunk is staged on disk
//     |-- chunk {id, offset: nextOffset} --------> |  ...
//     |<- appendReply {match: index} ------------- |  the snapshot is installed and durable
//
// The follower reports the next offset that it needs, so a transfer resumes after a lost chunk, a
// restart or a change of leader. Each chunk carries the snapshot's ID (a digest of its bytes) and
// is accepted only at the expected offset, so two snapshots are never mixed.

import { assert, present } from '../base/assert.ts'
import { leaderOf, recordResponse } from './followers.ts'
import { compact, entryAt, lastIndex, reset, termAt } from './log.ts'
import { becomeProbe, becomeSnapshot, type FollowerProgress } from './progress.ts'
import {
  commitTo,
  forgetDurable,
  logEvent,
  membershipAt,
  mergeSeen,
  type RaftState,
  send,
  sendWhenDurable,
  termOf,
} from './state.ts'
import type {
  MemberId,
  RaftEvent,
  Snapshot,
  SnapshotChunk,
  SnapshotChunkReply,
  SnapshotHead,
} from './types.ts'

/**
 * Returns the metadata for a snapshot at `index`. That entry must be committed, applied and still
 * in the log.
 */
export function snapshotHead(state: RaftState, index: number): SnapshotHead {
  assert(index <= state.commit, `entry ${index} is committed (${state.commit})`)
  const placed = membershipAt(state, index)
  return {
    index,
    term: termOf(state, index),
    membership: placed.membership,
    membershipIndex: placed.index,
    epoch: state.epoch,
    seen: state.seen,
    requests: [],
  }
}

/**
 * Compacts the log after the state machine's caller has stored a snapshot. The most recent entries
 * before the snapshot's index are kept, although the snapshot includes them.
 */
export function onSnapshotTaken(
  state: RaftState,
  { snapshot, entriesKept = 0 }: Extract<RaftEvent, { type: 'snapshotTaken' }>,
): void {
  assert(snapshot.index <= state.commit, `snapshot ${snapshot.index} is of committed entries`)
  assert(snapshot.sizeBytes >= 1, 'a snapshot has at least 1 byte')
  if (state.snapshot !== undefined && snapshot.index <= state.snapshot.index) return
  state.snapshot = snapshot
  logEvent(state, 'raft.snapshot-taken', { index: snapshot.index })
  let to = Math.max(
    snapshot.index - Math.max(entriesKept, state.config.limits.entriesKept),
    state.log.baseIndex,
  )
  if (entriesKept === 0) to = skipLargeEntries(state, snapshot, to)
  for (const progress of state.leader?.progress.values() ?? []) {
    // A follower that is receiving a snapshot will need the entries that follow that snapshot.
    if (progress.transfer !== undefined) to = Math.min(to, progress.transfer.snapshot.index)
  }
  if (to <= state.log.baseIndex) return
  compact(state.log, to)
  const base = membershipAt(state, to)
  state.memberships = [base, ...state.memberships.filter((placed) => placed.index > to)]
  state.out.compactTo = to
}

/**
 * Raises the last index to compact until the kept entries fit into `keptBytesMax`. A leader does
 * not raise the index beyond the entries that all its followers have.
 */
function skipLargeEntries(state: RaftState, snapshot: Snapshot, to: number): number {
  let roomBytes = Math.max(state.config.limits.keptBytesMax, snapshot.sizeBytes)
  let index = snapshot.index
  for (; index > to; index--) {
    roomBytes -= present(entryAt(state.log, index), `entry ${index}`).sizeBytes
    if (roomBytes < 0) break
  }
  for (const { match } of state.leader?.progress.values() ?? []) index = Math.min(index, match)
  return Math.max(index, to)
}

/**
 * Starts sending the newest snapshot to a follower that needs entries that compaction has removed
 * from the log.
 */
export function sendSnapshot(state: RaftState, progress: FollowerProgress): void {
  const snapshot = present(state.snapshot, `the snapshot that covers entry ${progress.next}`)
  becomeSnapshot(progress, snapshot, state.now)
  logEvent(state, 'raft.snapshot-sending', { to: progress.id, index: snapshot.index })
  sendChunk(state, progress)
}

function sendChunk(state: RaftState, progress: FollowerProgress): void {
  const transfer = present(progress.transfer, 'a snapshot transfer in progress')
  const { snapshot, offset } = transfer
  const sizeBytes = Math.min(snapshot.sizeBytes - offset, state.config.limits.chunkBytesMax)
  assert(
    sizeBytes >= 1,
    `the chunk at offset ${offset} of ${snapshot.sizeBytes} bytes is not empty`,
  )
  transfer.sentAt = state.now
  send(state, progress.id, {
    type: 'snapshotChunk',
    snapshotId: snapshot.id,
    snapshot: offset === 0 ? snapshot : undefined,
    offset,
    sizeBytes,
    data: undefined,
  })
}

/**
 * Resends a chunk that has not been acknowledged within one election timeout. Abandons the transfer
 * if the follower stays unreachable.
 */
export function tickSnapshot(state: RaftState, progress: FollowerProgress): void {
  const { transfer } = progress
  if (transfer === undefined || state.now - transfer.sentAt < state.electionTicks) return
  if (state.now - progress.heardAt > 10 * state.electionTicks) {
    // Abandoning the transfer allows compaction to continue. The follower's next heartbeat response
    // restarts replication.
    becomeProbe(progress, progress.match + 1)
    progress.isPaused = true
    return
  }
  sendChunk(state, progress)
}

export function onSnapshotChunkReply(
  state: RaftState,
  from: MemberId,
  message: SnapshotChunkReply,
): void {
  const progress = recordResponse(state, from, message.term)
  const transfer = progress?.transfer
  if (progress === undefined || transfer === undefined) return
  const { snapshot } = transfer
  if (snapshot.id !== message.snapshotId || message.nextOffset >= snapshot.sizeBytes) return
  // A valid response either advances the offset, or resets it to 0 because the follower has
  // restarted. Any other offset comes from a delayed message and is ignored.
  if (message.nextOffset <= transfer.offset && message.nextOffset !== 0) return
  if (message.nextOffset === transfer.offset) return
  transfer.offset = message.nextOffset
  sendChunk(state, progress)
}

/** Handles a snapshot chunk from the leader. */
export function onSnapshotChunk(state: RaftState, from: MemberId, message: SnapshotChunk): void {
  const { snapshotId, offset, snapshot } = message
  if (snapshot !== undefined && state.staging?.snapshot.id !== snapshotId) {
    if (isCovered(state, snapshot)) {
      sendWhenDurable(state, from, {
        type: 'appendReply',
        match: Math.max(snapshot.index, state.commit),
      })
      return
    }
    assert(offset === 0, 'the snapshot metadata is sent with offset 0')
    state.staging = { snapshot, offset: 0 }
  }
  const { staging } = state
  const expected = staging?.snapshot.id === snapshotId ? staging.offset : 0
  if (staging === undefined || staging.snapshot.id !== snapshotId || offset !== expected) {
    sendWhenDurable(state, from, { type: 'snapshotChunkReply', snapshotId, nextOffset: expected })
    return
  }
  const { sizeBytes, data } = message
  assert(offset + sizeBytes <= staging.snapshot.sizeBytes, 'a chunk ends within its snapshot')
  state.out.chunk = { snapshotId, offset, sizeBytes, data }
  staging.offset += sizeBytes
  if (staging.offset < staging.snapshot.sizeBytes) {
    const nextOffset = staging.offset
    sendWhenDurable(state, from, { type: 'snapshotChunkReply', snapshotId, nextOffset })
    return
  }
  state.staging = undefined
  if (!isCovered(state, staging.snapshot)) install(state, staging.snapshot)
  const match = Math.max(staging.snapshot.index, state.commit)
  sendWhenDurable(state, from, { type: 'appendReply', match })
}

/**
 * Reports whether the log already contains everything in the snapshot. If it does, advances the
 * commit index to the snapshot's index.
 */
function isCovered(state: RaftState, snapshot: Snapshot): boolean {
  if (snapshot.index <= state.commit) return true
  if (termAt(state.log, snapshot.index) !== snapshot.term) return false
  commitTo(state, snapshot.index)
  return true
}

/**
 * Replaces the whole log with the snapshot, because the log is behind the snapshot or conflicts
 * with it.
 */
function install(state: RaftState, snapshot: Snapshot): void {
  assert(snapshot.index > state.commit, 'a snapshot never moves the commit index back')
  logEvent(state, 'raft.snapshot-installed', { index: snapshot.index, last: lastIndex(state.log) })
  forgetDurable(state, state.commit + 1)
  reset(state.log, snapshot)
  state.out.unsavedFrom = undefined
  state.commit = snapshot.index
  state.matched = snapshot.index
  state.snapshot = snapshot
  state.memberships = [{ index: snapshot.membershipIndex, membership: snapshot.membership }]
  mergeSeen(state, snapshot.seen)
  state.out.install = snapshot
  state.out.restore = snapshot
}

/** Returns the IDs of the snapshots that are still being sent. */
export function snapshotsInUse(state: RaftState): readonly string[] {
  if (state.leader === undefined) return []
  const ids = new Set<string>()
  for (const { transfer } of leaderOf(state).progress.values()) {
    if (transfer !== undefined) ids.add(transfer.snapshot.id)
  }
  return [...ids]
}
