// Leader election (Raft thesis 3.4, 4.2.3, 9.6). A member first runs a pre-vote, which does not
// increment the term. If it wins the pre-vote, it persists a vote for itself and then requests
// votes from the other members.
//
// Three mechanisms together keep a member with a faulty link from disrupting the cluster. With
// pre-vote, a partitioned member does not increment its term. With leader stickiness, a member that
// hears from a leader grants no votes. With check-quorum (leader.ts), a leader steps down when it
// no longer hears from a quorum.

import { becomeLeader } from './leader.ts'
import { isUpToDate, lastIndex, lastTerm } from './log.ts'
import { hasQuorum, isVoter } from './membership.ts'
import {
  becomeFollower,
  isDiskHealthy,
  logEvent,
  mayCampaign,
  membershipOf,
  type RaftState,
  recordPromise,
  resetElectionTimer,
  send,
  sendWhenDurable,
  setTerm,
  setVote,
} from './state.ts'
import type {
  Member,
  MemberId,
  PreVote,
  PreVoteReply,
  TimeoutNow,
  Vote,
  VoteReply,
} from './types.ts'

/**
 * Reports whether this member is the leader or has recently heard from the leader. In both cases,
 * this member grants no votes.
 */
function hasLiveLeader(state: RaftState): boolean {
  if (state.leader !== undefined) return true
  return state.leaderId !== undefined && state.now - state.leaderHeardAt < state.electionTicks
}

/**
 * Restarts the election timer after a message from the leader. The successor campaigns as soon as
 * the timeout has expired. The other members wait until it has had two attempts, so that they do
 * not split the vote.
 */
export function awaitLeader(state: RaftState): void {
  resetElectionTimer(state)
  const expiresAt = state.now + state.electionTicks
  state.electionAt = isSuccessor(state) ? expiresAt : Math.max(state.electionAt, expiresAt + 2)
}

/**
 * Reports whether this member is the first to campaign if its leader fails. The choice changes with
 * the term, because the chosen member may be down.
 */
function isSuccessor(state: RaftState): boolean {
  const { id, leaderId, term } = state
  if (leaderId === undefined) return false
  const voters = membershipOf(state).members.filter((each) => each.isVoter && each.id !== leaderId)
  return voters[term % voters.length]?.id === id
}

/**
 * Handles an election timeout, which means that the leader is unresponsive or that the last
 * election had no winner.
 */
export function electionTimedOut(state: RaftState): void {
  if (!mayCampaign(state)) {
    resetElectionTimer(state)
    // A learner that hears from no leader may have been removed from the cluster without knowing
    // it. It therefore sends pre-vote requests to all members, although it cannot win an election.
    // If the learner was removed, their responses will say so.
    askPreVotes(state, () => true)
    return
  }
  if (!isDiskHealthy(state)) {
    resetElectionTimer(state)
    return
  }
  // If the member is still a candidate, its last campaign failed, possibly before its own vote was
  // persisted.
  if (state.role === 'candidate') {
    state.campaignsLost++
    logEvent(state, 'raft.campaign-lost')
  }
  preCampaign(state)
}

function preCampaign(state: RaftState): void {
  const isFirstAttempt = isSuccessor(state)
  state.role = 'preCandidate'
  state.leaderId = undefined
  state.votes = new Map([[state.id, true]])
  resetElectionTimer(state)
  // The members' ticks are not aligned, so the others may trust the leader for up to one more tick.
  if (isFirstAttempt) state.electionAt = state.now + 1
  logEvent(state, 'raft.pre-campaign')
  askPreVotes(state, (member) => member.isVoter)
  if (isWon(state)) campaign(state, false)
}

function askPreVotes(state: RaftState, isAsked: (member: Member) => boolean): void {
  const ask = {
    type: 'preVote',
    nextTerm: state.term + 1,
    lastIndex: lastIndex(state.log),
    lastTerm: lastTerm(state.log),
  } as const
  for (const member of membershipOf(state).members) {
    if (isAsked(member) && member.id !== state.id) send(state, member.id, ask)
  }
}

/**
 * Increments the term and votes for this member. The vote requests are sent only after that vote is
 * durable.
 */
export function campaign(state: RaftState, isTransfer: boolean): void {
  setTerm(state, state.term + 1)
  setVote(state, state.id)
  state.role = 'candidate'
  state.leaderId = undefined
  state.votes = new Map()
  state.out.selfVoteTerm = state.term
  resetElectionTimer(
    state,
    Math.min(1.5 ** state.campaignsLost, state.config.limits.electionStretchMax),
  )
  logEvent(state, 'raft.campaign', { isTransfer })
  const ask = {
    type: 'vote',
    lastIndex: lastIndex(state.log),
    lastTerm: lastTerm(state.log),
    isTransfer,
  } as const
  for (const member of membershipOf(state).members) {
    if (member.isVoter && member.id !== state.id) sendWhenDurable(state, member.id, ask)
  }
}

/** Counts this member's vote for itself in `term`, after the vote has become durable. */
export function countOwnVote(state: RaftState, term: number): void {
  if (state.role !== 'candidate' || state.term !== term) return
  state.votes.set(state.id, true)
  if (isWon(state)) becomeLeader(state)
}

function isWon(state: RaftState): boolean {
  return hasQuorum(membershipOf(state), (id) => state.votes.get(id) === true)
}

function isLost(state: RaftState): boolean {
  return hasQuorum(membershipOf(state), (id) => state.votes.get(id) === false)
}

/** Tells the sender whether this member would vote for it. The response is not binding. */
export function onPreVote(state: RaftState, from: MemberId, message: PreVote): void {
  const isGranted =
    message.nextTerm > state.term &&
    !hasLiveLeader(state) &&
    isDiskHealthy(state) &&
    hasLog(state) &&
    isUpToDate(state.log, message)
  // A rejection carries this member's term, so a sender with an older term learns the current term.
  send(state, from, { type: 'preVoteReply', nextTerm: message.nextTerm, isGranted })
}

/** Reports whether the log has any entries. A member with an empty log does not vote yet. */
function hasLog(state: RaftState): boolean {
  return lastIndex(state.log) > 0
}

export function onPreVoteReply(state: RaftState, from: MemberId, message: PreVoteReply): void {
  if (message.term > state.term) {
    if (!message.isGranted) becomeFollower(state, message.term, undefined)
    return
  }
  if (state.role !== 'preCandidate' || message.nextTerm !== state.term + 1) return
  if (!isVoter(membershipOf(state), from)) return
  state.votes.set(from, message.isGranted)
  if (isWon(state)) campaign(state, false)
  else if (isLost(state)) {
    // The next attempt keeps its time, which is only a tick away for the successor.
    const { electionAt } = state
    becomeFollower(state, state.term, undefined)
    state.electionAt = electionAt
  }
}

export function onVote(state: RaftState, from: MemberId, message: Vote): void {
  if (message.term < state.term) {
    send(state, from, { type: 'voteReply', isGranted: false })
    return
  }
  if (!isDiskHealthy(state) || !hasLog(state)) return
  if (!message.isTransfer && message.term > state.term && hasLiveLeader(state)) return
  if (message.term > state.term) becomeFollower(state, message.term, undefined)
  const isFree =
    state.votedFor === from || (state.votedFor === undefined && state.leaderId === undefined)
  if (!isFree || !isUpToDate(state.log, message)) {
    send(state, from, { type: 'voteReply', isGranted: false })
    return
  }
  setVote(state, from)
  resetElectionTimer(state)
  sendWhenDurable(state, from, { type: 'voteReply', isGranted: true })
}

export function onVoteReply(state: RaftState, from: MemberId, message: VoteReply): void {
  if (message.term > state.term) {
    becomeFollower(state, message.term, undefined)
    return
  }
  if (message.term < state.term || state.role !== 'candidate') return
  if (!isVoter(membershipOf(state), from)) return
  state.votes.set(from, message.isGranted)
  if (message.isGranted) recordPromise(state, from, 0)
  if (isWon(state)) becomeLeader(state)
  else if (isLost(state)) becomeFollower(state, state.term, undefined)
}

/** Handles a leadership transfer to this member by campaigning immediately, without a pre-vote. */
export function onTimeoutNow(state: RaftState, from: MemberId, message: TimeoutNow): void {
  if (message.term < state.term || state.leader !== undefined) return
  if (message.term > state.term) becomeFollower(state, message.term, undefined)
  if (!mayCampaign(state) || !isDiskHealthy(state)) return
  logEvent(state, 'raft.transfer-received', { from })
  campaign(state, true)
}
