// On the leader, handles proposals of normal entries and of membership changes. The proposals come
// from the state machine's caller.

import { present } from '../base/assert.ts'
import { isResponding, leaderOf, syncProgress } from './followers.ts'
import { lastIndex } from './log.ts'
import { changeMembership, membershipSizeBytes } from './membership.ts'
import { appendEntry, membershipOf, type RaftState, refuse } from './state.ts'
import type { Accepted, MembershipChange, Proposal, RaftRefusal, RefusalCause } from './types.ts'

/** Returns the reason why this member cannot append entries now, or undefined if it can. */
function checkAppend(state: RaftState): RefusalCause | undefined {
  if (state.leader === undefined) {
    const whom = state.leaderId ?? 'the next leader'
    return {
      reason: 'not-leader',
      text: `${state.id} is not the leader; send the request to ${whom}`,
    }
  }
  if (state.leader.transfer !== undefined) {
    const { to } = state.leader.transfer
    return {
      reason: 'transferring',
      text: `leadership is being transferred to ${to}: send the request to that member`,
    }
  }
  if (state.isDiskFull) {
    return { reason: 'disk-full', text: `the disk of ${state.id} is full: free some disk space` }
  }
  return undefined
}

/** Appends all of the proposals, or rejects all of them. */
export function propose(state: RaftState, proposals: readonly Proposal[]): void {
  const cause = checkAppend(state) ?? checkSize(state, proposals)
  if (cause !== undefined) {
    refuse(state, { what: 'proposal', ...cause })
    return
  }
  for (const proposal of proposals) state.out.accepted.push(proposeOne(state, proposal))
}

function checkSize(state: RaftState, proposals: readonly Proposal[]): RefusalCause | undefined {
  const { entryBytesMax, uncommittedBytesMax } = state.config.limits
  let sizeBytes = leaderOf(state).uncommittedBytes
  for (const proposal of proposals) {
    if (proposal.sizeBytes > entryBytesMax) {
      const text = `an entry has ${proposal.sizeBytes} bytes, and the limit is ${entryBytesMax}: split it into smaller changes`
      return { reason: 'too-large', text }
    }
    sizeBytes += proposal.sizeBytes
  }
  if (sizeBytes <= uncommittedBytesMax) return undefined
  const text = `${sizeBytes} bytes would be uncommitted, and the limit is ${uncommittedBytesMax}: try again later`
  return { reason: 'too-many-uncommitted', text }
}

function proposeOne(state: RaftState, proposal: Proposal): Accepted {
  const { data, sizeBytes } = proposal
  const index = lastIndex(state.log) + 1
  const { term } = state
  appendEntry(state, { type: 'normal', index, term, sizeBytes, data })
  leaderOf(state).uncommittedBytes += sizeBytes
  return { index, term }
}

/**
 * Appends a new configuration, which takes effect immediately. Only one change may be uncommitted
 * at a time.
 */
export function proposeMembership(state: RaftState, change: MembershipChange): void {
  const cause = checkAppend(state) ?? checkChange(state)
  if (cause !== undefined) {
    refuse(state, { what: 'membership', ...cause })
    return
  }
  const { limits } = state.config
  const { progress } = leaderOf(state)
  const next = changeMembership(membershipOf(state), change, {
    isReachable: (id) => isResponding(state, id),
    entriesBehind: (id) => {
      // A learner that has acknowledged nothing is treated as infinitely far behind, so that it is
      // not promoted. Its log might be empty, and it would then be a voter that refuses to vote.
      const match = progress.get(id)?.match ?? 0
      return match === 0 ? Number.POSITIVE_INFINITY : lastIndex(state.log) - match
    },
    entriesBehindMax: limits.promoteEntriesBehindMax,
    membersMax: limits.membersMax,
    removedKept: limits.removedKept,
  })
  if ('reason' in next) {
    refuse(state, { what: 'membership', ...next })
    return
  }
  const index = lastIndex(state.log) + 1
  const sizeBytes = membershipSizeBytes(next)
  appendEntry(state, { type: 'config', index, term: state.term, sizeBytes, data: next })
  leaderOf(state).uncommittedBytes += sizeBytes
  state.out.accepted.push({ index, term: state.term })
  syncProgress(state)
}

function checkChange(state: RaftState): RefusalCause | undefined {
  const newest = present(state.memberships.at(-1), 'a configuration')
  if (newest.index > state.commit) {
    const text = `the membership change at entry ${newest.index} is not committed yet (the commit index is ${state.commit}): try again later`
    return { reason: 'change-in-flight', text }
  }
  // A leader must commit an entry in its own term before it changes the membership. Otherwise its
  // change could conflict with an uncommitted change of a previous leader (raft-dev mailing list,
  // July 2015).
  if (state.commit < leaderOf(state).firstIndex) {
    const text = `the leader has not committed an entry in term ${state.term} yet: try again later`
    return { reason: 'no-entry-of-own-term', text }
  }
  return undefined
}

/** Rejects a request that arrives before the member has started or after it has stopped. */
export function rejectWhileInactive(
  state: RaftState,
  what: RaftRefusal['what'],
  context?: number,
): void {
  const isStopped = state.role === 'stopped'
  const cause = isStopped
    ? ({ reason: 'stopped', text: `${state.id} is no longer a member` } as const)
    : ({ reason: 'not-started', text: `${state.id} is starting: try again later` } as const)
  refuse(state, context === undefined ? { what, ...cause } : { what, ...cause, context })
}
