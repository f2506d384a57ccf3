// Holds the leader's record of each node's session, including which manager (the gateway) the node
// is connected to. The records are discarded when leadership changes, and the nodes then open new
// sessions.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { sinceSlotMs, slotSessionsMax } from '../../core/dispatch/heartbeat-slot.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { ManagerEvent } from '../../core/machine/manager.ts'
import { isRestarting } from '../../core/object/agent-restart.ts'
import type { NodeStatus } from '../../core/object/node.ts'
import type {
  HeartbeatReply,
  RelayedHeartbeatReplies,
  RelayedHeartbeats,
  SessionAssign,
  SessionOpen,
  SessionReport,
  SessionWelcome,
} from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'

export interface LeaderSessionsOptions {
  readonly ownId: NodeId
  /** Reports whether the node exists in the cluster state. */
  readonly isKnown: (nodeId: NodeId) => boolean
  /** Returns the node's status in the committed cluster state. */
  readonly statusOf: (nodeId: NodeId) => NodeStatus | undefined
  /** Passes an event to the manager state machine. */
  readonly dispatch: (event: ManagerEvent) => void
  /**
   * Reports whether this manager is the leader and is certain that no newer leader has been
   * elected.
   */
  readonly isQuorate: () => boolean
  /** Returns the interval at which nodes must send heartbeats. */
  readonly heartbeatMs: () => number
  /**
   * Returns one of the times (Clock.steadyMs) at which the leader wakes to send a Raft heartbeat.
   * Returns undefined if the leader sends no heartbeats.
   */
  readonly slotAtMs: () => number | undefined
  readonly clock: Pick<Clock, 'nowMs' | 'steadyMs' | 'sleep'>
}

/** The leader's response when a session is opened. */
export type Admission = Pick<SessionWelcome, 'heartbeatMs' | 'isQuorate'>

interface LeaderSession {
  readonly gateway: NodeId
  readonly id: string
  /** Identifies the run of the node's agent that opened the session. */
  readonly incarnation: string
  /** The sequence number of the last assignment message. */
  seq: number
}

/** How long the leader waits until a node's announcement of a restart is committed. */
const commitMsMax = 1_000
const pollMs = 10

export class LeaderSessions {
  readonly #options: LeaderSessionsOptions
  readonly #sessions = new Map<NodeId, LeaderSession>()
  /** For each restarting node, the run of its agent that announced the restart. */
  readonly #stopped = new Map<NodeId, string>()

  constructor(options: LeaderSessionsOptions) {
    this.#options = options
  }

  /**
   * Accepts a session, replacing the node's previous session. Throws `not-found` if the node is not
   * a member.
   */
  accept(
    nodeId: NodeId,
    open: SessionOpen,
    { gateway, isLocked }: { readonly gateway: NodeId; readonly isLocked: boolean },
  ): Admission {
    const { ownId, isKnown, dispatch, clock } = this.#options
    if (!isKnown(nodeId)) {
      const text = `node ${nodeId} is not a member of this cluster`
      throw new CodedError('not-found', text, { detail: { isExpelled: true } })
    }
    const { session: id, incarnation } = open
    // A request that the announcement has overtaken must not end the restart's grace period.
    if (this.#stopped.get(nodeId) === incarnation) {
      throw new CodedError('unavailable', `the agent of node ${nodeId} is stopping`)
    }
    this.#stopped.delete(nodeId)
    this.#sessions.set(nodeId, { gateway, id, incarnation, seq: 0 })
    const { description, address, reports, volumes, sentAtMs, fault, manager, trustedKey } = open
    const { startCpuMs, fleets } = open
    dispatch({
      type: 'sessionOpened',
      nowMs: clock.nowMs(),
      nodeId,
      incarnation,
      isLocal: nodeId === ownId,
      isLocked,
      description,
      address,
      reports,
      sentAtMs,
      ...defined({ clock: open.clock }),
      ...defined({ volumes, fault, trustedKey, manager, startCpuMs, fleets }),
    })
    return { heartbeatMs: this.#options.heartbeatMs(), isQuorate: this.#options.isQuorate() }
  }

  /** Handles a heartbeat. Throws `conflict` if the session is closed. */
  heartbeat(nodeId: NodeId, id: string): HeartbeatReply {
    const seq = this.#heartbeat(nodeId, id)
    if (seq === undefined) {
      throw new CodedError('conflict', `node ${nodeId} has no such session with this manager`)
    }
    return { seq, isQuorate: this.#options.isQuorate(), lateMs: this.#lateMs() }
  }

  /**
   * Handles a batch of heartbeats that a manager (the gateway) has relayed. The reply has one
   * sequence number for each heartbeat, and that number is -1 for a closed session.
   */
  heartbeats(beats: RelayedHeartbeats['beats']): RelayedHeartbeatReplies {
    const seqs = beats.map(({ nodeId, session }) => this.#heartbeat(nodeId, session) ?? -1)
    return { seqs, isQuorate: this.#options.isQuorate(), lateMs: this.#lateMs() }
  }

  /**
   * Handles a status report. A report for a closed session is dropped, because the node resends all
   * reports when it opens a new session.
   */
  report(nodeId: NodeId, { session, ...report }: SessionReport): void {
    if (this.#sessions.get(nodeId)?.id !== session) return
    const { dispatch, clock } = this.#options
    dispatch({ type: 'reported', nowMs: clock.nowMs(), nodeId, ...report })
  }

  /** Closes the session of a node that is leaving the cluster or whose machine is shutting down. */
  leave(nodeId: NodeId, isShutDown: boolean): void {
    const { dispatch, clock } = this.#options
    this.#sessions.delete(nodeId)
    const nowMs = clock.nowMs()
    dispatch({ type: 'sessionClosed', nowMs, nodeId, isLeaving: true, isShutDown })
  }

  /**
   * Closes the session of a node whose agent is restarting, and resolves when the node's new state
   * is committed. Throws `unavailable` if that takes too long. Throws `failed-precondition` if the
   * node is down, or if another run of its agent holds the session.
   */
  async restart(nodeId: NodeId, incarnation: string): Promise<void> {
    const { statusOf, dispatch, clock } = this.#options
    if ((this.#sessions.get(nodeId)?.incarnation ?? incarnation) !== incarnation) {
      const text = `another agent holds the session of node ${nodeId}`
      throw new CodedError('failed-precondition', text)
    }
    this.#sessions.delete(nodeId)
    this.#stopped.set(nodeId, incarnation)
    const nowMs = clock.nowMs()
    dispatch({ type: 'sessionClosed', nowMs, nodeId, isLeaving: true, isRestart: true })
    const deadlineMs = clock.steadyMs() + commitMsMax
    while (clock.steadyMs() < deadlineMs) {
      await clock.sleep(pollMs)
      const status = statusOf(nodeId)
      if (status === undefined || status.state === 'down') {
        throw new CodedError('failed-precondition', `node ${nodeId} is down or has been removed`)
      }
      if (isRestarting({ status })) return
    }
    throw new CodedError('unavailable', 'the managers have not recorded the restart in time')
  }

  /**
   * Returns the message for these task assignments, and the manager that relays messages to the
   * node. Returns undefined if the node has no session.
   */
  nextAssignment(
    nodeId: NodeId,
    assignments: Assignments,
  ): { readonly gateway: NodeId; readonly message: SessionAssign } | undefined {
    const session = this.#sessions.get(nodeId)
    if (session === undefined) return undefined
    session.seq++
    const { gateway, id, seq } = session
    return { gateway, message: { session: id, seq, assignments } }
  }

  /** Closes the session. The node finds out from the response to its next heartbeat. */
  end(nodeId: NodeId): void {
    this.#sessions.delete(nodeId)
  }

  clear(): void {
    this.#sessions.clear()
    this.#stopped.clear()
  }

  #lateMs(): number | undefined {
    const { slotAtMs, heartbeatMs, clock } = this.#options
    const atMs = this.#sessions.size > slotSessionsMax ? undefined : slotAtMs()
    if (atMs === undefined) return undefined
    return Math.floor(sinceSlotMs(clock.steadyMs(), atMs, heartbeatMs()))
  }

  #heartbeat(nodeId: NodeId, id: string): number | undefined {
    const session = this.#sessions.get(nodeId)
    if (session?.id !== id) return undefined
    const { ownId, dispatch, clock } = this.#options
    const { seq } = session
    if (nodeId !== ownId) dispatch({ type: 'heard', nowMs: clock.nowMs(), nodeId })
    return seq
  }
}
