// The manager's side of worker sessions. Each node has one session with one manager, which is
// called the node's gateway. Gateways relay sessions to the leader, because the leader's state
// machine must know about all sessions:
//
//   node --session--> gateway --relay--> leader      (the gateway may be the leader, and a
//                                                     manager may be its own gateway)
//
// This file tracks the sessions for which this manager is the gateway. The leader's records are in
// leader-sessions.ts. When leadership changes, the gateway notifies its nodes and they open new
// sessions.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { MessageHandler, RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { CertificateRole } from '../../net/secure/certificate.ts'
import type { PeerRole } from '../../net/secure/handshake.ts'
import { count, field, flag, id, struct, text, withDefault } from '../../net/wire/check.ts'
import {
  type HeartbeatReply,
  type RelayedHeartbeats,
  readAssign,
  readRelayedHeartbeats,
  readSessionOpen,
  readSessionReport,
  type SessionAssign,
  type SessionOpen,
  type SessionReport,
  type SessionWelcome,
} from '../../net/wire/session-messages.ts'
import { createAllowance, createLimit } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'
import { createTurnLimiter } from '../base/turn-limiter.ts'
import { createHeartbeatBatcher } from './heartbeat-batcher.ts'
import { type Admission, LeaderSessions, type LeaderSessionsOptions } from './leader-sessions.ts'

/** The current leader, as far as this manager knows. */
export type Leader =
  | { readonly type: 'none' }
  | { readonly type: 'self' }
  | { readonly type: 'other'; readonly nodeId: NodeId }

/** The worker that runs in this process. */
export interface LocalWorker {
  readonly assign: (message: SessionAssign) => void
  /** Called when the leader has changed. */
  readonly moved: () => void
}

export interface SessionRouterOptions extends LeaderSessionsOptions {
  readonly peers: Pick<Peers, 'send' | 'sendToAll' | 'request'>
  readonly leader: () => Leader
  readonly clock: Clock
  /** Throws if the node's epoch is not compatible with this manager's epoch. */
  readonly checkEpoch: (nodeId: NodeId, open: SessionOpen) => void
  /**
   * Returns the fields that this manager adds to the leader's response when a node opens a session.
   */
  readonly welcome: (nodeId: NodeId, open: SessionOpen) => Omit<SessionWelcome, keyof Admission>
  /** Reports whether the member table lists a manager key for the node. */
  readonly isManager: (nodeId: NodeId) => boolean
  /**
   * Resolves when this manager's member table lists the node with the role that it claims. Throws
   * `unavailable`.
   */
  readonly awaitMember: (nodeId: NodeId, open: SessionOpen) => Promise<void>
  readonly local: LocalWorker
  readonly log: Log
}

/**
 * The maximum number of sessions that are opened in one event loop iteration. Opening this many
 * takes about 20 ms.
 */
const opensAtOnce = 20
/**
 * Limits how often a node can open sessions. Each new session is expensive, because the node is
 * sent all published ports of the cluster.
 */
const opensOfNode = { what: 'opens sessions', most: 30, perMinute: 60 }
/**
 * Limits the rate of a node's status reports, because each report can add a Raft log entry. The
 * limit is high because hundreds of containers can start together, and each is reported separately.
 */
const reportsOfNode = { most: 3_000, perMinute: 3_000 }
/**
 * The limit is lower for reports that list volumes, because each such report can write a thousand
 * objects.
 */
const volumeReportsOfNode = { most: 300, perMinute: 240 }
const relayTimeoutMs = 3_000
const members: readonly PeerRole[] = ['manager', 'worker']
/**
 * All roles. A newcomer is a node that has just joined and is not yet in this manager's member
 * table.
 */
const anybody: readonly PeerRole[] = ['manager', 'worker', 'newcomer']
const managers: readonly PeerRole[] = ['manager']

/**
 * Older agents omit this field. They send the `leave` request only when they leave the cluster
 * permanently, so the default is false.
 */
const isShutDown = withDefault(flag, false)
const readIsShutDown = field('leave', 'isShutDown', isShutDown)
const readBeatSession = field('beat', 'session', text(64))
const readIncarnation = field('restart', 'incarnation', text(64))
const readAdmission = struct<Admission>('reply', { heartbeatMs: count(), isQuorate: flag })
const readRelayedNodeId = field('relay', 'nodeId', id<NodeId>)
const readRelayedOpen = struct('relay', { nodeId: id<NodeId>, isLocked: withDefault(flag, false) })
const readRelayedLeave = struct('relay', { nodeId: id<NodeId>, isShutDown })

export class SessionRouter {
  readonly #options: SessionRouterOptions
  /** The sessions of the nodes that are connected to this manager. */
  readonly #attached = new Map<NodeId, string>()
  readonly #leaderSessions: LeaderSessions
  readonly #relayHeartbeat: ReturnType<typeof createHeartbeatBatcher>
  readonly #waitToOpen: () => Promise<void>
  readonly handlers: {
    readonly messages: Readonly<Record<string, MessageHandler>>
    readonly requests: Readonly<Record<string, RequestHandler>>
  }

  constructor(options: SessionRouterOptions) {
    const { clock } = options
    this.#options = options
    this.#leaderSessions = new LeaderSessions(options)
    this.#relayHeartbeat = createHeartbeatBatcher({
      clock,
      relay: (to, body: RelayedHeartbeats) => this.#relay(to, 'relay.beats', body),
    })
    this.#waitToOpen = createTurnLimiter(clock, opensAtOnce)
    this.handlers = {
      requests: { ...this.#nodeRequests(), ...this.#relayRequests() },
      messages: this.#messages(),
    }
  }

  /**
   * Opens a session for a node. `key` is the role of the key that the node authenticated with.
   * Throws `no-leader` or `unavailable`, or the signal's reason if the node has given up waiting.
   */
  async open(
    nodeId: NodeId,
    open: SessionOpen,
    {
      key = 'manager',
      signal,
    }: { readonly key?: CertificateRole; readonly signal?: AbortSignal } = {},
  ): Promise<SessionWelcome> {
    const { ownId, awaitMember, isManager, checkEpoch, welcome } = this.#options
    await awaitMember(nodeId, open)
    await this.#waitToOpen()
    signal?.throwIfAborted()
    // A manager that authenticated with its worker key counts as locked, regardless of what its
    // request says.
    const isLocked = key === 'worker' && isManager(nodeId)
    checkEpoch(nodeId, open)
    // Register the session before the leader learns of it, because the leader immediately sends the
    // node's task assignments through this manager.
    this.#attached.set(nodeId, open.session)
    const admission = await this.#atLeader(
      () => this.#leaderSessions.accept(nodeId, open, { gateway: ownId, isLocked }),
      async (leaderId) => {
        const body = { nodeId, ...open, isLocked }
        return readAdmission(await this.#relay(leaderId, 'relay.open', body))
      },
    )
    return { ...admission, ...welcome(nodeId, open) }
  }

  /**
   * Handles a node's heartbeat. Throws `no-leader` or `unavailable`, or `conflict` if the session
   * is closed.
   */
  heartbeat(nodeId: NodeId, session: string): HeartbeatReply | Promise<HeartbeatReply> {
    return this.#atLeader(
      () => this.#leaderSessions.heartbeat(nodeId, session),
      (leaderId) => this.#relayHeartbeat(leaderId, { nodeId, session }),
    )
  }

  report(nodeId: NodeId, report: SessionReport): void {
    const leader = this.#options.leader()
    if (leader.type === 'self') this.#leaderSessions.report(nodeId, report)
    else if (leader.type === 'other') {
      this.#options.peers.send(leader.nodeId, 'relay.report', { nodeId, ...report })
    }
  }

  /** Closes the session of a node that is leaving the cluster or whose machine is shutting down. */
  async leave(nodeId: NodeId, isShutDown: boolean): Promise<void> {
    const body = { nodeId, isShutDown }
    return this.#atLeader(
      () => this.#leaderSessions.leave(nodeId, isShutDown),
      async (leaderId) => void (await this.#relay(leaderId, 'relay.leave', body)),
    )
  }

  /**
   * Records that a node's agent is restarting. Throws `no-leader`, `unavailable` or
   * `failed-precondition`, or `unimplemented` if the leader runs an older version.
   */
  async restart(nodeId: NodeId, incarnation: string): Promise<void> {
    const body = { nodeId, incarnation }
    return this.#atLeader(
      () => this.#leaderSessions.restart(nodeId, incarnation),
      async (leaderId) => void (await this.#relay(leaderId, 'relay.restart', body)),
    )
  }

  /**
   * Sends task assignments to a node through the manager that the node is connected to. Only the
   * leader calls this.
   */
  assign(nodeId: NodeId, assignments: Assignments): void {
    const next = this.#leaderSessions.nextAssignment(nodeId, assignments)
    if (next === undefined) return
    const { gateway, message } = next
    const { ownId, peers } = this.#options
    if (gateway === ownId) this.#deliver(nodeId, message)
    else peers.send(gateway, 'relay.assign', { nodeId, ...message })
  }

  /**
   * Closes a session on the leader. The node learns of this from the response to its next
   * heartbeat, and then opens a new session.
   */
  endSession(nodeId: NodeId): void {
    this.#leaderSessions.end(nodeId)
  }

  /** Asks all attached nodes to open new sessions, because the leader has changed or was lost. */
  leaderChanged(): void {
    const { ownId, peers, local } = this.#options
    this.#leaderSessions.clear()
    for (const [nodeId, session] of this.#attached) {
      if (nodeId === ownId) local.moved()
      else peers.send(nodeId, 'session.moved', { session })
    }
  }

  /** Sends a message to every node that has a session with this manager. */
  sendToAll(kind: string, body: unknown): void {
    const { ownId, peers } = this.#options
    const others = [...this.#attached.keys()].filter((nodeId) => nodeId !== ownId)
    peers.sendToAll(others, kind, body)
  }

  /**
   * Forgets a node whose last connection has closed. The node may open a session with another
   * manager.
   */
  detach(nodeId: NodeId): void {
    this.#attached.delete(nodeId)
  }

  #relay(to: NodeId, kind: string, body: unknown): Promise<unknown> {
    return this.#options.peers.request(to, kind, body, { timeoutMs: relayTimeoutMs })
  }

  /** Runs `here` if this manager is the leader, and `there` if another manager is. */
  #atLeader<T>(here: () => T, there: (leaderId: NodeId) => Promise<T>): T | Promise<T> {
    const leader = this.#options.leader()
    if (leader.type === 'self') return here()
    if (leader.type === 'other') return there(leader.nodeId)
    throw new CodedError('no-leader', 'the cluster currently has no leader')
  }

  #deliver(nodeId: NodeId, message: SessionAssign): void {
    const { ownId, peers, local } = this.#options
    if (nodeId === ownId) local.assign(message)
    else if (this.#attached.get(nodeId) === message.session) {
      peers.send(nodeId, 'session.assign', message)
    }
  }

  #checkLeads(): void {
    if (this.#options.leader().type === 'self') return
    throw new CodedError('no-leader', 'this manager is not the leader')
  }

  /**
   * Returns the handlers for the session requests that nodes send to the manager they are connected
   * to.
   */
  #nodeRequests(): Readonly<Record<string, RequestHandler>> {
    const checkOpens = createLimit(this.#options.clock, opensOfNode)
    return {
      'session.open': {
        from: anybody,
        handle: async (peer, body, { signal }) => {
          checkOpens(peer.nodeId)
          const open = withPublicAddress(readSessionOpen(body), peer.host)
          return this.open(peer.nodeId, open, { key: peer.certificate.role, signal })
        },
      },
      'session.beat': {
        from: members,
        handle: (peer, body) => {
          const session = readBeatSession(body)
          return this.heartbeat(peer.nodeId, session)
        },
      },
      'session.leave': {
        from: members,
        handle: (peer, body) => this.leave(peer.nodeId, readIsShutDown(body)),
      },
      'session.restart': {
        from: members,
        handle: (peer, body) => this.restart(peer.nodeId, readIncarnation(body)),
      },
    }
  }

  /** Returns the handlers for the session requests that other managers relay to the leader. */
  #relayRequests(): Readonly<Record<string, RequestHandler>> {
    return {
      'relay.open': {
        from: managers,
        handle: async (peer, body, { signal }) => {
          await this.#waitToOpen()
          signal.throwIfAborted()
          this.#checkLeads()
          const { nodeId, isLocked } = readRelayedOpen(body)
          const by = { gateway: peer.nodeId, isLocked }
          return this.#leaderSessions.accept(nodeId, readSessionOpen(body), by)
        },
      },
      'relay.beats': {
        from: managers,
        handle: (_peer, body) => {
          this.#checkLeads()
          return this.#leaderSessions.heartbeats(readRelayedHeartbeats(body))
        },
      },
      'relay.leave': {
        from: managers,
        handle: async (_peer, body) => {
          this.#checkLeads()
          const leave = readRelayedLeave(body)
          this.#leaderSessions.leave(leave.nodeId, leave.isShutDown)
        },
      },
      'relay.restart': {
        from: managers,
        handle: async (_peer, body) => {
          this.#checkLeads()
          await this.#leaderSessions.restart(readRelayedNodeId(body), readIncarnation(body))
        },
      },
    }
  }

  #messages(): Readonly<Record<string, MessageHandler>> {
    const { peers, clock } = this.#options
    const mayReport = createAllowance(clock, reportsOfNode)
    const mayReportVolumes = createAllowance(clock, volumeReportsOfNode)
    return {
      'session.report': {
        from: members,
        handle: (peer, body) => {
          const report = readSessionReport(body)
          const isAllowed = report.volumes === undefined ? mayReport : mayReportVolumes
          if (isAllowed(peer.nodeId)) this.report(peer.nodeId, report)
          // The report exceeds the rate limit and is dropped. Ask the node to open a new session,
          // which makes it resend all reports.
          else peers.send(peer.nodeId, 'session.moved', { session: report.session })
        },
      },
      'relay.report': {
        from: managers,
        handle: (_peer, body) => {
          this.#checkLeads()
          const nodeId = readRelayedNodeId(body)
          this.#leaderSessions.report(nodeId, readSessionReport(body))
        },
      },
      'relay.assign': {
        from: managers,
        handle: (_peer, body) => {
          const nodeId = readRelayedNodeId(body)
          this.#deliver(nodeId, readAssign(body))
        },
      },
    }
  }
}

/** Records the address from which a node connects, in place of any that the node claims. */
function withPublicAddress(open: SessionOpen, host: string): SessionOpen {
  const { publicAddress: _claimed, ...description } = open.description
  const own = [open.address, ...(description.network?.addresses ?? [])]
  return {
    ...open,
    description: own.includes(host) ? description : { ...description, publicAddress: host },
  }
}
