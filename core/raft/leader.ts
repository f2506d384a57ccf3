// Implements the leader, which sends appends and heartbeats, handles the responses, advances the
// commit index and checks that it still has a quorum.
//
// The state of each follower is tracked in progress.ts and followers.ts, and replication.ts sends
// the missing entries. Requests from the code that runs the state machine are handled in
// proposals.ts, transfer.ts and reads.ts.

import { assert, present } from '../base/assert.ts'
import {
  hasQuorumOfOthers,
  isRecentlyHeard,
  leaderOf,
  recordResponse,
  syncProgress,
} from './followers.ts'
import { lastAtMost, lastIndex } from './log.ts'
import { hasQuorum, isVoter, quorumValue } from './membership.ts'
import {
  acknowledge,
  becomeProbe,
  becomeReplicate,
  type FollowerProgress,
  measureRoundTrip,
} from './progress.ts'
import { assignReadIndexes, confirmReads, roundOfNewestRead } from './reads.ts'
import { sendAppend, sendAppends } from './replication.ts'
import { tickSnapshot } from './snapshots.ts'
import {
  appendEntry,
  becomeFollower,
  commitTo,
  distrust,
  isDiskHealthy,
  logEvent,
  membershipAt,
  membershipOf,
  type RaftState,
  send,
  stop,
  termOf,
  timeoutFor,
} from './state.ts'
import { startTransfer, tickTransfer } from './transfer.ts'
import type { AppendRefusal, AppendReply, HeartbeatReply, MemberId, Promised } from './types.ts'

export function becomeLeader(state: RaftState): void {
  assert(state.role === 'candidate', 'only a candidate becomes leader')
  state.role = 'leader'
  state.leaderId = state.id
  state.campaignsLost = 0
  // A leader that loses its quorum cannot announce its longer timeout. If the last leader committed
  // nothing, its successor therefore doubles the timeout too, or each leader would fail in turn.
  if (termOf(state, state.commit) < termOf(state, lastIndex(state.log))) doubleTimeout(state)
  const firstIndex = lastIndex(state.log) + 1
  state.leader = {
    progress: new Map(),
    firstIndex,
    round: 0,
    promises: {},
    promisesRound: 0,
    heartbeatAt: state.now + state.config.heartbeatTicks,
    reads: [],
    transfer: undefined,
    uncommittedBytes: 0,
  }
  for (let at = state.commit + 1; at < firstIndex; at++) {
    state.leader.uncommittedBytes += state.log.entries[at - state.log.baseIndex - 1]?.sizeBytes ?? 0
  }
  syncProgress(state)
  logEvent(state, 'raft.elected', { firstIndex })
  appendNoop(state)
  broadcastHeartbeat(state)
}

/** Appends a no-op entry, which also replicates the newest known incarnation of each member. */
export function appendNoop(state: RaftState): void {
  const data = { ...state.seen, [state.id]: state.incarnation }
  const sizeBytes = 16 + 48 * Object.keys(data).length
  const index = lastIndex(state.log) + 1
  appendEntry(state, { type: 'noop', index, term: state.term, sizeBytes, data })
  leaderOf(state).uncommittedBytes += sizeBytes
}

/**
 * When a heartbeat is due, checks the quorum and the health of the disk, and then sends the
 * heartbeat.
 */
export function tickLeader(state: RaftState): void {
  const leader = leaderOf(state)
  if (state.now < leader.heartbeatAt) return
  leader.heartbeatAt = state.now + state.config.heartbeatTicks
  if (!hasQuorum(membershipOf(state), (id) => isRecentlyHeard(state, id))) {
    logEvent(state, 'raft.quorum-lost')
    // The followers may only be slow. A leader that always steps down before the first response
    // would never measure a round trip.
    doubleTimeout(state)
    becomeFollower(state, state.term, undefined)
    return
  }
  tickTransfer(state)
  const isStalled = !isDiskHealthy(state, 2 * timeoutFor(state.config))
  if (isStalled && leader.transfer === undefined && hasQuorumOfOthers(state)) {
    logEvent(state, 'raft.disk-stalled')
    startTransfer(state, undefined)
  }
  adaptElectionTicks(state)
  for (const progress of leader.progress.values()) tickSnapshot(state, progress)
  broadcastHeartbeat(state)
}

function doubleTimeout(state: RaftState): void {
  state.electionTicks = timeoutFor(state.config, 2 * state.electionTicks)
}

/**
 * Raises the election timeout to ten times the round-trip time of the slowest responding voter.
 * This avoids unnecessary elections on slow networks.
 */
function adaptElectionTicks(state: RaftState): void {
  let slowest = 0
  for (const progress of leaderOf(state).progress.values()) {
    if (!isVoter(membershipOf(state), progress.id) || !isRecentlyHeard(state, progress.id)) continue
    slowest = Math.max(slowest, progress.roundTripTicks ?? 0)
  }
  // Lower the timeout only gradually. A new leader has few round-trip samples, so its first
  // estimates are less reliable than the timeout of the previous leader.
  state.electionTicks = timeoutFor(
    state.config,
    Math.max(Math.ceil(10 * slowest), Math.floor(0.95 * state.electionTicks)),
  )
}

/**
 * Starts a heartbeat round. Each response confirms that the follower still recognizes this leader.
 */
function broadcastHeartbeat(state: RaftState): void {
  const leader = leaderOf(state)
  leader.round++
  gatherPromises(state)
  for (const progress of leader.progress.values()) {
    const isQuiet = mayBeQuiet(state, progress)
    if (isQuiet) progress.excusedAt = state.now
    progress.roundSent = leader.round
    progress.matchAtRound = progress.match
    send(state, progress.id, {
      type: 'heartbeat',
      commit: Math.min(progress.match, state.commit),
      round: leader.round,
      // The follower returns this time in its response, so that the leader can measure the round
      // trip. If no response is expected, 0 is sent instead, because a constant value makes the
      // delta-encoded messages smaller.
      sentAtTicks: isQuiet ? 0 : state.now,
      electionTicks: state.electionTicks,
      // The promises (each member's acknowledged term and index) are omitted if the follower has
      // already acknowledged a heartbeat that contained them.
      promises: progress.roundAcked >= leader.promisesRound ? {} : leader.promises,
      isQuiet,
    })
  }
  confirmReads(state)
}

/**
 * Reports whether the follower may skip its response to this heartbeat. This is allowed if the
 * follower is up to date and responded to the previous round. Without this rule, heartbeat
 * responses would be half of the traffic of an idle cluster.
 */
function mayBeQuiet(state: RaftState, progress: FollowerProgress): boolean {
  const { round, reads, promisesRound } = leaderOf(state)
  return (
    progress.state === 'replicate' &&
    progress.match === lastIndex(state.log) &&
    progress.roundAcked === round - 1 &&
    progress.roundAcked >= promisesRound &&
    reads.length === 0
  )
}

/**
 * Collects the durable term and index of every member for the next heartbeat. Members use these
 * values to detect a disk that was restored from an older image.
 */
function gatherPromises(state: RaftState): void {
  const leader = leaderOf(state)
  const { counter } = state.incarnation
  const own = { counter, term: state.term, index: state.durableIndex }
  const promises: Record<MemberId, Promised> = { ...state.promises, [state.id]: own }
  for (const { id, match } of leader.progress.values()) {
    const start = state.seen[id]
    if (match === 0 || start === undefined) continue
    promises[id] = { counter: start.counter, term: state.term, index: match }
  }
  const isSame = Object.entries(promises).every(([id, { counter, term, index }]) => {
    const before = leader.promises[id]
    return before?.counter === counter && before.term === term && before.index === index
  })
  if (isSame) return
  leader.promises = promises
  leader.promisesRound = leader.round
}

export function onAppendReply(state: RaftState, from: MemberId, message: AppendReply): void {
  const progress = recordResponse(state, from, message.term)
  if (progress === undefined) return
  assert(message.match <= lastIndex(state.log), `${from} acknowledges no more than was sent`)
  const isNews = acknowledge(progress, message.match)
  // A duplicate acknowledgement is enough to move a follower out of the `probe` state. To leave the
  // `snapshot` state, the follower must acknowledge a higher index than before.
  if (progress.state === 'probe' && (isNews || progress.match === message.match)) {
    becomeReplicate(progress)
  }
  if (progress.state === 'snapshot' && isNews && progress.match >= state.log.baseIndex) {
    becomeReplicate(progress)
  }
  if (isNews) maybeCommit(state)
  // The leader may have stepped down, if it has just committed its own removal or demotion.
  if (state.leader === undefined) return
  sendAppends(state, progress)
  tickTransfer(state)
}

export function onAppendRefusal(state: RaftState, from: MemberId, message: AppendRefusal): void {
  const progress = recordResponse(state, from, message.term)
  if (progress === undefined || progress.state === 'snapshot') return
  // The rejection is stale if the entry has since been acknowledged, or if the leader is now
  // probing a different index.
  if (message.prevIndex <= progress.match) return
  if (progress.state === 'replicate') {
    becomeProbe(progress, progress.match + 1)
  } else {
    if (progress.next - 1 !== message.prevIndex) return
    const meet = lastAtMost(state.log, message.hintIndex, message.hintTerm)
    // If the two logs diverge at an entry that the leader has already compacted, `next` points to a
    // compacted entry. The leader then sends a snapshot to the follower.
    const next = Math.min(message.prevIndex, Math.min(meet.index, message.hintIndex) + 1)
    becomeProbe(progress, next)
  }
  sendAppends(state, progress)
}

export function onHeartbeatReply(state: RaftState, from: MemberId, message: HeartbeatReply): void {
  const progress = recordResponse(state, from, message.term)
  if (progress === undefined) return
  // The follower lost acknowledged entries without restarting, for example because its VM was
  // resumed from a memory image.
  if (message.round === progress.roundSent && message.lastIndex < progress.matchAtRound) {
    distrust(state, from)
    appendNoop(state)
    return
  }
  progress.roundAcked = Math.max(progress.roundAcked, message.round)
  measureRoundTrip(progress, state.now - message.sentAtTicks)
  confirmReads(state)
  if (progress.state === 'probe') {
    progress.isPaused = false
    if (progress.match < lastIndex(state.log)) sendAppends(state, progress)
  } else if (progress.state === 'replicate' && progress.match < lastIndex(state.log)) {
    // The follower acknowledged nothing for a whole heartbeat round, so an append may have been
    // lost. Send an empty append, which the follower rejects if it is missing entries.
    if (progress.match === progress.matchAtReply) sendAppend(state, progress, true)
    else sendAppends(state, progress)
  }
  progress.matchAtReply = progress.match
}

/**
 * Commits the highest entry that a quorum has stored, provided that the entry is from the current
 * term (Raft thesis 3.6.2).
 */
export function maybeCommit(state: RaftState): void {
  const { progress } = leaderOf(state)
  const index = quorumValue(membershipOf(state), (id) =>
    id === state.id ? state.durableIndex : (progress.get(id)?.match ?? 0),
  )
  if (index <= state.commit || termOf(state, index) !== state.term) return
  const before = state.commit
  commitTo(state, index)
  assignReadIndexes(state)
  sendCommit(state)
  if (membershipAt(state, index).index > before) notifyRemoved(state)
  leaveIfRemoved(state)
}

/**
 * Sends the new commit index to the followers immediately, instead of waiting for the next
 * heartbeat.
 */
function sendCommit(state: RaftState): void {
  for (const progress of leaderOf(state).progress.values()) {
    if (progress.state !== 'replicate' || progress.match === 0) continue
    send(state, progress.id, { type: 'commit', commit: Math.min(progress.match, state.commit) })
  }
}

/**
 * Notifies the most recently removed member of its removal. If the message is lost, the member
 * finds out from the responses to its next pre-vote.
 */
function notifyRemoved(state: RaftState): void {
  const { removed } = membershipAt(state, state.commit).membership
  const id = removed.at(-1)
  const about = id === undefined ? undefined : state.seen[id]
  if (id === undefined || about === undefined) return
  send(state, id, { type: 'refused', reason: 'removed', about, epochHere: state.epoch })
}

/**
 * Transfers leadership and steps down if the committed configuration no longer lists this leader as
 * a voter.
 */
function leaveIfRemoved(state: RaftState): void {
  const newest = present(state.memberships.at(-1), 'a configuration')
  if (newest.index > state.commit || isVoter(newest.membership, state.id)) return
  const followers = [...leaderOf(state).progress.values()]
  const voters = followers.filter(({ id }) => isVoter(newest.membership, id))
  const best = voters.sort((a, b) => b.match - a.match)[0]
  if (best !== undefined) send(state, best.id, { type: 'timeoutNow' })
  logEvent(state, 'raft.leader-left')
  if (newest.membership.removed.includes(state.id)) stop(state, { type: 'removed' })
  else becomeFollower(state, state.term, undefined)
}

/**
 * Sends a new round of heartbeats if pending reads need that round. The round confirms that this
 * member is still the leader.
 */
export function pushReads(state: RaftState): void {
  if (roundOfNewestRead(state) > leaderOf(state).round) broadcastHeartbeat(state)
}
