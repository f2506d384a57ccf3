// Implements one member of a Raft cluster. The caller calls `createRaft(config, restored)` once,
// and then calls `step(event)` for every event.
//
// This file contains startup, the rules that apply to messages in every role, and the dispatch of
// events to their handlers. The algorithm follows Ongaro's thesis ("Consensus: Bridging Theory and
// Practice", 2014). README.md lists the states, the messages, the invariants and the differences
// from the thesis.

import { assert, unreachable } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import {
  countOwnVote,
  electionTimedOut,
  onPreVote,
  onPreVoteReply,
  onTimeoutNow,
  onVote,
  onVoteReply,
} from './election.ts'
import { followLeader, onAppend, onCommit, onHeartbeat } from './follower.ts'
import { admit, introduce } from './identity.ts'
import {
  maybeCommit,
  onAppendRefusal,
  onAppendReply,
  onHeartbeatReply,
  pushReads,
  tickLeader,
} from './leader.ts'
import { assertLimits } from './limits.ts'
import { entryAt, lastIndex, makeLog, type RaftLog, termAt } from './log.ts'
import { hasQuorum } from './membership.ts'
import { becomeProbe } from './progress.ts'
import { propose, proposeMembership, rejectWhileInactive } from './proposals.ts'
import { requestRead } from './reads.ts'
import { replicate } from './replication.ts'
import {
  onSnapshotChunk,
  onSnapshotChunkReply,
  onSnapshotTaken,
  snapshotHead,
  snapshotsInUse,
} from './snapshots.ts'
import {
  becomeFollower,
  commitTo,
  emptyOut,
  logEvent,
  mayCampaign,
  membershipAt,
  membershipOf,
  type PendingOperation,
  type RaftState,
  resetElectionTimer,
  timeoutFor,
} from './state.ts'
import { startTransfer } from './transfer.ts'
import type {
  FollowerStatus,
  MemberId,
  Message,
  Raft,
  RaftConfig,
  RaftEvent,
  RaftUpdate,
  Restored,
} from './types.ts'
import { flush } from './update.ts'

/** Creates a member from its restored state. The first event must be `started`. */
export function createRaft(config: RaftConfig, restored: Restored): Raft {
  const state = makeState(config, restored)
  return {
    step: (event, elapsedTicks = 0) => step(state, event, elapsedTicks),
    id: config.id,
    get role() {
      return state.role
    },
    get term() {
      return state.term
    },
    get leaderId() {
      return state.leaderId
    },
    get epoch() {
      return state.epoch
    },
    get incarnation() {
      return state.incarnation
    },
    get firstIndex() {
      return state.log.baseIndex + 1
    },
    get lastIndex() {
      return lastIndex(state.log)
    },
    get commit() {
      return state.commit
    },
    get membership() {
      return membershipOf(state)
    },
    get committedMembership() {
      return membershipAt(state, state.commit).membership
    },
    get snapshot() {
      return state.snapshot
    },
    get snapshotsInUse() {
      return snapshotsInUse(state)
    },
    get followers() {
      return followersOf(state)
    },
    electionTicksMin: state.config.electionTicks,
    get electionTicks() {
      return state.electionTicks
    },
    get votedFor() {
      return state.votedFor
    },
    get handedOverTerm() {
      return state.handedOverTerm
    },
    get seen() {
      return state.seen
    },
    termAt: (index) => termAt(state.log, index),
    entryAt: (index) => entryAt(state.log, index),
    snapshotHead: (index) => snapshotHead(state, index),
  }
}

function makeState(config: RaftConfig, restored: Restored): RaftState {
  assertLimits(config.limits)
  assert(config.heartbeatTicks >= 1, 'a heartbeat takes at least 1 tick')
  assert(config.electionTicks > config.heartbeatTicks, 'an election takes longer than a heartbeat')
  const { hardState, snapshot } = restored
  // The snapshot may have a later term than the stored hard state.
  const term = Math.max(hardState.term, snapshot?.term ?? 0)
  const state: RaftState = {
    config,
    id: config.id,
    isStarted: false,
    startOperation: undefined,
    restoredCommit: hardState.commit,
    isLogStale: isLogStale(restored),
    term,
    votedFor: term > hardState.term ? undefined : hardState.votedFor,
    handedOverTerm: 0,
    epoch: hardState.epoch,
    incarnation: hardState.incarnation,
    starts: hardState.starts,
    seen: hardState.seen,
    promises: hardState.promises,
    log: restoreLog(restored),
    commit: snapshot?.index ?? 0,
    snapshot,
    memberships: [],
    operationNext: 1,
    pending: [],
    durableIndex: 0,
    isDiskFull: false,
    deferred: new Map(),
    staging: undefined,
    role: 'follower',
    leaderId: undefined,
    matched: 0,
    now: 0,
    electionAt: 0,
    leaderHeardAt: 0,
    electionTicks: timeoutFor(config),
    campaignsLost: 0,
    votes: new Map(),
    leader: undefined,
    reportedRole: { role: 'follower', term, leaderId: undefined },
    isSupersededReported: false,
    out: emptyOut(),
  }
  readLog(state, restored)
  return state
}

/**
 * Builds the in-memory log from the stored entries. The stored entries can begin at index 1,
 * immediately after the snapshot, or at an index that the snapshot covers.
 */
function restoreLog(restored: Restored): RaftLog {
  const { hardState, snapshot, entries } = restored
  const first = entries[0]
  const last = entries.at(-1)?.index ?? 0
  if (Math.max(last, snapshot?.index ?? 0) < hardState.commit) {
    const text =
      `the log ends at entry ${last}, but entry ${hardState.commit} was committed: the disk has ` +
      'lost entries; remove this member and join it again'
    throw new CodedError('damaged-data', text, { detail: { last, commit: hardState.commit } })
  }
  if (snapshot !== undefined && isLogStale(restored)) return makeLog(snapshot, [])
  if (first === undefined || first.index === 1) return makeLog(zero, entries)
  assert(snapshot !== undefined, `a log that starts at entry ${first.index} has a snapshot`)
  if (first.index > snapshot.index) return makeLog(snapshot, entries)
  // The first stored entry becomes the base of the log, because the term of the entry before it is
  // unknown.
  return makeLog(first, entries.slice(1))
}

/**
 * Reports whether the stored log ends before the snapshot or conflicts with it. A snapshot can be
 * ahead of the stored log, because this member applies an entry as soon as a quorum has stored it.
 * At that time, this member might not have written the entry to its own disk yet.
 */
function isLogStale({ snapshot, entries }: Restored): boolean {
  if (snapshot === undefined) return false
  const first = entries[0]
  if (first === undefined) return true
  if (first.index > snapshot.index) return false
  return entries[snapshot.index - first.index]?.term !== snapshot.term
}

const zero = { index: 0, term: 0 }

/**
 * Recovers the membership configurations and the index of the last durable entry from the restored
 * snapshot and log.
 */
function readLog(state: RaftState, restored: Restored): void {
  const { snapshot } = restored
  if (snapshot !== undefined) {
    const { membershipIndex: index, membership } = snapshot
    state.memberships.push({ index, membership })
  }
  // Read the in-memory log instead of the stored entries. The stored entries can include stale
  // entries, which the in-memory log omits.
  for (const entry of state.log.entries) {
    assert(
      entry.term <= state.term,
      `the term of entry ${entry.index} does not exceed the current term`,
    )
    if (snapshot !== undefined && entry.index <= snapshot.index) continue
    if (entry.type === 'config') {
      state.memberships.push({ index: entry.index, membership: entry.data })
    }
  }
  state.durableIndex = lastIndex(state.log)
}

function step(state: RaftState, event: RaftEvent, elapsedTicks: number): RaftUpdate {
  state.now += elapsedTicks
  state.out = emptyOut()
  if (event.type === 'started') start(state)
  else if (!state.isStarted || state.role === 'stopped') idle(state, event)
  else handle(state, event)
  if (state.leader !== undefined) {
    pushReads(state)
    replicate(state)
  }
  return flush(state)
}

/**
 * Begins a new incarnation (run) of this member. The member neither sends nor handles messages
 * until the incarnation has been saved to disk.
 */
function start(state: RaftState): void {
  assert(state.startOperation === undefined, 'a member starts once')
  const { incarnation, config, starts } = state
  if (incarnation.counter > 0) {
    state.starts = [incarnation, ...starts].slice(0, config.limits.startsKept)
  }
  state.incarnation = {
    counter: incarnation.counter + 1,
    nonce: config.random.uint32(),
    foundTerm: state.term,
    foundIndex: lastIndex(state.log),
  }
  state.out.isHardStateDirty = true
  state.startOperation = state.operationNext
  // If the stored log is stale, it must also be discarded on disk. Otherwise the next append would
  // leave a gap in the log.
  if (state.isLogStale) state.out.install = state.snapshot
  // Entries that were known to be committed before the restart can be applied again without waiting
  // for a leader.
  commitTo(state, Math.max(state.commit, state.restoredCommit))
  logEvent(state, 'raft.started', { incarnation: state.incarnation.counter })
}

/**
 * Handles events before the member has started and after it has stopped. Messages are ignored, and
 * requests are rejected.
 */
function idle(state: RaftState, event: RaftEvent): void {
  if (event.type === 'persisted') persisted(state, event.operation)
  else if (event.type === 'ticked') state.now += event.ticks
  else if (event.type === 'diskFull') state.isDiskFull = true
  else if (event.type === 'diskFreed') state.isDiskFull = false
  else if (event.type === 'snapshotTaken') onSnapshotTaken(state, event)
  else if (event.type === 'proposed') rejectWhileInactive(state, 'proposal')
  else if (event.type === 'readRequested') rejectWhileInactive(state, 'read', event.context)
  else if (event.type === 'membershipProposed') rejectWhileInactive(state, 'membership')
  else if (event.type === 'transferRequested') rejectWhileInactive(state, 'transfer')
}

function handle(state: RaftState, event: RaftEvent): void {
  switch (event.type) {
    case 'started':
      return
    case 'ticked':
      state.now += event.ticks
      if (state.leader !== undefined) tickLeader(state)
      else if (state.now >= state.electionAt) electionTimedOut(state)
      return
    case 'received':
      if (admit(state, event.from, event.message)) receive(state, event.from, event.message)
      return
    case 'persisted':
      persisted(state, event.operation)
      return
    case 'proposed':
      propose(state, event.entries)
      return
    case 'readRequested':
      requestRead(state, event.context)
      return
    case 'membershipProposed':
      proposeMembership(state, event.change)
      return
    case 'transferRequested':
      startTransfer(state, event.to)
      if (state.leader?.transfer !== undefined) state.handedOverTerm = state.term
      return
    case 'snapshotTaken':
      onSnapshotTaken(state, event)
      return
    case 'unreachable':
      unreachableMember(state, event.member)
      return
    case 'diskFull':
      becomeDiskFull(state)
      return
    case 'diskFreed':
      state.isDiskFull = false
      return
    default:
      unreachable(event)
  }
}

function receive(state: RaftState, from: MemberId, message: Message): void {
  switch (message.type) {
    case 'preVote':
      onPreVote(state, from, message)
      return
    case 'preVoteReply':
      onPreVoteReply(state, from, message)
      return
    case 'vote':
      onVote(state, from, message)
      return
    case 'voteReply':
      onVoteReply(state, from, message)
      return
    case 'timeoutNow':
      onTimeoutNow(state, from, message)
      return
    case 'append':
      if (followLeader(state, from, message)) onAppend(state, from, message)
      return
    case 'commit':
      if (followLeader(state, from, message)) onCommit(state, message)
      return
    case 'heartbeat':
      if (followLeader(state, from, message)) onHeartbeat(state, from, message)
      return
    case 'snapshotChunk':
      if (followLeader(state, from, message)) onSnapshotChunk(state, from, message)
      return
    case 'appendReply':
      if (isCurrent(state, message)) onAppendReply(state, from, message)
      return
    case 'appendRefusal':
      if (isCurrent(state, message)) onAppendRefusal(state, from, message)
      return
    case 'heartbeatReply':
      if (isCurrent(state, message)) onHeartbeatReply(state, from, message)
      return
    case 'snapshotChunkReply':
      if (isCurrent(state, message)) onSnapshotChunkReply(state, from, message)
      return
    case 'termNotice':
      isCurrent(state, message)
      return
    case 'introduction':
    case 'refused':
      return
    default:
      unreachable(message)
  }
}

/**
 * Reports whether a response is from the current term. A higher term makes this member a follower
 * (Raft thesis 3.3).
 */
function isCurrent(state: RaftState, message: Message): boolean {
  if (message.term > state.term) becomeFollower(state, message.term, undefined)
  return message.term === state.term
}

/**
 * Completes all storage operations up to and including `operation`, and releases the messages that
 * were waiting for those operations.
 */
function persisted(state: RaftState, operation: number): void {
  while (state.pending.length > 0) {
    const oldest = state.pending[0]
    if (oldest === undefined || oldest.id > operation) return
    state.pending.shift()
    complete(state, oldest, (state.pending[0]?.id ?? Infinity) > operation)
  }
}

function complete(state: RaftState, operation: PendingOperation, isLast: boolean): void {
  if (operation.id === state.startOperation) becomeStarted(state)
  state.durableIndex = Math.max(state.durableIndex, operation.lastIndex)
  for (const outgoing of operation.withheld) {
    // Drop a message if the term has changed while the message was waiting for the disk write.
    if (outgoing.message.term === state.term) state.out.send.push(outgoing)
  }
  if (state.role === 'stopped') return
  if (operation.selfVoteTerm !== undefined) countOwnVote(state, operation.selfVoteTerm)
  // The leader advances the commit index only once per disk sync, because each new commit index
  // must be sent to every follower.
  if (state.leader !== undefined && isLast) maybeCommit(state)
  for (const from of operation.introduced) {
    const messages = state.deferred.get(from) ?? []
    state.deferred.delete(from)
    for (const message of messages) {
      if (isStillSeen(state, from, message)) receive(state, from, message)
    }
  }
}

/**
 * Reports whether a deferred message is still valid. The message is invalid if this member has
 * stopped or has seen a newer incarnation of the sender.
 */
function isStillSeen(state: RaftState, from: MemberId, message: Message): boolean {
  if (state.role === 'stopped') return false
  return state.seen[from]?.counter === message.incarnation.counter
}

function becomeStarted(state: RaftState): void {
  state.isStarted = true
  resetElectionTimer(state)
  for (const { id } of membershipOf(state).members) if (id !== state.id) introduce(state, id)
  // If this member is the cluster's only voter, it can start an election immediately.
  const isAlone = hasQuorum(membershipOf(state), (id) => id === state.id)
  if (isAlone && mayCampaign(state)) state.electionAt = state.now
}

function unreachableMember(state: RaftState, member: MemberId): void {
  const progress = state.leader?.progress.get(member)
  if (progress?.state === 'replicate') becomeProbe(progress, progress.match + 1)
}

/**
 * Makes a leader with a full disk transfer its leadership. If no member can take over, the leader
 * continues to serve reads.
 */
function becomeDiskFull(state: RaftState): void {
  state.isDiskFull = true
  logEvent(state, 'raft.disk-full')
  if (state.leader !== undefined && state.leader.transfer === undefined) {
    startTransfer(state, undefined)
  }
}

function followersOf(state: RaftState): readonly FollowerStatus[] {
  return [...(state.leader?.progress.values() ?? [])].map((progress) => ({
    id: progress.id,
    state: progress.state,
    match: progress.match,
    next: progress.next,
    heardTicksAgo: state.now - progress.heardAt,
  }))
}
