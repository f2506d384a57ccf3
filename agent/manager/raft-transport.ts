// Carries Raft messages between managers.
//
//   control  raft        [from, to, message]   one-way; votes and heartbeats have priority
//   bulk     raft.piece  [from, to, message]   a snapshot chunk, acknowledged on receipt
//
// Raft tolerates lost, late and superseded messages, so the transport never retries. Appends are
// sent in batches (append-batcher.ts), and snapshot chunks one at a time (snapshot-sender.ts).
//
// A member's ID is its node's ID, or `node.generation` if the node was removed from Raft and added
// again. The connection authenticates the node. A message addressed to an earlier generation of
// this node is dropped.
//
// An agent that does not understand everything in the log would drop the unknown data. If that
// agent became the leader, the other managers would lose the data too. Each agent therefore lists
// the state levels that it supports in its hello message. A state level is a version of the cluster
// state's format (core/store/level.ts). If an agent does not support the level in use, the
// transport exchanges no messages with that agent until the agent is upgraded.

import { parseNodeAddress } from '../../core/base/address.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { nodeOfMember } from '../../core/object/node.ts'
import type { MemberId, Membership, Message, Outgoing } from '../../core/raft/types.ts'
import type { MemberPeer, MessageHandler, RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { encodeEntries, entryBytesFeature } from '../../net/wire/entry-bytes.ts'
import { raftSendOptions, readRaftMessage } from '../../net/wire/raft-messages.ts'
import type { Clock } from '../base/clock.ts'
import { levelFeature } from '../base/version.ts'
import { AppendBatcher } from './append-batcher.ts'
import { SnapshotSender, type SnapshotSenderOptions } from './snapshot-sender.ts'

export interface RaftTransportOptions {
  /** Returns this member's ID once it has one. Messages addressed to any other ID are dropped. */
  readonly memberId: () => MemberId | undefined
  /** Returns the current Raft membership, which includes the members' addresses. */
  readonly membership: () => Membership | undefined
  readonly peers: () => Pick<Peers, 'send' | 'request' | 'setAddresses' | 'peer' | 'reach'>
  /** Reports whether the cluster saves traffic at the cost of slower elections. */
  readonly isMetered: () => boolean
  /** Returns the format version (state level) of the data in the Raft log. */
  readonly level: () => number
  readonly readPiece: SnapshotSenderOptions['readPiece']
  readonly receive: (from: MemberId, message: Message) => void
  readonly clock: Pick<Clock, 'soon' | 'after'>
  readonly log: Log
}

interface Received {
  readonly from: MemberId
  readonly message: Message
}

const messageKind = 'raft'
const pieceKind = 'raft.piece'
/**
 * This timeout is long enough to transfer a 512 KiB snapshot chunk at 9 kB/s. A cluster cannot work
 * on a slower network.
 */
const pieceTimeoutMs = 60_000
/** A follower checks its connections once in this many heartbeats, which is 30 s when idle. */
const heartbeatsPerCheck = 150

/**
 * Connects Raft to the peer connections. A connection is opened when there is a message to send, or
 * in advance if an election would need it.
 */
export class RaftTransport {
  readonly #options: RaftTransportOptions
  readonly #appends: AppendBatcher
  readonly #snapshots: SnapshotSender
  readonly #closing = new AbortController()
  #garbage = 0
  #misdirected = 0
  #heartbeatsUntilCheck = 0
  /** The last membership whose addresses were passed to `peers`. */
  #membership: Membership | undefined

  constructor(options: RaftTransportOptions) {
    const { clock, log, readPiece } = options
    this.#options = options
    this.#appends = new AppendBatcher({ clock, log, send: (to, it) => this.#send(to, it) })
    this.#snapshots = new SnapshotSender({
      readPiece,
      log,
      send: (to, piece) => {
        const body = [options.memberId(), to, piece]
        const { signal } = this.#closing
        const how = { timeoutMs: pieceTimeoutMs, signal, lane: 'bulk' as const }
        return options.peers().request(nodeOfMember(to), pieceKind, body, how)
      },
    })
  }

  /** The handlers for Raft messages from other managers. */
  readonly handlers: {
    readonly messages: Readonly<Record<string, MessageHandler>>
    readonly requests: Readonly<Record<string, RequestHandler>>
  } = {
    messages: {
      [messageKind]: {
        from: ['manager'],
        handle: (peer, body) => {
          const { from, message } = this.#open(peer, body)
          this.#appends.received(from, message)
          this.#options.receive(from, message)
          if (message.type === 'heartbeat') this.#connectVoters()
        },
      },
    },
    requests: {
      [pieceKind]: {
        from: ['manager'],
        handle: async (peer, body) => {
          const { from, message } = this.#open(peer, body)
          this.#options.receive(from, message)
        },
      },
    },
  }

  /** Sends a message. It never blocks, and never throws because of a network or disk failure. */
  send({ to, message }: Outgoing): void {
    if (this.#closing.signal.aborted || this.#options.memberId() === undefined) return
    this.#introduceMembers()
    const isUpToDate = this.#isUpToDate(nodeOfMember(to))
    if (isUpToDate === false || (isUpToDate === undefined && hasContent(message))) return
    if (message.type === 'snapshotChunk') return this.#snapshots.add(to, message)
    if (message.type === 'append') return this.#appends.add(to, message)
    if (message.type === 'commit' && this.#appends.addCommit(to, message)) return
    this.#send(to, message)
  }

  /**
   * Returns counters for malformed messages (`garbage`), messages for another member
   * (`misdirected`) and snapshot chunks.
   */
  counts(): Readonly<Record<string, number>> {
    const [garbage, misdirected] = [this.#garbage, this.#misdirected]
    return { garbage, misdirected, ...this.#snapshots.counts() }
  }

  close(): void {
    this.#closing.abort()
    this.#appends.close()
    this.#snapshots.close()
  }

  #send(to: MemberId, message: Message): void {
    const { memberId, peers } = this.#options
    const nodeId = nodeOfMember(to)
    const asBytes =
      message.type === 'append' && peers().peer(nodeId)?.agreement.features.has(entryBytesFeature)
    const sent = asBytes ? { ...message, entries: encodeEntries(message.entries) } : message
    peers().send(nodeId, messageKind, [memberId(), to, sent], raftSendOptions(message))
  }

  /**
   * Reports whether the node's agent supports the format version (state level) of the data in the
   * Raft log. Returns undefined until the node has sent its hello message.
   */
  #isUpToDate(nodeId: NodeId): boolean | undefined {
    const level = this.#options.level()
    if (level === 1) return true
    return this.#options.peers().peer(nodeId)?.agreement.features.has(levelFeature(level))
  }

  /**
   * Connects a follower to the other voters. Opening these connections during an election would take
   * 200 ms, because both ends first ask the failed leader about clones (net/cluster/clone-guard.ts).
   */
  #connectVoters(): void {
    if (this.#closing.signal.aborted || this.#heartbeatsUntilCheck-- > 0) return
    const { memberId, peers, isMetered } = this.#options
    this.#heartbeatsUntilCheck = heartbeatsPerCheck
    if (isMetered()) return
    for (const { id, isVoter } of this.#membership?.members ?? []) {
      const nodeId = nodeOfMember(id)
      if (!isVoter || id === memberId() || peers().peer(nodeId) !== undefined) continue
      // The dialer logs a failure, and an election dials again.
      peers()
        .reach(nodeId)
        .catch(() => undefined)
    }
  }

  /** Passes the members' addresses to `peers` whenever the membership has changed. */
  #introduceMembers(): void {
    const { membership, memberId, peers } = this.#options
    const current = membership()
    if (current === undefined || current === this.#membership) return
    this.#membership = current
    this.#heartbeatsUntilCheck = 0
    for (const { id, address } of current.members) {
      // An unparsable address is skipped. This manager then cannot dial the member, but the member
      // can still dial this manager.
      const found = id === memberId() ? undefined : parseNodeAddress(address)
      if (found !== undefined) peers().setAddresses(nodeOfMember(id), [found])
    }
  }

  /**
   * Validates a message and its recipient, and returns the message with its sender. Throws
   * `bad-request`, `permission-denied` or `not-found`.
   */
  #open(peer: MemberPeer, body: unknown): Received {
    const { memberId, level } = this.#options
    try {
      const { from, to, message } = readEnvelope(body)
      if (nodeOfMember(from) !== peer.nodeId) {
        throw new CodedError(
          'bad-request',
          `node ${peer.nodeId} sent a message in the name of Raft member ${from}`,
        )
      }
      if (this.#isUpToDate(peer.nodeId) === false) {
        const { agentVersion } = peer.agreement.peer
        const text = `agent ${agentVersion} on node ${peer.nodeId} is too old for the cluster state (state version ${level()}); upgrade it`
        throw new CodedError('permission-denied', text)
      }
      if (to === memberId()) return { from, message }
      this.#misdirected++
      throw new CodedError('not-found', `member ${to} is not a known Raft member`)
    } catch (error) {
      if (hasCode(error, 'bad-request')) this.#garbage++
      throw error
    }
  }
}

/**
 * Reports whether the message carries data that the recipient stores, rather than only a request or
 * a status.
 */
function hasContent(message: Message): boolean {
  return (
    message.type === 'snapshotChunk' || (message.type === 'append' && message.entries.length > 0)
  )
}

function readEnvelope(body: unknown): Received & { readonly to: MemberId } {
  if (!Array.isArray(body) || typeof body[0] !== 'string' || typeof body[1] !== 'string') {
    throw new CodedError(
      'bad-request',
      'a Raft message must be a list of sender, recipient and message',
    )
  }
  const message = readRaftMessage(body[2])
  if (message.type === 'snapshotChunk') {
    const { data, sizeBytes } = message
    if (!(data instanceof Uint8Array) || data.length !== sizeBytes) {
      throw new CodedError(
        'bad-request',
        `the data of a snapshot chunk does not match its declared size of ${sizeBytes} bytes`,
      )
    }
  }
  return { from: body[0], to: body[1], message }
}
