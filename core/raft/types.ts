// Defines the interface of core/raft, which consists of the input events and the resulting updates.
//
// A member is a state machine without a clock, a disk or a socket. Each step takes one event and
// returns what to write (`save`), what to send (`send`) and what to apply (`committed`). The code
// that calls Raft, known as the host, performs these actions.
//
// A promise (a vote or an acknowledgement) may be sent only after the write that it depends on is
// durable. Raft withholds such messages until the host reports the write with a `persisted` event.
// The host therefore cannot send them too early.
//
//   host                                    raft
//    |-- received, proposed, ticked ... -->  |
//    |<-- update { save: {id: 7}, send } --  |   write 7 to disk, send `send` at once
//    |          ... fdatasync ...            |   several operations may be in flight
//    |-- persisted { operation: 7 } ------>  |   in the order of their ids
//    |<-- update { send: acknowledgement } - |

import type { LogRecord } from '../base/log-record.ts'
import type { Random } from '../base/random.ts'
import type { RaftLimits } from './limits.ts'

/**
 * A unique string. The ID of a removed member is never reused, so a node that rejoins gets a new
 * ID.
 */
export type MemberId = string

/**
 * A member of the cluster. `address` is only a hint for the transport and does not identify the
 * member.
 */
export interface Member {
  readonly id: MemberId
  readonly address: string
  /** False for a learner, which receives the log but does not vote or count toward a quorum. */
  readonly isVoter: boolean
}

/**
 * A configuration that lists the cluster's members. It takes effect as soon as its entry is
 * appended to the log.
 */
export interface Membership {
  readonly members: readonly Member[]
  /** The IDs of removed members, newest last. At most `limits.removedKept` are kept. */
  readonly removed: readonly MemberId[]
}

/**
 * One branch of the cluster's history. `recoverState` starts a new epoch, and members reject
 * messages from other epochs.
 */
export interface Epoch {
  readonly counter: number
  /** 128 random bits, encoded as text. */
  readonly id: string
  readonly parent: string | undefined
}

/**
 * Identifies one run of a member, from startup until it stops. Two different incarnations with the
 * same counter show that a disk was copied or restored.
 */
export interface Incarnation {
  readonly counter: number
  readonly nonce: number
  /** The term and the last log index that the member found on its disk when it started. */
  readonly foundTerm: number
  readonly foundIndex: number
}
export type Incarnations = Readonly<Record<MemberId, Incarnation>>

/**
 * The term and log index that a member has promised to keep on its disk. The member stored `term`
 * during incarnation (run) `counter` or earlier. The member also acknowledged the log up to `index`
 * to the leader of that term.
 *
 * Terms never decrease, and acknowledged entries are not truncated within the term. If the member
 * later starts with a lower term or index, its disk must therefore have been restored from an older
 * image.
 */
export interface Promised {
  readonly counter: number
  readonly term: number
  readonly index: number
}
export type Promises = Readonly<Record<MemberId, Promised>>

interface EntryBase {
  readonly index: number
  readonly term: number
  /** The size of the entry in memory and on the wire, as stated by the proposer. */
  readonly sizeBytes: number
}
export interface NormalEntry extends EntryBase {
  readonly type: 'normal'
  /** Plain data that Raft does not interpret. Only the code that embeds Raft knows its meaning. */
  readonly data: unknown
}
export interface ConfigEntry extends EntryBase {
  readonly type: 'config'
  readonly data: Membership
}
/**
 * The first entry of a leader's term. It also replicates the newest known incarnation of each
 * member.
 */
export interface NoopEntry extends EntryBase {
  readonly type: 'noop'
  readonly data: Incarnations
}
export type Entry = NormalEntry | ConfigEntry | NoopEntry

/** The state that a member must persist. It is written atomically. */
export interface HardState {
  readonly term: number
  readonly votedFor: MemberId | undefined
  /**
   * A lower bound of the commit index. Each storage operation also has a `commit` value. When the
   * state is restored from storage, the highest of all these values is used.
   */
  readonly commit: number
  readonly epoch: Epoch
  readonly incarnation: Incarnation
  /** This member's earlier incarnations, newest first. At most `limits.startsKept` are kept. */
  readonly starts: readonly Incarnation[]
  /** The highest known incarnation of each peer. Messages from lower incarnations are rejected. */
  readonly seen: Incarnations
  /**
   * The highest term and log index that each peer is known to have acknowledged. These values can
   * be out of date, because they are saved only when the hard state changes for another reason.
   */
  readonly promises: Promises
}

/**
 * The Raft metadata that a snapshot stores alongside the application's data. The metadata describes
 * the state at the snapshot's index.
 */
export interface SnapshotHead {
  readonly index: number
  readonly term: number
  readonly membership: Membership
  readonly membershipIndex: number
  readonly epoch: Epoch
  readonly seen: Incarnations
  /** Always empty. Agents of the first release require this field in files and in messages. */
  readonly requests: readonly unknown[]
}
/**
 * A snapshot that the application has stored. `id` is a digest of the snapshot's bytes, so equal
 * IDs mean equal contents.
 */
export interface Snapshot extends SnapshotHead {
  readonly id: string
  readonly sizeBytes: number
}

/**
 * The initial state of a member. It is read from disk or created by `bootstrapState`, `joinState`
 * or `recoverState`.
 */
export interface Restored {
  readonly hardState: HardState
  readonly snapshot: Snapshot | undefined
  /** Consecutive entries. The index of the first entry is at most `snapshot.index + 1`. */
  readonly entries: readonly Entry[]
}

/**
 * One write to storage. The host (the code that embeds Raft) performs operations in the order of
 * their IDs. It may sync several operations together, and then reports only the last one with
 * `persisted`. The parts of an operation are applied in this order: `chunk`, `install`,
 * `hardState`, `entries`. After a crash, either all parts or none of them must be on disk.
 */
export interface StorageOperation {
  readonly id: number
  /**
   * A lower bound of the commit index. The code that performs the storage operation stores this
   * value together with the operation's other data. A change of this value alone never causes a
   * write or a sync.
   */
  readonly commit: number
  readonly hardState?: HardState
  /** The entries to append, after removing every stored entry from `entries[0].index` onward. */
  readonly entries?: readonly Entry[]
  /**
   * A chunk of an incoming snapshot. The state machine's caller writes the chunk to a staging file
   * at `offset`. Offset 0 starts a new staging file.
   */
  readonly chunk?: SnapshotPiece
  /**
   * A fully received snapshot that replaces the whole stored log. If this operation results from
   * the `started` event, the snapshot is already stored, and only the stale log must be discarded.
   */
  readonly install?: Snapshot
  /**
   * The caller may delete the stored entries up to this index, because a durable snapshot covers
   * them.
   */
  readonly compactTo?: number
}
export interface SnapshotPiece {
  readonly snapshotId: string
  readonly offset: number
  readonly sizeBytes: number
  readonly data: unknown
}

/**
 * The settings of a member. The state machine's caller chooses the length of a tick, which must be
 * the same on all members.
 */
export interface RaftConfig {
  readonly id: MemberId
  readonly heartbeatTicks: number
  /**
   * The base election timeout. A follower waits between one and two times this long, and longer on
   * slow links.
   */
  readonly electionTicks: number
  /**
   * Returns the ticks that this member adds to the base timeout because its machine is slow. Unlike
   * `electionTicks`, on which a leader's leases rely, the value may differ between members.
   */
  readonly slowTicks?: () => number
  readonly limits: RaftLimits
  readonly random: Random
}

interface Header {
  readonly term: number
  /** The sender's `Epoch.id`. */
  readonly epoch: string
  readonly incarnation: Incarnation
}
export interface PreVote extends Header {
  readonly type: 'preVote'
  /** The term in which the sender would campaign. */
  readonly nextTerm: number
  readonly lastIndex: number
  readonly lastTerm: number
}
export interface PreVoteReply extends Header {
  readonly type: 'preVoteReply'
  readonly nextTerm: number
  readonly isGranted: boolean
}
export interface Vote extends Header {
  readonly type: 'vote'
  readonly lastIndex: number
  readonly lastTerm: number
  /**
   * Whether the old leader requested this election. If so, members vote even though they have
   * recently heard from a leader.
   */
  readonly isTransfer: boolean
}
export interface VoteReply extends Header {
  readonly type: 'voteReply'
  readonly isGranted: boolean
}
export interface Append extends Header {
  readonly type: 'append'
  readonly prevIndex: number
  readonly prevTerm: number
  readonly commit: number
  readonly entries: readonly Entry[]
}
/** Acknowledges that the follower's log is durable and matches the leader's log up to `match`. */
export interface AppendReply extends Header {
  readonly type: 'appendReply'
  readonly match: number
}
/**
 * Reports that the follower lacks the entry (prevIndex, prevTerm). The last entry that might match
 * the leader's log is (hintIndex, hintTerm).
 */
export interface AppendRefusal extends Header {
  readonly type: 'appendRefusal'
  readonly prevIndex: number
  readonly hintIndex: number
  readonly hintTerm: number
}
/**
 * Notifies a follower that the commit index has advanced. The follower does not respond to this
 * message.
 */
export interface Commit extends Header {
  readonly type: 'commit'
  readonly commit: number
}
export interface Heartbeat extends Header {
  readonly type: 'heartbeat'
  readonly commit: number
  /**
   * The number of the heartbeat round, which increases with every broadcast. A response confirms
   * the reads that were requested before this round was sent.
   */
  readonly round: number
  readonly sentAtTicks: number
  /** The leader's election timeout, adapted to the round-trip time. */
  readonly electionTicks: number
  /**
   * The term and log index that each member has acknowledged, as known to the leader. The field is
   * empty if the follower has already received these values.
   */
  readonly promises: Promises
  /**
   * Whether the follower may skip its response, because it is up to date and responded to the
   * previous heartbeat.
   */
  readonly isQuiet: boolean
}
export interface HeartbeatReply extends Header {
  readonly type: 'heartbeatReply'
  readonly round: number
  readonly sentAtTicks: number
  readonly lastIndex: number
}
/**
 * One chunk of a snapshot. The code that runs the Raft state machine fills in `data` before it
 * sends the chunk. Only the chunk at offset 0 carries the `snapshot` metadata.
 */
export interface SnapshotChunk extends Header {
  readonly type: 'snapshotChunk'
  readonly snapshotId: string
  readonly snapshot: Snapshot | undefined
  readonly offset: number
  readonly sizeBytes: number
  readonly data: unknown
}
/** Tells the leader at which offset to continue sending a snapshot. */
export interface SnapshotChunkReply extends Header {
  readonly type: 'snapshotChunkReply'
  readonly snapshotId: string
  readonly nextOffset: number
}
export interface TimeoutNow extends Header {
  readonly type: 'timeoutNow'
}
/** Tells the sender of a stale request that a later term has begun. */
export interface TermNotice extends Header {
  readonly type: 'termNotice'
}
/**
 * Lists the sender's earlier incarnations (runs). The receiver checks that the list contains the
 * last incarnation that it has recorded for the sender.
 */
export interface Introduction extends Header {
  readonly type: 'introduction'
  readonly starts: readonly Incarnation[]
}
/**
 * Tells a member that its messages are rejected. `about` identifies the rejected incarnation (run)
 * of that member, so that a delayed rejection cannot stop the member after it has restarted.
 */
export interface Refused extends Header {
  readonly type: 'refused'
  /**
   * `unknown` asks the receiver to send an `introduction` first. The other reasons are permanent.
   */
  readonly reason: 'epoch' | 'outdated' | 'removed' | 'unknown'
  readonly about: Incarnation
  readonly epochHere: Epoch
}
export type Message =
  | PreVote
  | PreVoteReply
  | Vote
  | VoteReply
  | Append
  | AppendReply
  | AppendRefusal
  | Commit
  | Heartbeat
  | HeartbeatReply
  | SnapshotChunk
  | SnapshotChunkReply
  | TimeoutNow
  | TermNotice
  | Introduction
  | Refused

export type MembershipChange =
  | { readonly type: 'addLearner'; readonly id: MemberId; readonly address: string }
  | { readonly type: 'promote'; readonly id: MemberId }
  | { readonly type: 'demote'; readonly id: MemberId }
  | { readonly type: 'remove'; readonly id: MemberId }
  | { readonly type: 'changeAddress'; readonly id: MemberId; readonly address: string }

export interface Proposal {
  readonly data: unknown
  readonly sizeBytes: number
}

export type RaftEvent =
  /**
   * This must be the first event. It causes a storage operation, and no message is sent until that
   * operation is durable.
   */
  | { readonly type: 'started' }
  | { readonly type: 'ticked'; readonly ticks: number }
  | { readonly type: 'received'; readonly from: MemberId; readonly message: Message }
  /** Reports that every storage operation up to this ID is durable. */
  | { readonly type: 'persisted'; readonly operation: number }
  | { readonly type: 'proposed'; readonly entries: readonly Proposal[] }
  /** Requests a linearizable read. Raft returns `context` unchanged to the caller. */
  | { readonly type: 'readRequested'; readonly context: number }
  | { readonly type: 'membershipProposed'; readonly change: MembershipChange }
  | { readonly type: 'transferRequested'; readonly to?: MemberId }
  /**
   * Reports that the caller has stored a snapshot with the metadata from
   * `raft.snapshotHead(index)`.
   * If `entriesKept` is set, compaction keeps more entries than usual, so that lagging followers
   * can still receive them.
   */
  | {
      readonly type: 'snapshotTaken'
      readonly snapshot: Snapshot
      readonly entriesKept?: number
    }
  /** Reports that the transport lost or dropped messages that were sent to `member`. */
  | { readonly type: 'unreachable'; readonly member: MemberId }
  | { readonly type: 'diskFull' }
  | { readonly type: 'diskFreed' }

export type RefusalReason =
  | 'not-started'
  | 'stopped'
  | 'not-leader'
  | 'transferring'
  | 'disk-full'
  | 'too-many-uncommitted'
  | 'too-many-reads'
  | 'too-large'
  | 'leadership-lost'
  | 'change-in-flight'
  | 'no-entry-of-own-term'
  | 'unknown-member'
  | 'already-member'
  | 'removed-before'
  | 'too-many-members'
  | 'not-a-learner'
  | 'not-a-voter'
  | 'learner-behind'
  | 'last-voter'
  | 'quorum-unreachable'
  | 'nobody-to-take-over'

/**
 * The reason why a request was rejected. `text` states the offending value, the limit that applies,
 * and how to fix the problem.
 */
export interface RefusalCause {
  readonly reason: RefusalReason
  readonly text: string
}

/** A rejected request. `context` is set only for reads. */
export interface RaftRefusal extends RefusalCause {
  readonly what: 'proposal' | 'read' | 'membership' | 'transfer'
  readonly leaderId: MemberId | undefined
  readonly context?: number
}

/** The position of an accepted proposal in the log. */
export interface Accepted {
  readonly index: number
  readonly term: number
}

/**
 *   follower --timeout--> preCandidate --quorum--> candidate --quorum--> leader
 *      ^--- leader found -----'----------------------'--- higher term ------'
 *   any --removed, or rejected as outdated--> stopped
 */
export type Role = 'follower' | 'preCandidate' | 'candidate' | 'leader' | 'stopped'

export interface RoleState {
  readonly role: Role
  readonly term: number
  readonly leaderId: MemberId | undefined
}

/**
 * `removed` and `outdated` stop the member permanently. `superseded` reports that a newer epoch of
 * this cluster is running.
 */
export type StopReason =
  | { readonly type: 'removed' }
  | { readonly type: 'outdated' }
  | { readonly type: 'superseded'; readonly epoch: Epoch }

export interface Outgoing {
  readonly to: MemberId
  readonly message: Message
}

/**
 * The actions that the caller must perform after a step. They must be performed in the order in
 * which the fields are declared.
 */
export interface RaftUpdate {
  readonly save: StorageOperation | undefined
  /**
   * The messages to send immediately. The caller fills in the `data` of `snapshotChunk` messages.
   */
  readonly send: readonly Outgoing[]
  /**
   * A snapshot that has been received completely. The code that calls Raft must replace its
   * application state with this snapshot before it applies `committed`.
   */
  readonly restore: Snapshot | undefined
  /** The newly committed entries, in order and without gaps. The caller must apply them now. */
  readonly committed: readonly Entry[]
  /**
   * The log positions of the accepted entries. There is one position for each entry of the
   * `proposed` event, or one for a membership change.
   */
  readonly accepted: readonly Accepted[]
  /**
   * The confirmed reads. The caller may serve a read after applying all entries up to that read's
   * `index`.
   */
  readonly reads: readonly { readonly context: number; readonly index: number }[]
  readonly refused: readonly RaftRefusal[]
  /** Set only if the role, the term or the leader has changed. */
  readonly role: RoleState | undefined
  readonly stopReason: StopReason | undefined
  readonly logRecords: readonly LogRecord[]
  /**
   * The number of ticks until Raft needs the next `ticked` event, or undefined if no timer is
   * running.
   */
  readonly wakeTicks: number | undefined
}

/** The leader's view of a follower, for status reports. */
export interface FollowerStatus {
  readonly id: MemberId
  readonly state: 'probe' | 'replicate' | 'snapshot'
  readonly match: number
  readonly next: number
  readonly heardTicksAgo: number
}

/**
 * The Raft state machine. Only `step` changes the state. The other properties and methods only read
 * the state.
 */
export interface Raft {
  /**
   * Handles one event. For events other than `ticked`, `elapsedTicks` is the time since the last
   * step. Raft needs this value to measure time accurately between `ticked` events. Only `ticked`
   * fires timers.
   */
  readonly step: (event: RaftEvent, elapsedTicks?: number) => RaftUpdate
  readonly id: MemberId
  readonly role: Role
  readonly term: number
  /** The last term in which this member began to transfer its leadership on request, or 0. */
  readonly handedOverTerm: number
  readonly leaderId: MemberId | undefined
  readonly epoch: Epoch
  readonly incarnation: Incarnation
  readonly firstIndex: number
  readonly lastIndex: number
  readonly commit: number
  /** The current configuration, which is the newest in the log even if it is uncommitted. */
  readonly membership: Membership
  readonly committedMembership: Membership
  /** The newest snapshot that was taken or installed. */
  readonly snapshot: Snapshot | undefined
  /**
   * The IDs of the snapshots that are being sent. The state machine's caller must keep the files of
   * these snapshots.
   */
  readonly snapshotsInUse: readonly string[]
  readonly followers: readonly FollowerStatus[]
  /**
   * The minimum time that a follower waits after hearing from the leader before it campaigns or
   * grants a vote.
   */
  readonly electionTicksMin: number
  /**
   * The current election timeout. On links with a long round trip, it is higher than
   * `electionTicksMin`.
   */
  readonly electionTicks: number
  readonly votedFor: MemberId | undefined
  readonly seen: Incarnations
  readonly termAt: (index: number) => number | undefined
  readonly entryAt: (index: number) => Entry | undefined
  /** Returns the metadata for a snapshot at `index`, which must be committed and not compacted. */
  readonly snapshotHead: (index: number) => SnapshotHead
}
