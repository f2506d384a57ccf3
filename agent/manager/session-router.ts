// Session router: a manager's end of the sessions. Each node has one session, with any manager; that
// manager is its gateway. The leader's machine has to know of all of them:
//
//   node --session--> gateway --relay--> leader      (gateway and leader may be the same manager,
//                                                     and the node its own gateway)
//
// Here are the sessions that this manager is the gateway of; those that the leader knows are in
// leader-sessions.ts. When leadership changes, the gateway tells its nodes, and they open again.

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
import { createTurnstile } from '../base/turn-limiter.ts'
import { createHeartbeatBatcher } from './heartbeat-batcher.ts'
import { type Admission, LeaderSessions, type LeaderSessionsOptions } from './leader-sessions.ts'

/** Who leads, as this manager knows it. */
export type Leader =
  | { readonly type: 'none' }
  | { readonly type: 'self' }
  | { readonly type: 'other'; readonly nodeId: NodeId }

/** The worker of this very process. */
export interface LocalWorker {
  readonly assign: (message: SessionAssign) => void
  /** The leader has changed. */
  readonly moved: () => void
}

export interface SessionRouterOptions extends LeaderSessionsOptions {
  readonly peers: Pick<Peers, 'send' | 'sendToAll' | 'request'>
  readonly leader: () => Leader
  readonly clock: Clock
  /** Throws if this manager and the node are not of one line of descent. */
  readonly checkEpoch: (nodeId: NodeId, open: SessionOpen) => void
  /** What a node gets from its gateway, beside what the leader answers. */
  readonly welcome: (nodeId: NodeId, open: SessionOpen) => Omit<SessionWelcome, keyof Admission>
  /** True if the table has a manager's key for the node. */
  readonly isManager: (nodeId: NodeId) => boolean
  /** Resolves when the table of this manager knows the node, as what it says it is. Throws unavailable. */
  readonly awaitMember: (nodeId: NodeId, open: SessionOpen) => Promise<void>
  readonly local: LocalWorker
  readonly log: Log
}

/** Sessions that are opened in one turn of the event loop: some 20 ms of it. */
const opensAtOnce = 20
/** Each brings a node all published ports of the cluster. */
const opensOfNode = { what: 'opens sessions', most: 30, perMinute: 60 }
/** Each may be an entry in the log. Hundreds of containers that start together are reported one by one. */
const reportsOfNode = { most: 3_000, perMinute: 3_000 }
/** Those that name volumes may write a thousand objects each. */
const volumeReportsOfNode = { most: 300, perMinute: 240 }
const relayTimeoutMs = 3_000
const members: readonly PeerRole[] = ['manager', 'worker']
/** Also those who have just joined, and are not in our table yet. */
const anybody: readonly PeerRole[] = ['manager', 'worker', 'newcomer']
const managers: readonly PeerRole[] = ['manager']

/** Older agents omit this field, because they can only leave permanently. */
const isShutDown = withDefault(flag, false)
const readIsShutDown = field('leave', 'isShutDown', isShutDown)
const readBeatSession = field('beat', 'session', text(64))
const readAdmission = struct<Admission>('reply', { heartbeatMs: count(), isQuorate: flag })
const readRelayedNodeId = field('relay', 'nodeId', id<NodeId>)
const readRelayedOpen = struct('relay', { nodeId: id<NodeId>, isLocked: withDefault(flag, false) })
const readRelayedLeave = struct('relay', { nodeId: id<NodeId>, isShutDown })

export class SessionRouter {
  readonly #options: SessionRouterOptions
  /** Sessions whose gateway is this manager. */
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
    this.#waitToOpen = createTurnstile(clock, opensAtOnce)
    this.handlers = {
      requests: { ...this.#nodeRequests(), ...this.#relayRequests() },
      messages: this.#messages(),
    }
  }

  /** Opens a session of the node, whose key is of that role. Throws no-leader, unavailable. */
  async open(
    nodeId: NodeId,
    open: SessionOpen,
    key: CertificateRole = 'manager',
  ): Promise<SessionWelcome> {
    const { ownId, awaitMember, isManager, checkEpoch, welcome } = this.#options
    await awaitMember(nodeId, open)
    await this.#waitToOpen()
    // The key that it comes with counts, not what it says.
    const isLocked = key === 'worker' && isManager(nodeId)
    checkEpoch(nodeId, open)
    // Before the leader hears of it: what it sends comes through here at once.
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

  /** Throws conflict for a session that is over, no-leader, unavailable. */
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

  /** The node leaves the cluster, or is away for as long as its machine is off. */
  async leave(nodeId: NodeId, isShutDown: boolean): Promise<void> {
    const body = { nodeId, isShutDown }
    return this.#atLeader(
      () => this.#leaderSessions.leave(nodeId, isShutDown),
      async (leaderId) => void (await this.#relay(leaderId, 'relay.leave', body)),
    )
  }

  /** On the leader: sends what its machine has decided for a node. */
  assign(nodeId: NodeId, assignments: Assignments): void {
    const next = this.#leaderSessions.nextAssignment(nodeId, assignments)
    if (next === undefined) return
    const { gateway, message } = next
    const { ownId, peers } = this.#options
    if (gateway === ownId) this.#deliver(nodeId, message)
    else peers.send(gateway, 'relay.assign', { nodeId, ...message })
  }

  /** On the leader: the node's next heartbeat is answered that it has to open a new one. */
  endSession(nodeId: NodeId): void {
    this.#leaderSessions.end(nodeId)
  }

  /** Another leader, or none: sessions are to be opened again. */
  leaderChanged(): void {
    const { ownId, peers, local } = this.#options
    this.#leaderSessions.clear()
    for (const [nodeId, session] of this.#attached) {
      if (nodeId === ownId) local.moved()
      else peers.send(nodeId, 'session.moved', { session })
    }
  }

  /** Sends a message to every node whose gateway is this manager. */
  sendToAll(kind: string, body: unknown): void {
    const { ownId, peers } = this.#options
    const others = [...this.#attached.keys()].filter((nodeId) => nodeId !== ownId)
    peers.sendToAll(others, kind, body)
  }

  /** No connection to the node is left; its session may come back elsewhere. */
  detach(nodeId: NodeId): void {
    this.#attached.delete(nodeId)
  }

  #relay(to: NodeId, kind: string, body: unknown): Promise<unknown> {
    return this.#options.peers.request(to, kind, body, { timeoutMs: relayTimeoutMs })
  }

  /** Sends it to the leader, or does it here if that is us. */
  #atLeader<T>(here: () => T, there: (leaderId: NodeId) => Promise<T>): T | Promise<T> {
    const leader = this.#options.leader()
    if (leader.type === 'self') return here()
    if (leader.type === 'other') return there(leader.nodeId)
    throw new CodedError('no-leader', 'no manager leads at present')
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
    throw new CodedError('no-leader', 'this manager does not lead')
  }

  /** What nodes ask their gateway. */
  #nodeRequests(): Readonly<Record<string, RequestHandler>> {
    const checkOpens = createLimit(this.#options.clock, opensOfNode)
    return {
      'session.open': {
        from: anybody,
        handle: async (peer, body) => {
          checkOpens(peer.nodeId)
          return this.open(peer.nodeId, readSessionOpen(body), peer.certificate.role)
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
    }
  }

  /** What gateways ask the leader. */
  #relayRequests(): Readonly<Record<string, RequestHandler>> {
    return {
      'relay.open': {
        from: managers,
        handle: async (peer, body) => {
          await this.#waitToOpen()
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
          // What is passed over here it sends again when it opens its next session.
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
