// The node's side of its session with the managers. A node has one session at a time. If the node
// is itself a voting manager, it opens the session with that local manager. The node switches to
// another manager immediately if the current manager disconnects or does not respond in time.
//
//   choose a manager --> open --> heartbeats --lost, leader changed, missed message--> choose again
//        ^                |fails
//        '--- pause <-----'

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { heartbeatPauseMs } from '../../core/dispatch/heartbeat-slot.ts'
import { slowMsOf } from '../../core/dispatch/liveness.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { TaskReport } from '../../core/object/task.ts'
import type { NodeVolumes } from '../../core/object/volume/volume.ts'
import { Backoff, stableMsMin } from '../../net/base/backoff.ts'
import type { MessageHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { readTableChange, type TableChange } from '../../net/secure/signed-table.ts'
import { field, text } from '../../net/wire/check.ts'
import {
  type HeartbeatReply,
  readAssign,
  readHeartbeatReply,
  readWelcome,
  type SessionAssign,
  type SessionOpen,
  type SessionReport,
  type SessionWelcome,
} from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import { hostTimeMs } from '../base/date-watch.ts'
import { ClockReporter } from './clock-reporter.ts'
import { GatewayChoice } from './gateway-choice.ts'

/**
 * The session router of the manager in this process. A worker on a manager node uses this router
 * directly, without a network connection.
 */
interface LocalRouter {
  open(nodeId: NodeId, open: SessionOpen): Promise<SessionWelcome>
  heartbeat(nodeId: NodeId, session: string): HeartbeatReply | Promise<HeartbeatReply>
  report(nodeId: NodeId, report: SessionReport): void
  leave(nodeId: NodeId, isShutDown: boolean): Promise<void>
}

export interface SessionClientOptions {
  readonly ownId: NodeId
  readonly peers: Pick<
    Peers,
    'send' | 'request' | 'peer' | 'heard' | 'deliveredBytes' | 'isReceiving' | 'revive'
  >
  /** Returns the IDs of the managers, in any order. */
  readonly managers: () => readonly NodeId[]
  /** Returns this node's session router, or undefined if this node is not a manager. */
  readonly router: () => LocalRouter | undefined
  /** Reports whether this node's manager has no vote, so that it may lack the cluster state. */
  readonly isLearner?: () => boolean
  /**
   * Returns the contents of the request that opens a session, or undefined if they are not known
   * yet.
   */
  readonly openRequest: () => Omit<SessionOpen, 'session' | 'sentAtMs'> | undefined
  readonly onWelcome: (welcome: SessionWelcome) => void
  readonly onAssign: (assignments: Assignments) => void
  readonly onTable: (change: TableChange) => void
  /**
   * Called when the session opens or is lost. `silentMs` is the time since the last acknowledged
   * heartbeat was sent.
   */
  readonly onReached: (isReached: boolean, silentMs: number) => void
  /**
   * Called when a leader with a quorum has responded to a message sent at `sentAtMs`
   * (Clock.bootMs).
   */
  readonly onLease: (sentAtMs: number, heartbeatMs: number) => void
  /**
   * Called when a manager rejects this node's identity. `isFinal` means that the rejection is
   * authoritative. This is the case if the leader sent it, or if two agents are using this node's
   * identity.
   */
  readonly onRefused: (manager: NodeId, error: CodedError, isFinal: boolean) => void
  /**
   * Called when a session could not be opened or was lost. The next attempt follows within two
   * seconds.
   */
  readonly onFailed?: (error: CodedError) => void
  readonly clock: Clock
  readonly log: Log
}

interface Session {
  readonly id: string
  readonly gateway: NodeId
  /** True if the session moves to this node's manager as soon as that manager votes. */
  readonly isInterim: boolean
  seq: number
  /**
   * Task status reports that were produced while the session was opening. They are held back
   * because the leader drops reports for unknown sessions.
   */
  heldReports: Map<TaskId, TaskReport> | undefined
  heldVolumes?: NodeVolumes
  /** True if the session was abandoned because an assignment was lost. */
  hasGap?: true
}

/**
 * The time at which a message was sent, on two clocks. The lease uses a clock that keeps running
 * while the machine is suspended. The round-trip time uses a clock that stops while the machine is
 * suspended.
 */
interface SentAt {
  readonly bootMs: number
  readonly steadyMs: number
}

const openTimeoutMs = 4_000
/**
 * The maximum number of times that the timeout for opening a session is doubled after failures.
 * Longer timeouts are needed because a manager responds slowly when a thousand nodes connect at
 * once.
 */
const openDoublingsMax = 2
const backoffLimits = { firstMs: 50, maxMs: 2_000 }
/**
 * A manager must be silent for at least this long before the node switches to another manager. This
 * is half of the default time after which a silent node is marked as down, which leaves the other
 * half for the switch.
 */
const silenceMsMin = 1_500
/**
 * On a slow network, the timeout for a silent manager is the recent round-trip time multiplied by
 * this factor.
 */
const silenceRoundTrips = 4
/**
 * Timers run before sockets are read. If this agent has stalled, it takes this long to read what the
 * manager has sent in the meantime.
 */
const rereadMs = 100
/** The timeout for a heartbeat response while other data is still arriving from the manager. */
const heartbeatTimeoutMs = 10_000
/**
 * A heartbeat that is sent at least this late is logged, because the delay shows that the agent or
 * its machine stalled.
 */
const lateMsMin = 500
/**
 * If the manager has announced new assignments and they do not arrive within this many heartbeats,
 * they are considered lost.
 */
const gapHeartbeats = 10

const readMovedSession = field('moved', 'session', text(64))

export class SessionClient {
  readonly #options: SessionClientOptions
  readonly #date: ClockReporter
  #isClosed = false
  #session: Session | undefined
  #isOpen = false
  /** Interrupts the current wait. */
  #endWait = (): void => {}
  /** The number of failures since a session was last opened. */
  #failures = 0
  readonly #backoff: Backoff
  /** The time at which the last acknowledged heartbeat was sent (Clock.bootMs). */
  #answeredAtMs: number
  #roundTripMs = 0
  /** The extra time that the leader allows this machine. The node's own timeouts grow with it. */
  #slowMs = 0
  readonly #choice = new GatewayChoice()
  /** Abandons the attempt to open a session, if one is in progress. */
  #abandonOpen = (): void => {}

  constructor(options: SessionClientOptions) {
    this.#options = options
    this.#backoff = new Backoff(backoffLimits, options.clock)
    this.#date = new ClockReporter(options.clock)
    this.#answeredAtMs = options.clock.bootMs()
  }

  readonly handlers: { readonly messages: Readonly<Record<string, MessageHandler>> } = {
    messages: {
      'session.assign': {
        from: ['manager', 'newcomer'],
        handle: (peer, body) => {
          if (this.#session?.gateway === peer.nodeId) this.assign(readAssign(body))
        },
      },
      'session.moved': {
        from: ['manager', 'newcomer'],
        handle: (peer, body) => {
          const id = readMovedSession(body)
          const isCurrent = this.#session?.gateway === peer.nodeId && this.#session.id === id
          // A manager also sends this message if it had no leader when this node last asked it. A
          // node without a session then returns to that manager, instead of waiting for another
          // manager that may be dead.
          const isInvited = !this.#isOpen && this.#options.managers().includes(peer.nodeId)
          if (!isCurrent && !isInvited) return
          this.#choice.noteAlive(peer.nodeId)
          this.moved()
        },
      },
      'session.table': {
        from: ['manager', 'newcomer'],
        handle: (peer, body) => {
          // Accept changes to the member table only from the manager that holds the session.
          // Another node could otherwise disrupt the session, because a change that cannot be
          // applied forces this node to open a new session.
          if (this.#session?.gateway === peer.nodeId) this.#options.onTable(readTableChange(body))
        },
      },
    },
  }

  get isOpen(): boolean {
    return this.#isOpen
  }

  /** The time since any manager last responded. It is undefined while the session is open. */
  get cutOffMs(): number | undefined {
    return this.#isOpen ? undefined : Math.round(this.#options.clock.bootMs() - this.#answeredAtMs)
  }

  /** The manager that holds the session. */
  get gateway(): NodeId | undefined {
    return this.#isOpen ? this.#session?.gateway : undefined
  }

  /** Starts connecting to a manager. */
  start(): void {
    void this.#run()
  }

  assign(message: SessionAssign): void {
    const session = this.#session
    if (session?.id !== message.session) return
    if (message.seq !== session.seq + 1) {
      const { log } = this.#options
      log('warn', 'session.gap', { expected: session.seq + 1, came: message.seq })
      session.hasGap = true
      this.#session = undefined
      this.#endWait()
      return
    }
    session.seq = message.seq
    this.#options.onAssign(message.assignments)
  }

  /**
   * Handles a change of leader or of this node's role. An attempt that is in progress is abandoned,
   * because it may be waiting for the old leader or on an old connection.
   */
  moved(): void {
    this.renew()
    this.#abandonOpen()
  }

  /**
   * Opens a new session. Call it when the information that the node sends to open a session has
   * changed.
   */
  renew(): void {
    this.#choice.reset()
    this.#backoff.reset()
    this.#failures = 0
    this.#session = undefined
    this.#endWait()
  }

  /**
   * Sends status reports. Without a session they are dropped, because all reports are sent again
   * when a new session opens.
   */
  report(reports: readonly TaskReport[], volumes?: NodeVolumes): void {
    const session = this.#session
    if (session === undefined) return
    if (session.heldReports === undefined) {
      this.#sendReports(session, reports, volumes)
      return
    }
    for (const report of reports) session.heldReports.set(report.id, report)
    if (volumes !== undefined) session.heldVolumes = volumes
  }

  /**
   * Handles a lost connection to another node. The session is closed if that node is the manager
   * that holds the session.
   */
  peerDown(nodeId: NodeId, error?: CodedError): void {
    if (this.#session?.gateway !== nodeId) return
    this.#lose(nodeId, 'the connection was closed')
    // A manager that has revoked this node's key is alive, which the others may not be.
    if (error?.code === 'not-a-member') this.#choice.noteAlive(nodeId)
    this.#endWait()
  }

  /**
   * Notifies the managers that this node is leaving permanently or shutting down. Throws the
   * manager's error.
   */
  async leave({ isShutDown = false } = {}): Promise<void> {
    const gateway = this.#session?.gateway ?? this.#chooseGateway()
    // Close the client first, so that it does not open a new session after leaving.
    this.#session = undefined
    this.close()
    if (gateway === undefined)
      throw new CodedError('unavailable', 'this node does not know of any manager')
    const { ownId, peers } = this.#options
    const router = this.#ownRouter(gateway)
    if (router !== undefined) await router.leave(ownId, isShutDown)
    else await peers.request(gateway, 'session.leave', { isShutDown }, { timeoutMs: openTimeoutMs })
  }

  close(): void {
    this.#isClosed = true
    this.#endWait()
  }

  async #run(): Promise<void> {
    while (!this.#isClosed) await this.#runSession()
  }

  /** Chooses a manager and holds a session with it until the session fails. */
  async #runSession(): Promise<void> {
    const gateway = this.#chooseGateway()
    if (gateway === undefined || this.#options.openRequest() === undefined) {
      await this.#wait(backoffLimits.maxMs)
      return
    }
    let session: Session | undefined
    try {
      const opening = this.#open(gateway)
      session = this.#session
      const welcome = await opening
      if (welcome === undefined || session === undefined || this.#session !== session) return
      this.#opened(session, welcome)
      await this.#hold(session, welcome.heartbeatMs)
    } catch (error) {
      if (this.#isClosed) return
      if (!(error instanceof CodedError)) throw error
      // This session was already abandoned, so its failure must not affect the next one.
      if (this.#session !== session) return
      await this.#failed(gateway, error)
    } finally {
      if (session?.hasGap) await this.#wait(this.#backoff.nextMs())
    }
  }

  #chooseGateway(): NodeId | undefined {
    const { ownId, peers, router, clock } = this.#options
    return this.#choice.choose({
      own: router() === undefined || this.#isOwnSkipped() ? undefined : ownId,
      others: this.#otherManagers(),
      isConnected: (id) => peers.peer(id) !== undefined,
      random: clock.randomBytes(1)[0] ?? 0,
    })
  }

  /** A promotion may take arbitrarily long, so the session must not depend on it. */
  #isOwnSkipped(): boolean {
    return this.#options.isLearner?.() === true && this.#otherManagers().length > 0
  }

  #otherManagers(): readonly NodeId[] {
    return this.#options.managers().filter((id) => id !== this.#options.ownId)
  }

  #ownRouter(gateway: NodeId): LocalRouter | undefined {
    return gateway === this.#options.ownId ? this.#options.router() : undefined
  }

  async #open(gateway: NodeId): Promise<SessionWelcome | undefined> {
    const { clock, openRequest } = this.#options
    const early = openRequest()
    if (early === undefined) return undefined
    this.#slowMs = slowMsOf(early.startCpuMs ?? 0)
    const id = Buffer.from(clock.randomBytes(8)).toString('hex')
    const heldReports = new Map<TaskId, TaskReport>()
    this.#session = { id, gateway, isInterim: this.#isOwnSkipped(), seq: 0, heldReports }
    let sent: SentAt | undefined
    // Build the request only after the connection is open, so that the request is up to date. A
    // task may exit and be restarted locally while the node is dialing. A request that was built
    // earlier would report that task as exited, and the managers would replace the task.
    const welcome = await this.#requestOpen(gateway, () => {
      sent = this.#now()
      heldReports.clear()
      const request = openRequest() ?? early
      return { session: id, sentAtMs: hostTimeMs(clock), clock: this.#date.read(), ...request }
    })
    if (this.#session?.id === id && sent !== undefined)
      this.#answered(sent, welcome, welcome.heartbeatMs)
    return welcome
  }

  async #requestOpen(gateway: NodeId, request: () => SessionOpen): Promise<SessionWelcome> {
    const { ownId, peers } = this.#options
    const router = this.#ownRouter(gateway)
    const { promise, resolve, reject } = Promise.withResolvers<SessionWelcome>()
    this.#abandonOpen = () => reject(new CodedError('unavailable', 'the leader has changed'))
    if (router !== undefined) {
      router.open(ownId, request()).then(resolve, reject)
      return promise
    }
    const timeoutMs =
      (openTimeoutMs + this.#slowMs) * 2 ** Math.min(this.#failures, openDoublingsMax)
    const done = new AbortController()
    peers
      .request(gateway, 'session.open', request, { timeoutMs, signal: done.signal })
      .then(readWelcome)
      .then(resolve, reject)
    const stop = this.#isWorthWaitingFor(gateway)
      ? undefined
      : this.#watchSilence(gateway, this.#silenceMs(), reject)
    try {
      return await promise
    } finally {
      stop?.()
      done.abort()
    }
  }

  /**
   * Reports whether the node waits for the whole timeout if this manager sends nothing. After a
   * failure, several managers may be dead, so the node moves on early if another manager is a better
   * prospect. A connection that is being dialed continues to open in the background.
   */
  #isWorthWaitingFor(gateway: NodeId): boolean {
    if (this.#failures === 0) return true
    const others = this.#otherManagers().filter((id) => id !== gateway)
    const isConnected = this.#options.peers.peer(gateway) !== undefined
    return others.every((id) => isConnected && this.#choice.hasFailed(id))
  }

  /** Returns how long a manager may be silent before the node switches to another manager. */
  #silenceMs(): number {
    return Math.max(silenceMsMin + this.#slowMs / 2, silenceRoundTrips * this.#roundTripMs)
  }

  #opened(session: Session, welcome: SessionWelcome): void {
    const { onWelcome, onReached, log } = this.#options
    this.#failures = 0
    this.#choice.noteAlive(session.gateway)
    const reports = [...(session.heldReports?.values() ?? [])]
    const { heldVolumes } = session
    session.heldReports = undefined
    if (reports.length > 0 || heldVolumes !== undefined) {
      this.#sendReports(session, reports, heldVolumes)
    }
    onWelcome(welcome)
    if (this.#isOpen) return
    this.#isOpen = true
    log('info', 'session.open', { manager: session.gateway })
    onReached(true, 0)
  }

  async #failed(gateway: NodeId, error: CodedError): Promise<void> {
    const { onRefused, log } = this.#options
    const refusal = refusalIn(error)
    if (refusal !== undefined) onRefused(gateway, refusal, refusal.detail['isExpelled'] === true)
    // `onRefused` renews the session if the node has another key to present to the same manager.
    const hasOtherKey = refusal !== undefined && this.#session === undefined
    if (this.#failures === 0 && !this.#isOpen) {
      log('info', 'session.refused', { manager: gateway, reason: error.message })
    }
    this.#lose(gateway, error)
    if (hasOtherKey) this.#choice.noteAlive(gateway)
    this.#options.onFailed?.(error)
    if (error.code === 'timeout') void this.#revive(gateway)
    this.#failures++
    await this.#wait(this.#backoff.nextMs())
  }

  /** Returns to a silent manager as soon as it responds on a new connection. */
  async #revive(gateway: NodeId): Promise<void> {
    if (!(await this.#options.peers.revive(gateway)) || this.#isOpen) return
    this.#choice.noteAlive(gateway)
    this.moved()
  }

  #lose(gateway: NodeId, error: unknown): void {
    const { onReached, clock, log } = this.#options
    this.#session = undefined
    this.#choice.noteFailure(gateway)
    if (!this.#isOpen) return
    this.#isOpen = false
    log('info', 'session.lost', { manager: gateway, reason: reasonOf(error) })
    onReached(false, clock.bootMs() - this.#answeredAtMs)
  }

  /**
   * Sends heartbeats until the session fails or is replaced. It does not wait for one response
   * before sending the next heartbeat.
   */
  async #hold(session: Session, heartbeatMs: number): Promise<void> {
    const { peers, clock, log } = this.#options
    let failure: unknown
    const stableAtMs = clock.steadyMs() + stableMsMin
    let complete = { seq: 0, atMs: clock.steadyMs() }
    // The ideal time at which the last heartbeat should have been sent. Later heartbeats are
    // aligned with this time, so that they arrive when the leader wakes up for other work.
    let slotAtMs: number | undefined
    const sendHeartbeat = async (): Promise<void> => {
      const sent = this.#now()
      const pulse = await this.#heartbeat(session, heartbeatMs)
      this.#answered(sent, pulse, heartbeatMs)
      if (this.#session === session && session.isInterim && !this.#isOwnSkipped()) this.renew()
      if (clock.steadyMs() >= stableAtMs) this.#backoff.reset()
      slotAtMs = pulse.lateMs === undefined ? undefined : sent.steadyMs - pulse.lateMs
      if (session.seq >= pulse.seq || session.seq > complete.seq || peers.isReceiving()) {
        complete = { seq: session.seq, atMs: clock.steadyMs() }
      } else if (clock.steadyMs() - complete.atMs > gapHeartbeats * heartbeatMs) {
        throw new CodedError('unavailable', 'assignments were lost in transit')
      }
    }
    while (this.#session === session && failure === undefined) {
      const nowMs = clock.steadyMs()
      const pauseMs =
        slotAtMs === undefined ? heartbeatMs : heartbeatPauseMs(nowMs, slotAtMs, heartbeatMs)
      if (!(await this.#wait(pauseMs)) || this.#session !== session) break
      const lateMs = Math.round(clock.steadyMs() - nowMs - pauseMs)
      if (lateMs >= lateMsMin) log('info', 'heartbeat.late', { lateMs })
      if (this.#date.isDue()) this.#sendReports(session, [], undefined)
      sendHeartbeat().catch((error: unknown) => {
        failure ??= error
        if (this.#session === session) this.#endWait()
      })
    }
    if (this.#session === session && failure !== undefined) throw failure
  }

  /**
   * Sends one heartbeat. The node does not switch to another manager if the response is late only
   * because the connection is busy.
   */
  async #heartbeat({ gateway, id }: Session, heartbeatMs: number): Promise<HeartbeatReply> {
    const { ownId, peers } = this.#options
    const silenceMs = Math.max(this.#silenceMs(), heartbeatMs)
    const router = this.#ownRouter(gateway)
    if (router !== undefined) return router.heartbeat(ownId, id)
    const timeoutMs = Math.max(heartbeatTimeoutMs, silenceMs)
    const { promise, resolve, reject } = Promise.withResolvers<unknown>()
    peers.request(gateway, 'session.beat', { session: id }, { timeoutMs }).then(resolve, reject)
    const stop = this.#watchSilence(gateway, silenceMs, reject)
    try {
      return readHeartbeatReply(await promise)
    } finally {
      stop()
    }
  }

  /**
   * Calls `onSilence` if no data at all arrives from the manager for `ms` milliseconds. Returns a
   * function that stops watching.
   *
   * If the cluster has only one manager, its TCP acknowledgements count as data. A new session could
   * only go to the same busy manager, and would cost it much more than a late heartbeat.
   */
  #watchSilence(gateway: NodeId, ms: number, onSilence: (error: CodedError) => void): () => void {
    const { peers, clock } = this.#options
    const isOnlyManager = this.#options.managers().length === 1
    const countHeard = (): number =>
      peers.heard(gateway) + (isOnlyManager ? peers.deliveredBytes(gateway) : 0)
    let heard = countHeard()
    let cancel: () => void
    const lookAfter = (waitMs: number): void => {
      const dueMs = clock.steadyMs() + waitMs
      cancel = clock.after(waitMs, () =>
        look(waitMs === ms && clock.steadyMs() - dueMs >= rereadMs),
      )
    }
    const look = (wasStalled: boolean): void => {
      const before = heard
      heard = countHeard()
      if (heard !== before) lookAfter(ms)
      else if (wasStalled) lookAfter(rereadMs)
      else {
        const text = `no message from manager ${gateway} within ${Math.round(ms) / 1_000} s`
        onSilence(new CodedError('timeout', text))
      }
    }
    lookAfter(ms)
    return () => cancel()
  }

  #now(): SentAt {
    const { clock } = this.#options
    return { bootMs: clock.bootMs(), steadyMs: clock.steadyMs() }
  }

  #answered(sent: SentAt, answer: HeartbeatReply | SessionWelcome, heartbeatMs: number): void {
    const { clock, onLease } = this.#options
    this.#answeredAtMs = Math.max(this.#answeredAtMs, sent.bootMs)
    this.#roundTripMs += (clock.steadyMs() - sent.steadyMs - this.#roundTripMs) / 4
    if (answer.isQuorate) onLease(sent.bootMs, heartbeatMs)
  }

  #sendReports(
    { id, gateway }: Session,
    reports: readonly TaskReport[],
    volumes: NodeVolumes | undefined,
  ): void {
    const { ownId, peers, clock } = this.#options
    const router = this.#ownRouter(gateway)
    const own = volumes === undefined ? {} : { volumes }
    const date = this.#date.isDue() ? { clock: this.#date.read() } : {}
    const message = { session: id, reports, ...own, ...date, sentAtMs: hostTimeMs(clock) }
    if (router !== undefined) router.report(ownId, message)
    else peers.send(gateway, 'session.report', message)
  }

  /** Waits for `ms` milliseconds. Resolves with false if the wait was interrupted. */
  #wait(ms: number): Promise<boolean> {
    if (this.#isClosed) return Promise.resolve(false)
    return new Promise((resolve) => {
      const cancel = this.#options.clock.after(ms, () => resolve(true))
      this.#endWait = () => {
        cancel()
        resolve(false)
      }
    })
  }
}

/**
 * Returns the error with which a manager rejected this node's identity, if any. It also searches
 * the causes of a failed dial.
 */
function refusalIn(error: CodedError): CodedError | undefined {
  for (let each: unknown = error; each instanceof CodedError; each = each.cause) {
    if (each.code === 'not-a-member' || each.detail['isExpelled'] === true) return each
  }
  return undefined
}
