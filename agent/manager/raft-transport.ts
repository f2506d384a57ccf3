// Raft transport: carries raft's messages between managers, over their connections.
//
//   control  raft        [from, to, message]   one-way; votes and heartbeats leave first
//   bulk     raft.piece  [from, to, message]   a piece of a snapshot, a request: answered when taken
//
// A message may be lost, late or superseded, and raft bears all three. So nothing here is retried.
// Appends leave in batches (append-batcher.ts), pieces of snapshots one by one (snapshot-sender.ts).
//
// A member's id is its node's, or `node.generation` for a node that came back after it was removed. The
// connection proves the node; a message to an earlier self of this one is dropped.
//
// An agent that does not know all that the log holds would lose it, and hand its loss on as a leader. In
// its hello it names the levels that it knows (core/store/level.ts): without the one in use it is sent
// nothing and is not heard, and so is no manager before it is upgraded.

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
  /** This member, once it is one: messages to anybody else are dropped. */
  readonly memberId: () => MemberId | undefined
  /** Who belongs to the cluster, in force: it says where members are found. */
  readonly membership: () => Membership | undefined
  readonly peers: () => Pick<Peers, 'send' | 'request' | 'setAddresses' | 'peer'>
  /** The state level of what the log holds. */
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
/** A piece of 512 KiB at 9 kB/s, slower than which no cluster lives. */
const pieceTimeoutMs = 60_000

/** Joins raft to the peers. Nothing is dialed before there is something to send. */
export class RaftTransport {
  readonly #options: RaftTransportOptions
  readonly #appends: AppendBatcher
  readonly #snapshots: SnapshotSender
  readonly #closing = new AbortController()
  #garbage = 0
  #misdirected = 0
  /** The last one whose addresses the peers were given. */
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

  /** What other managers send. */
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

  /** Never blocks and never throws for what the network or the disk does. */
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

  /** Messages that were none (`garbage`), or for another member (`misdirected`); pieces of snapshots. */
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

  /** Whether the node's agent knows all that the log holds; undefined while it has not said hello. */
  #isUpToDate(nodeId: NodeId): boolean | undefined {
    const level = this.#options.level()
    if (level === 1) return true
    return this.#options.peers().peer(nodeId)?.agreement.features.has(levelFeature(level))
  }

  /** Tells the peers where the members are, each time that the membership has changed. */
  #introduceMembers(): void {
    const { membership, memberId, peers } = this.#options
    const current = membership()
    if (current === undefined || current === this.#membership) return
    this.#membership = current
    for (const { id, address } of current.members) {
      // One that cannot be read is only a hint that is missing: the member may dial us.
      const found = id === memberId() ? undefined : parseNodeAddress(address)
      if (found !== undefined) peers().setAddresses(nodeOfMember(id), [found])
    }
  }

  /** The message and its sender, if it is one and for us. Throws bad-request or not-found. */
  #open(peer: MemberPeer, body: unknown): Received {
    const { memberId, level } = this.#options
    try {
      const { from, to, message } = readEnvelope(body)
      if (nodeOfMember(from) !== peer.nodeId) {
        throw new CodedError('bad-request', `node ${peer.nodeId} writes as member ${from}`)
      }
      if (this.#isUpToDate(peer.nodeId) === false) {
        const { agentVersion } = peer.agreement.peer
        const text = `agent ${agentVersion} of node ${peer.nodeId} does not know all that the managers keep (state level ${level()}): upgrade it`
        throw new CodedError('permission-denied', text)
      }
      if (to === memberId()) return { from, message }
      this.#misdirected++
      throw new CodedError('not-found', `member ${to} is not (or no longer) here`)
    } catch (error) {
      if (hasCode(error, 'bad-request')) this.#garbage++
      throw error
    }
  }
}

/** True for what a member keeps; the rest only asks, or says how things stand. */
function hasContent(message: Message): boolean {
  return (
    message.type === 'snapshotChunk' || (message.type === 'append' && message.entries.length > 0)
  )
}

function readEnvelope(body: unknown): Received & { readonly to: MemberId } {
  if (!Array.isArray(body) || typeof body[0] !== 'string' || typeof body[1] !== 'string') {
    throw new CodedError('bad-request', 'a message of raft must be a list: from, to, message')
  }
  const message = readRaftMessage(body[2])
  if (message.type === 'snapshotChunk') {
    const { data, sizeBytes } = message
    if (!(data instanceof Uint8Array) || data.length !== sizeBytes) {
      throw new CodedError('bad-request', `a piece of ${sizeBytes} bytes comes with other bytes`)
    }
  }
  return { from: body[0], to: body[1], message }
}
