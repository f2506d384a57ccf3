// Session client: a node's end of its session. It holds one with some manager, its own first if it is
// one itself, and moves to another at once when that one goes, or does not answer in time.
//
//   choose a manager --> open --> open, heartbeats --lost, moved, a gap--> choose again
//        ^                |fails
//        '--- pause <-----'

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { heartbeatPauseMs } from '../../core/dispatch/heartbeat-slot.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { TaskReport } from '../../core/object/task.ts'
import type { NodeVolumes } from '../../core/object/volume.ts'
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

/** The manager in this process. On a manager, the worker holds its session without a connection. */
interface LocalRouter {
  open(nodeId: NodeId, open: SessionOpen): Promise<SessionWelcome>
  heartbeat(nodeId: NodeId, session: string): HeartbeatReply | Promise<HeartbeatReply>
  report(nodeId: NodeId, report: SessionReport): void
  leave(nodeId: NodeId, isShutDown: boolean): Promise<void>
}

export interface SessionClientOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'send' | 'request' | 'peer' | 'heard' | 'isReceiving'>
  /** The managers, in any order. */
  readonly managers: () => readonly NodeId[]
  /** This node's own router while it is a manager. */
  readonly router: () => LocalRouter | undefined
  /** What to open with; undefined while it is not known yet. */
  readonly openRequest: () => Omit<SessionOpen, 'session' | 'sentAtMs'> | undefined
  readonly onWelcome: (welcome: SessionWelcome) => void
  readonly onAssign: (assignments: Assignments) => void
  readonly onTable: (change: TableChange) => void
  /** `silentMs`: how long ago the last heartbeat left that was answered. */
  readonly onReached: (isReached: boolean, silentMs: number) => void
  /** The cluster has answered, as of what left at that time (Clock.bootMs). */
  readonly onLease: (sentAtMs: number, heartbeatMs: number) => void
  /**
   * A manager does not take this node for what it says it is. `isFinal`: the leader has said so, or
   * it was told that this node runs twice.
   */
  readonly onRefused: (manager: NodeId, error: CodedError, isFinal: boolean) => void
  /** A session could not be opened, or is lost; the next try follows within two seconds. */
  readonly onFailed?: () => void
  readonly clock: Clock
  readonly log: Log
}

interface Session {
  readonly id: string
  readonly gateway: NodeId
  seq: number
  /** Reports that came while it is being opened: they count only once the leader knows of the session. */
  heldReports: Map<TaskId, TaskReport> | undefined
  heldVolumes?: NodeVolumes
}

/** A lease counts the time that the machine sleeps, a round trip does not. */
interface SentAt {
  readonly bootMs: number
  readonly steadyMs: number
}

const openTimeoutMs = 4_000
/** It is doubled so often: a manager that a thousand nodes ask at once answers, but late. */
const openDoublingsMax = 2
const pauseMsMin = 50
const pauseMsMax = 2_000
/** Half of the usual grace: time is left to open with another manager. */
const silenceMsMin = 1_500
/** On a slow link: so many round trips, as they were lately. */
const silenceRoundTrips = 4
/** A manager from which other things come may be so late with its answer. */
const heartbeatTimeoutMs = 10_000
/** A heartbeat that leaves so much too late is told: something has held up this agent, or its machine. */
const lateMsMin = 500
/** Without any assignment for so many heartbeats, those that are missing are lost. */
const gapHeartbeats = 10

const readMovedSession = field('moved', 'session', text(64))

export class SessionClient {
  readonly #options: SessionClientOptions
  #isClosed = false
  #session: Session | undefined
  #isOpen = false
  /** Ends the present wait. */
  #endWait = (): void => {}
  #failures = 0
  /** When the last heartbeat left that was answered (Clock.bootMs). */
  #answeredAtMs: number
  #roundTripMs = 0
  /** The last gateway that failed, which is not tried first. */
  #avoided: NodeId | undefined

  constructor(options: SessionClientOptions) {
    this.#options = options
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
          if (this.#session?.gateway === peer.nodeId && this.#session.id === id) this.moved()
        },
      },
      'session.table': {
        from: ['manager', 'newcomer'],
        handle: (peer, body) => {
          // One that does not fit makes us open anew, so only the gateway may send it.
          if (this.#session?.gateway === peer.nodeId) this.#options.onTable(readTableChange(body))
        },
      },
    },
  }

  get isOpen(): boolean {
    return this.#isOpen
  }

  /** For how long no manager has answered; undefined while the session is open. */
  get cutOffMs(): number | undefined {
    return this.#isOpen ? undefined : Math.round(this.#options.clock.bootMs() - this.#answeredAtMs)
  }

  /** The manager that the session is held with. */
  get gateway(): NodeId | undefined {
    return this.#isOpen ? this.#session?.gateway : undefined
  }

  /** Begins to look for a manager. */
  start(): void {
    void this.#run()
  }

  assign(message: SessionAssign): void {
    const session = this.#session
    if (session?.id !== message.session) return
    if (message.seq !== session.seq + 1) {
      const { log } = this.#options
      log('warn', 'session.gap', { expected: session.seq + 1, came: message.seq })
      this.#session = undefined
      this.#endWait()
      return
    }
    session.seq = message.seq
    this.#options.onAssign(message.assignments)
  }

  moved(): void {
    this.renew()
  }

  /** What the session was opened with has changed: opens it again. */
  renew(): void {
    this.#avoided = undefined
    this.#failures = 0
    this.#session = undefined
    this.#endWait()
  }

  /** Drops reports while there is no session: the next one opens with all of them. */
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

  /** The gateway is gone, perhaps. */
  peerDown(nodeId: NodeId): void {
    if (this.#session?.gateway !== nodeId) return
    this.#lose(nodeId, 'its connection has ended')
    this.#endWait()
  }

  /** Says good-bye: for good, or until this machine is on again. Throws what the managers say. */
  async leave({ isShutDown = false } = {}): Promise<void> {
    const gateway = this.#session?.gateway ?? this.#chooseGateway()
    // Who has said good-bye does not open again.
    this.#session = undefined
    this.close()
    if (gateway === undefined) throw new CodedError('unavailable', 'no manager is known')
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

  /** Chooses a manager, and holds a session with it as long as it is good. */
  async #runSession(): Promise<void> {
    const gateway = this.#chooseGateway()
    if (gateway === undefined || this.#options.openRequest() === undefined) {
      await this.#wait(pauseMsMax)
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
      // It was given up meanwhile: what became of it says nothing of the next one.
      if (this.#session !== session) return
      await this.#failed(gateway, error)
    }
  }

  /** The node's own manager first, then any that is connected. */
  #chooseGateway(): NodeId | undefined {
    const { ownId, peers, clock } = this.#options
    const managers = this.#options.managers().filter((id) => id !== ownId)
    const isOwn = this.#options.router() !== undefined
    const all = isOwn ? [ownId, ...managers] : managers
    if (all.length === 0) return undefined
    const others = all.filter((id) => id !== this.#avoided)
    const candidates = others.length > 0 ? others : all
    if (isOwn && candidates.includes(ownId)) return ownId
    const connected = candidates.filter((id) => peers.peer(id) !== undefined)
    const from = connected.length > 0 ? connected : candidates
    return from[(clock.randomBytes(1)[0] ?? 0) % from.length]
  }

  #ownRouter(gateway: NodeId): LocalRouter | undefined {
    return gateway === this.#options.ownId ? this.#options.router() : undefined
  }

  async #open(gateway: NodeId): Promise<SessionWelcome | undefined> {
    const { clock, openRequest } = this.#options
    const early = openRequest()
    if (early === undefined) return undefined
    const id = Buffer.from(clock.randomBytes(8)).toString('hex')
    const heldReports = new Map<TaskId, TaskReport>()
    this.#session = { id, gateway, seq: 0, heldReports }
    let sent: SentAt | undefined
    // Made when the connection stands, not when it is dialed: a task that ended meanwhile and was
    // restarted here would else be taken for one that has ended, and be replaced.
    const welcome = await this.#requestOpen(gateway, () => {
      sent = this.#now()
      heldReports.clear()
      return { session: id, sentAtMs: clock.nowMs(), ...(openRequest() ?? early) }
    })
    if (this.#session?.id === id && sent !== undefined)
      this.#answered(sent, welcome, welcome.heartbeatMs)
    return welcome
  }

  async #requestOpen(gateway: NodeId, request: () => SessionOpen): Promise<SessionWelcome> {
    const { ownId, peers } = this.#options
    const router = this.#ownRouter(gateway)
    if (router !== undefined) return router.open(ownId, request())
    const timeoutMs = openTimeoutMs * 2 ** Math.min(this.#failures, openDoublingsMax)
    return readWelcome(await peers.request(gateway, 'session.open', request, { timeoutMs }))
  }

  #opened(session: Session, welcome: SessionWelcome): void {
    const { onWelcome, onReached, log } = this.#options
    this.#failures = 0
    this.#avoided = undefined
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
    const { onRefused, clock, log } = this.#options
    const refusal = refusalIn(error)
    if (refusal !== undefined) onRefused(gateway, refusal, refusal.detail['isExpelled'] === true)
    if (this.#failures === 0 && !this.#isOpen) {
      log('info', 'session.refused', { manager: gateway, reason: error.message })
    }
    this.#lose(gateway, error)
    this.#options.onFailed?.()
    this.#failures++
    const mostMs = Math.min(pauseMsMax, pauseMsMin * 2 ** Math.min(this.#failures - 1, 10))
    const jitter = 0.5 + ((clock.randomBytes(1)[0] ?? 0) / 255) * 0.5
    await this.#wait(mostMs * jitter)
  }

  #lose(gateway: NodeId, error: unknown): void {
    const { onReached, clock, log } = this.#options
    this.#session = undefined
    this.#avoided = gateway
    if (!this.#isOpen) return
    this.#isOpen = false
    log('info', 'session.lost', { manager: gateway, reason: reasonOf(error) })
    onReached(false, clock.bootMs() - this.#answeredAtMs)
  }

  /** Sends heartbeats until the session is no good any more; does not wait for one answer before the next. */
  async #hold(session: Session, heartbeatMs: number): Promise<void> {
    const { peers, clock, log } = this.#options
    let failure: unknown
    let complete = { seq: 0, atMs: clock.steadyMs() }
    // When one would have had to leave, to come in the leader's slot.
    let slotAtMs: number | undefined
    const sendHeartbeat = async (): Promise<void> => {
      const sent = this.#now()
      const pulse = await this.#heartbeat(session, heartbeatMs)
      this.#answered(sent, pulse, heartbeatMs)
      slotAtMs = pulse.lateMs === undefined ? undefined : sent.steadyMs - pulse.lateMs
      if (session.seq >= pulse.seq || session.seq > complete.seq || peers.isReceiving()) {
        complete = { seq: session.seq, atMs: clock.steadyMs() }
      } else if (clock.steadyMs() - complete.atMs > gapHeartbeats * heartbeatMs) {
        throw new CodedError('unavailable', 'assignments were lost on the way')
      }
    }
    while (this.#session === session && failure === undefined) {
      const nowMs = clock.steadyMs()
      const pauseMs =
        slotAtMs === undefined ? heartbeatMs : heartbeatPauseMs(nowMs, slotAtMs, heartbeatMs)
      if (!(await this.#wait(pauseMs)) || this.#session !== session) break
      const lateMs = Math.round(clock.steadyMs() - nowMs - pauseMs)
      if (lateMs >= lateMsMin) log('info', 'heartbeat.late', { lateMs })
      sendHeartbeat().catch((error: unknown) => {
        failure ??= error
        if (this.#session === session) this.#endWait()
      })
    }
    if (this.#session === session && failure !== undefined) throw failure
  }

  /** A connection that is full makes the answer late, and is no reason to go elsewhere. */
  async #heartbeat({ gateway, id }: Session, heartbeatMs: number): Promise<HeartbeatReply> {
    const { ownId, peers } = this.#options
    const silenceMs = Math.max(silenceMsMin, heartbeatMs, silenceRoundTrips * this.#roundTripMs)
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

  /** Calls back when nothing at all has come from the manager for that long; returns how to stop. */
  #watchSilence(gateway: NodeId, ms: number, onSilence: (error: CodedError) => void): () => void {
    const { peers, clock } = this.#options
    let heard = peers.heard(gateway)
    const look = (): void => {
      const before = heard
      heard = peers.heard(gateway)
      if (heard !== before) cancel = clock.after(ms, look)
      else {
        const text = `no message from manager ${gateway} within ${ms / 1_000} s`
        onSilence(new CodedError('timeout', text))
      }
    }
    let cancel = clock.after(ms, look)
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
    const message = { session: id, reports, ...own, sentAtMs: clock.nowMs() }
    if (router !== undefined) router.report(ownId, message)
    else peers.send(gateway, 'session.report', message)
  }

  /** True if the whole time has passed. */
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

/** A manager's answer that this node is not, or no longer, what it says; also behind a failed dial. */
function refusalIn(error: CodedError): CodedError | undefined {
  for (let each: unknown = error; each instanceof CodedError; each = each.cause) {
    if (each.code === 'not-a-member' || each.detail['isExpelled'] === true) return each
  }
  return undefined
}
