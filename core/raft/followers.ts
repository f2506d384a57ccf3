// Tracks a leader's followers and which of them are responding. Replication, quorum checks and
// leadership transfer all build on these functions.

import { present } from '../base/assert.ts'
import { lastIndex } from './log.ts'
import { hasQuorum } from './membership.ts'
import { type FollowerProgress, makeProgress } from './progress.ts'
import { type LeaderState, membershipOf, type RaftState } from './state.ts'
import type { MemberId } from './types.ts'

export function leaderOf(state: RaftState): LeaderState {
  return present(state.leader, 'the leader state')
}

/**
 * Adds and removes the leader's progress records for followers, so that they match the current
 * membership.
 */
export function syncProgress(state: RaftState): void {
  const { progress } = leaderOf(state)
  const { members } = membershipOf(state)
  for (const { id } of members) {
    if (id === state.id || progress.has(id)) continue
    progress.set(id, makeProgress(id, lastIndex(state.log) + 1, state.now))
  }
  for (const id of [...progress.keys()]) {
    if (!members.some((member) => member.id === id)) progress.delete(id)
  }
}

export function isRecentlyHeard(state: RaftState, id: MemberId): boolean {
  if (id === state.id) return true
  const progress = state.leader?.progress.get(id)
  if (progress === undefined) return false
  return state.now - Math.max(progress.heardAt, progress.excusedAt) < state.electionTicks
}

/**
 * Reports whether the member has responded recently. Unlike `isRecentlyHeard`, it excludes members
 * that have never responded to this leader.
 */
export function isResponding(state: RaftState, id: MemberId): boolean {
  if (!isRecentlyHeard(state, id)) return false
  return id === state.id || state.leader?.progress.get(id)?.hasAnswered === true
}

/** Reports whether the responding voters form a quorum without this member. */
export function hasQuorumOfOthers(state: RaftState): boolean {
  const isThere = (id: MemberId): boolean => id !== state.id && isResponding(state, id)
  return hasQuorum(membershipOf(state), isThere)
}

/**
 * Records that a follower has responded, and returns its progress. Returns undefined if this member
 * is not the leader, the response is from another term, or the sender is not a follower.
 */
export function recordResponse(
  state: RaftState,
  from: MemberId,
  term: number,
): FollowerProgress | undefined {
  if (state.leader === undefined || term !== state.term) return undefined
  const progress = state.leader.progress.get(from)
  if (progress === undefined) return undefined
  progress.heardAt = state.now
  progress.hasAnswered = true
  return progress
}
