// Leader sessions: the sessions of all nodes as the leader knows them, each with the manager that holds
// it, its gateway. They are forgotten when leadership changes; the nodes open them again.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { sinceSlotMs, slotSessionsMax } from '../../core/dispatch/heartbeat-slot.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { ManagerEvent } from '../../core/machine/manager.ts'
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
  /** True if the log knows the node. */
  readonly isKnown: (nodeId: NodeId) => boolean
  /** Hands an event to the manager machine. */
  readonly dispatch: (event: ManagerEvent) => void
  /** True on a leader that certainly has no successor yet. */
  readonly isQuorate: () => boolean
  /** How often nodes are to send a heartbeat. */
  readonly heartbeatMs: () => number
  /** A time at which Raft's heartbeat wakes this leader (Clock.steadyMs); undefined: it sends none. */
  readonly slotAtMs: () => number | undefined
  readonly clock: Pick<Clock, 'nowMs' | 'steadyMs'>
}

/** What the leader answers when a session is opened. */
export type Admission = Pick<SessionWelcome, 'heartbeatMs' | 'isQuorate'>

interface LeaderSession {
  readonly gateway: NodeId
  readonly id: string
  /** The start of its agent that has the session, and those that had it before. */
  readonly incarnation: string
  readonly earlier: readonly string[]
  /** Of the last assignment. */
  seq: number
}

/** Earlier starts of a node's agent that are remembered. */
const earlierMax = 8

export class LeaderSessions {
  readonly #options: LeaderSessionsOptions
  readonly #sessions = new Map<NodeId, LeaderSession>()

  constructor(options: LeaderSessionsOptions) {
    this.#options = options
  }

  /** It is the node's one session from now on. Throws not-found for no member, permission-denied. */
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
    const earlier = earlierStarts(this.#sessions.get(nodeId), nodeId, incarnation)
    this.#sessions.set(nodeId, { gateway, id, incarnation, earlier, seq: 0 })
    const { description, address, reports, volumes, sentAtMs, fault, manager, trustedKey } = open
    const { startCpuMs } = open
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
      ...defined({ volumes, fault, trustedKey, manager, startCpuMs }),
    })
    return { heartbeatMs: this.#options.heartbeatMs(), isQuorate: this.#options.isQuorate() }
  }

  /** Throws conflict for a session that is over. */
  heartbeat(nodeId: NodeId, id: string): HeartbeatReply {
    const seq = this.#heartbeat(nodeId, id)
    if (seq === undefined) {
      throw new CodedError('conflict', `node ${nodeId} has no such session with this manager`)
    }
    return { seq, isQuorate: this.#options.isQuorate(), lateMs: this.#lateMs() }
  }

  /** Those that a gateway has relayed together; -1 for a session that is over. */
  heartbeats(beats: RelayedHeartbeats['beats']): RelayedHeartbeatReplies {
    const seqs = beats.map(({ nodeId, session }) => this.#heartbeat(nodeId, session) ?? -1)
    return { seqs, isQuorate: this.#options.isQuorate(), lateMs: this.#lateMs() }
  }

  /** A report of a session that is over is dropped: the next one opens with all of them. */
  report(nodeId: NodeId, { session, ...report }: SessionReport): void {
    if (this.#sessions.get(nodeId)?.id !== session) return
    const { dispatch, clock } = this.#options
    dispatch({ type: 'reported', nowMs: clock.nowMs(), nodeId, ...report })
  }

  /** The node leaves the cluster, or is away for as long as its machine is off. */
  leave(nodeId: NodeId, isShutDown: boolean): void {
    const { dispatch, clock } = this.#options
    this.#sessions.delete(nodeId)
    const nowMs = clock.nowMs()
    dispatch({ type: 'sessionClosed', nowMs, nodeId, isLeaving: true, isShutDown })
  }

  /** The message that carries these assignments, and its gateway; undefined without a session. */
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

  /** The answer to the node's next heartbeat is that it has no such session. */
  end(nodeId: NodeId): void {
    this.#sessions.delete(nodeId)
  }

  clear(): void {
    this.#sessions.clear()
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

/**
 * The starts of this node's agent before this one. Throws permission-denied for one of them: a later
 * one has taken its place, so two agents run with one state folder.
 */
function earlierStarts(
  session: LeaderSession | undefined,
  nodeId: NodeId,
  incarnation: string,
): readonly string[] {
  if (session === undefined) return []
  const { earlier, incarnation: current } = session
  if (current === incarnation) return earlier
  if (!earlier.includes(incarnation)) return [...earlier, current].slice(-earlierMax)
  const text = `node ${nodeId} runs twice: a later start of its agent holds the session; if its state folder was copied, remove one of the two and let it join afresh`
  throw new CodedError('permission-denied', text, { detail: { isExpelled: true } })
}
