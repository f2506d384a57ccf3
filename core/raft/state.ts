// Defines the state of one member and the operations that all roles share, such as sending,
// appending, committing and changing role. A step modifies the state and collects its effects in
// `out`, which update.ts turns into a `RaftUpdate`.

import { assert, present } from '../base/assert.ts'
import type { LogFields, LogRecord } from '../base/log-record.ts'
import { below } from '../base/random.ts'
import { lastIndex, append as push, type RaftLog, slice, termAt, truncate } from './log.ts'
import { isVoter, memberOf } from './membership.ts'
import type { FollowerProgress } from './progress.ts'
import type {
  Accepted,
  Entry,
  Epoch,
  Incarnation,
  Incarnations,
  MemberId,
  Membership,
  Message,
  Outgoing,
  Promised,
  Promises,
  RaftConfig,
  RaftRefusal,
  Role,
  RoleState,
  Snapshot,
  SnapshotPiece,
  StopReason,
} from './types.ts'

/** A storage operation in flight, with the messages and actions that wait for it. */
export interface PendingOperation {
  readonly id: number
  readonly startedAt: number
  /**
   * The index up to which the log is durable when this operation completes. If the log is truncated
   * before the operation completes, this index is lowered.
   */
  lastIndex: number
  /** The term in which this member voted for itself, if this operation persists that vote. */
  readonly selfVoteTerm: number | undefined
  readonly withheld: readonly Outgoing[]
  /** The peers that have restarted. This storage operation saves their new incarnations to disk. */
  readonly introduced: readonly MemberId[]
}

/** The state that exists only while the member is the leader. */
export interface LeaderState {
  readonly progress: Map<MemberId, FollowerProgress>
  /**
   * The index of the no-op entry that starts this term. The leader's commit index may be outdated
   * until that entry is committed.
   */
  readonly firstIndex: number
  round: number
  /**
   * The term and log index that each member has acknowledged, as sent in heartbeats.
   * `promisesRound` is the first heartbeat round that carried the current values.
   */
  promises: Promises
  promisesRound: number
  heartbeatAt: number
  /**
   * The pending reads, each with the heartbeat round that must confirm it. `index` is undefined
   * until the term's no-op is committed.
   */
  reads: { readonly context: number; index: number | undefined; readonly round: number }[]
  transfer: { readonly to: MemberId; readonly deadline: number; isSent: boolean } | undefined
  uncommittedBytes: number
}

/**
 * A membership configuration and its index in the log. The last configuration in the log is the
 * current configuration.
 */
export interface IndexedMembership {
  readonly index: number
  readonly membership: Membership
}

/** The effects that one step collects. */
interface Out {
  send: Outgoing[]
  restore: Snapshot | undefined
  committed: Entry[]
  accepted: Accepted[]
  reads: { context: number; index: number }[]
  refused: RaftRefusal[]
  stopReason: StopReason | undefined
  logRecords: LogRecord[]
  /**
   * This field and the following fields describe the storage operation that is created at the end
   * of the step.
   */
  isHardStateDirty: boolean
  unsavedFrom: number | undefined
  chunk: SnapshotPiece | undefined
  install: Snapshot | undefined
  compactTo: number | undefined
  selfVoteTerm: number | undefined
  withheld: Outgoing[]
  introduced: MemberId[]
}

export interface RaftState {
  readonly config: RaftConfig
  readonly id: MemberId
  isStarted: boolean
  /** The ID of the storage operation that saves this member's current incarnation to disk. */
  startOperation: number | undefined
  /** The commit index that was read from disk at startup. */
  readonly restoredCommit: number
  /**
   * Whether the stored log is behind the stored snapshot or conflicts with it, and must be
   * discarded.
   */
  readonly isLogStale: boolean
  term: number
  votedFor: MemberId | undefined
  handedOverTerm: number
  readonly epoch: Epoch
  incarnation: Incarnation
  starts: readonly Incarnation[]
  seen: Incarnations
  promises: Promises
  readonly log: RaftLog
  commit: number
  snapshot: Snapshot | undefined
  memberships: IndexedMembership[]
  operationNext: number
  pending: PendingOperation[]
  durableIndex: number
  isDiskFull: boolean
  deferred: Map<MemberId, Message[]>
  staging: { readonly snapshot: Snapshot; offset: number } | undefined
  role: Role
  leaderId: MemberId | undefined
  /** The index up to which this log is known to match the log of the current term's leader. */
  matched: number
  now: number
  electionAt: number
  leaderHeardAt: number
  /**
   * The current election timeout. The leader raises it above the configured value on slow links.
   */
  electionTicks: number
  /**
   * The number of consecutive failed campaigns. Each failure lengthens the next election timeout.
   */
  campaignsLost: number
  votes: Map<MemberId, boolean>
  leader: LeaderState | undefined
  /** The role, term and leader that were last reported to the code that runs this state machine. */
  reportedRole: RoleState
  isSupersededReported: boolean
  out: Out
}

export function emptyOut(): Out {
  return {
    send: [],
    restore: undefined,
    committed: [],
    accepted: [],
    reads: [],
    refused: [],
    stopReason: undefined,
    logRecords: [],
    isHardStateDirty: false,
    unsavedFrom: undefined,
    chunk: undefined,
    install: undefined,
    compactTo: undefined,
    selfVoteTerm: undefined,
    withheld: [],
    introduced: [],
  }
}

/**
 * Returns the current configuration, which is the newest in the log even if it is uncommitted (Raft
 * thesis 4.1).
 */
export function membershipOf(state: RaftState): Membership {
  return state.memberships.at(-1)?.membership ?? emptyMembership
}

const emptyMembership: Membership = { members: [], removed: [] }

/** Returns the newest configuration at or before `index`. */
export function membershipAt(state: RaftState, index: number): IndexedMembership {
  const placed = state.memberships.findLast((each) => each.index <= index)
  return placed ?? { index: 0, membership: emptyMembership }
}

export function logEvent(state: RaftState, event: string, fields: LogFields = {}): void {
  state.out.logRecords.push({ level: 'info', event, fields: { term: state.term, ...fields } })
}

type Body<M> = M extends Message ? Omit<M, 'term' | 'epoch' | 'incarnation'> : never
export type MessageBody = Body<Message>

function address(state: RaftState, body: MessageBody): Message {
  const { term, incarnation } = state
  return { ...body, term, epoch: state.epoch.id, incarnation } as Message
}

/**
 * Sends a message that does not depend on durable state. The message is included in this step's
 * update.
 */
export function send(state: RaftState, to: MemberId, body: MessageBody): void {
  state.out.send.push({ to, message: address(state, body) })
}

/**
 * Sends a vote or an acknowledgement. The message is withheld until all writes of this step and
 * earlier steps are durable.
 */
export function sendWhenDurable(state: RaftState, to: MemberId, body: MessageBody): void {
  state.out.withheld.push({ to, message: address(state, body) })
}

/**
 * Reports whether the disk is healthy. A healthy disk is not full, and has no write that has been
 * pending for `ticksMax` ticks.
 */
export function isDiskHealthy(state: RaftState, ticksMax = timeoutFor(state.config)): boolean {
  if (state.isDiskFull) return false
  const oldest = state.pending[0]
  return oldest === undefined || state.now - oldest.startedAt < ticksMax
}

/**
 * Appends an entry to the local log. If the entry contains a membership configuration or the
 * members' incarnations, these are also recorded in the state.
 */
export function appendEntry(state: RaftState, entry: Entry): void {
  push(state.log, entry)
  state.out.unsavedFrom ??= entry.index
  if (entry.type === 'config') {
    state.memberships.push({ index: entry.index, membership: entry.data })
    logEvent(state, 'raft.membership-appended', { index: entry.index })
  }
  if (entry.type === 'noop') mergeSeen(state, entry.data)
}

/** Removes the entries starting at `from`, and undoes any membership changes in those entries. */
export function truncateLog(state: RaftState, from: number): void {
  assert(
    from > state.commit,
    `entry ${from} is committed (${state.commit}) and cannot be truncated`,
  )
  logEvent(state, 'raft.truncated', { from, last: lastIndex(state.log) })
  truncate(state.log, from)
  while ((state.memberships.at(-1)?.index ?? 0) >= from) {
    const undone = state.memberships.pop()
    logEvent(state, 'raft.membership-rolled-back', { index: undone?.index })
  }
  forgetDurable(state, from)
  if (state.out.unsavedFrom !== undefined) {
    state.out.unsavedFrom = Math.min(state.out.unsavedFrom, from)
  }
}

/**
 * Stops counting the entries from `from` onward as durable, because these entries are about to be
 * overwritten. This also applies to entries whose write is still in flight.
 */
export function forgetDurable(state: RaftState, from: number): void {
  state.durableIndex = Math.min(state.durableIndex, from - 1)
  for (const operation of state.pending) {
    operation.lastIndex = Math.min(operation.lastIndex, from - 1)
  }
}

/**
 * Advances the commit index and passes the newly committed entries to the code that runs the state
 * machine.
 */
export function commitTo(state: RaftState, index: number): void {
  assert(
    index <= lastIndex(state.log),
    `entry ${index} exists, the last is ${lastIndex(state.log)}`,
  )
  if (index <= state.commit) return
  const entries = slice(state.log, state.commit + 1, index)
  state.commit = index
  for (const entry of entries) {
    state.out.committed.push(entry)
    if (state.leader !== undefined) state.leader.uncommittedBytes -= entry.sizeBytes
    if (entry.type === 'config') {
      logEvent(state, 'raft.membership-committed', { index: entry.index })
      // A removed leader stops later, after it has transferred its leadership (leader.ts).
      const isRemoved = entry.data.removed.includes(state.id)
      if (isRemoved && state.leader === undefined) stop(state, { type: 'removed' })
    }
  }
}

/**
 * Merges the incarnations that other members have seen into the local record. For each member, the
 * incarnation with the higher counter is kept. If two incarnations of a member have the same
 * counter but different nonces, the member is permanently rejected.
 */
export function mergeSeen(state: RaftState, others: Incarnations): void {
  for (const [id, incarnation] of Object.entries(others)) {
    const known = state.seen[id]
    if (known !== undefined && known.counter > incarnation.counter) continue
    if (known !== undefined && isSameIncarnation(known, incarnation)) continue
    if (id === state.id) {
      // Another member has seen a later incarnation of this member, so the local disk is an old
      // image or a copy.
      const isOld = incarnation.counter >= state.incarnation.counter
      if (isOld && !isSameIncarnation(incarnation, state.incarnation))
        stop(state, { type: 'outdated' })
      continue
    }
    const isTwin = known !== undefined && known.counter === incarnation.counter
    if (isTwin || isPromiseBroken(state.promises[id], incarnation)) distrust(state, id)
    else recordSeen(state, id, incarnation)
  }
}

export function isSameIncarnation(a: Incarnation, b: Incarnation): boolean {
  return a.counter === b.counter && a.nonce === b.nonce
}

/**
 * Reports whether a member's disk has lost data. Data was lost if the member started with a lower
 * term or log index than it had acknowledged in an earlier run.
 */
export function isPromiseBroken(promised: Promised | undefined, start: Incarnation): boolean {
  if (promised === undefined || promised.counter >= start.counter) return false
  const { foundTerm, foundIndex } = start
  return foundTerm < promised.term || (foundTerm === promised.term && foundIndex < promised.index)
}

/**
 * Merges the given promises into the local record. A promise is the term and log index that a
 * member has acknowledged, and the highest one is kept for each member.
 */
export function mergePromises(state: RaftState, others: Promises): void {
  for (const [id, promised] of Object.entries(others)) {
    const start = id === state.id ? state.incarnation : state.seen[id]
    // Ignore an acknowledged term and index if they come from an unknown incarnation (run) of the
    // member. There is no way to tell whether that incarnation came before or after the recorded
    // incarnation.
    if (start === undefined || start.counter < promised.counter) continue
    const before = state.promises[id]
    if (before !== undefined && !isFurther(promised, before)) continue
    state.promises = { ...state.promises, [id]: promised }
    if (!isPromiseBroken(promised, start)) continue
    if (id === state.id) stop(state, { type: 'outdated' })
    else distrust(state, id)
  }
}

function isFurther(a: Promised, b: Promised): boolean {
  return a.term > b.term || (a.term === b.term && a.index > b.index)
}

/**
 * Records that a member has acknowledged the log up to `index` in the current term, or has granted
 * its vote (index 0).
 */
export function recordPromise(state: RaftState, id: MemberId, index: number): void {
  const counter = state.seen[id]?.counter
  if (counter !== undefined) mergePromises(state, { [id]: { counter, term: state.term, index } })
}

/**
 * Records the log index that a follower has acknowledged as the follower's promise (see
 * identity.ts). Promises are kept after this leader steps down.
 */
export function recordAcknowledged(state: RaftState, id: MemberId): void {
  const index = state.leader?.progress.get(id)?.match ?? 0
  if (index > 0) recordPromise(state, id, index)
}

/**
 * Permanently rejects a member whose disk has lost acknowledged data, because the disk might also
 * have lost the record of a vote. The member must rejoin the cluster.
 */
export function distrust(state: RaftState, id: MemberId): void {
  logEvent(state, 'raft.member-forgot', { member: id })
  recordSeen(state, id, lostIncarnation)
}

/**
 * The placeholder incarnation that is recorded for a permanently rejected member. Its counter is so
 * high that every real incarnation of the member is rejected as outdated.
 */
const lostIncarnation: Incarnation = {
  counter: Number.MAX_SAFE_INTEGER,
  nonce: 0,
  foundTerm: Number.MAX_SAFE_INTEGER,
  foundIndex: 0,
}

function recordSeen(state: RaftState, id: MemberId, incarnation: Incarnation): void {
  const { removed } = membershipOf(state)
  const isKept = ([each]: readonly [string, unknown]): boolean => !removed.includes(each)
  state.seen = {
    ...Object.fromEntries(Object.entries(state.seen).filter(isKept)),
    [id]: incarnation,
  }
  state.promises = Object.fromEntries(Object.entries(state.promises).filter(isKept))
  state.out.isHardStateDirty = true
}

export function setTerm(state: RaftState, term: number): void {
  assert(term > state.term, `term ${term} is above ${state.term}`)
  state.term = term
  state.votedFor = undefined
  state.matched = 0
  state.out.isHardStateDirty = true
}

export function setVote(state: RaftState, votedFor: MemberId): void {
  assert(
    state.votedFor === undefined || state.votedFor === votedFor,
    `one vote in term ${state.term}: ${state.votedFor}, not ${votedFor}`,
  )
  if (state.votedFor === votedFor) return
  state.votedFor = votedFor
  state.out.isHardStateDirty = true
}

/** Returns the election timeout that is closest to `wantedTicks` and within this member's limits. */
export function timeoutFor(config: RaftConfig, wantedTicks = 0): number {
  const { electionTicks, slowTicks, limits } = config
  const shortest = electionTicks + (slowTicks?.() ?? 0)
  return Math.min(electionTicks * limits.electionStretchMax, Math.max(shortest, wantedTicks))
}

/** Sets a new random election deadline, between one and two election timeouts from now. */
export function resetElectionTimer(state: RaftState, stretch = 1): void {
  const ticks = Math.ceil(state.electionTicks * stretch)
  state.electionAt = state.now + ticks + below(state.config.random, ticks)
}

/**
 * Becomes a follower in `term`, which may be the current term. `leaderId` is undefined if the
 * leader is not known yet.
 */
export function becomeFollower(
  state: RaftState,
  term: number,
  leaderId: MemberId | undefined,
): void {
  assert(term >= state.term, `term ${term} is not below ${state.term}`)
  assert(state.role !== 'stopped', 'a stopped member does not become a follower')
  // This must happen before the term changes, because the followers' acknowledgements belong to the
  // old term.
  if (state.leader !== undefined) leaveLeadership(state)
  if (term > state.term) setTerm(state, term)
  if (state.role !== 'follower') resetElectionTimer(state)
  state.role = 'follower'
  state.leaderId = leaderId
  state.votes = new Map()
}

/** Stops the member permanently and reports the reason to the code that runs this state machine. */
export function stop(state: RaftState, reason: StopReason): void {
  if (state.leader !== undefined) leaveLeadership(state)
  state.role = 'stopped'
  state.leaderId = undefined
  state.out.stopReason = reason
  logEvent(state, 'raft.stopped', { fate: reason.type })
}

function leaveLeadership(state: RaftState): void {
  const leader = present(state.leader, 'the leader state')
  for (const id of leader.progress.keys()) recordAcknowledged(state, id)
  for (const { context } of leader.reads) {
    const text = 'leadership was lost: send the request to the new leader'
    refuse(state, { what: 'read', reason: 'leadership-lost', text, context })
  }
  state.leader = undefined
  logEvent(state, 'raft.stepped-down')
}

/**
 * Rejects the request that the current event carries. The state is unchanged, so the caller may
 * retry the request.
 */
export function refuse(state: RaftState, refusal: Omit<RaftRefusal, 'leaderId'>): void {
  state.out.refused.push({ ...refusal, leaderId: state.leaderId })
}

/**
 * Reports whether this member is allowed to start an election. The member must be a voter in the
 * current configuration. While that configuration is uncommitted, being a voter in the previous
 * configuration is also enough.
 *
 * The second rule is needed because a member whose removal is uncommitted might have the longest
 * log. It could then be the only member that can win an election, and without it the cluster would
 * have no leader.
 */
export function mayCampaign(state: RaftState): boolean {
  if (isVoter(membershipOf(state), state.id)) return true
  const newest = state.memberships.at(-1)
  if (newest === undefined || newest.index <= state.commit) return false
  return isVoter(membershipAt(state, newest.index - 1).membership, state.id)
}

export function isMember(state: RaftState, id: MemberId): boolean {
  return memberOf(membershipOf(state), id) !== undefined
}

/** Returns the term of an entry that must be in the log. */
export function termOf(state: RaftState, index: number): number {
  return present(termAt(state.log, index), `the term of entry ${index}`)
}
