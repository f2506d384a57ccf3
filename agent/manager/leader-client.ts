// Lets any manager serve clients by making one request to the leader. A command is executed on the
// leader. For a read, the manager asks the leader for the commit index, and serves the read locally
// once its own store has reached that index (ReadIndex, section 6.4 of the Raft thesis).
//
//   client --> manager --command-----> leader      responds after the commit
//          --> manager --read index--> leader      then the manager reads locally
//
// While there is no leader, commands and reads wait long enough for an election. A command that the
// leader may have received is never sent twice. A read fails without waiting if there has been no
// leader for a long time. The caller can then use `stale` to get the local state and its age.
//
// A leader that loses power or its link closes no connections. A read is therefore repeated as soon
// as the leader changes. A command cannot be repeated, so on a fast network it is sent only to a
// leader that has just responded.
//
// The views that this file returns are for users, so their times are times of day. The response to
// a read also carries the leader's clock, which a manager needs if it becomes the next leader.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { noLeader, noLeaderSentence } from '../../core/base/no-leader.ts'
import { hourMs } from '../../core/base/time.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { LeaderTime, WrongClock } from '../../core/object/node-clock.ts'
import { type Timeline, timeOfDay } from '../../core/object/timeline.ts'
import { datedViews } from '../../core/store/dated-view.ts'
import type { View } from '../../core/store/view.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers, RequestOptions } from '../../net/cluster/peers.ts'
import {
  anything,
  count,
  field,
  list,
  optional,
  struct,
  text,
  trusted,
} from '../../net/wire/check.ts'
import type { Clock } from '../base/clock.ts'
import { describeDelay, hasQuorum } from './delay-cause.ts'
import type { ManagerHost } from './manager-host.ts'
import type { Leader } from './session-router.ts'

export interface LeaderClientOptions {
  readonly host: Pick<
    ManagerHost,
    | 'submit'
    | 'readIndex'
    | 'applied'
    | 'appliedIndex'
    | 'view'
    | 'time'
    | 'wrongClocks'
    | 'dispatch'
    | 'delayFacts'
  >
  readonly peers: Pick<Peers, 'request' | 'peer' | 'isNear'>
  readonly leader: () => Leader
  /** On the leader, returns the Raft members that have responded recently. */
  readonly reachable: () => readonly string[]
  /** The time that this machine adds to its election timeout because it is slow. */
  readonly slowMs: number
  /** Returns the current election timeout, which is longer on metered links and busy managers. */
  readonly electionMs: () => number
  readonly clock: Clock
}

/** Timeouts for finding a leader and for receiving its response. */
const leaderMsMax = 5_000
const answerMsMax = 10_000
const indexMsMax = 3_000
/**
 * A slow machine adds this multiple of `slowMs` to the timeouts. An election starts after up to twice
 * the election timeout, and a split vote needs a second election.
 */
const slowFactor = 4
/** Limits the wait for a long election, because `agent status` expects a response within 20 s. */
const longElectionMsMax = 12_000
const pauseMs = 20
/** How long a response shows that the leader is alive. Back-to-back commands rely on it. */
const aliveMs = 50
/** How soon a manager asks for the leader's clock again, after a success and after a failure. */
const clockRefreshMs = hourMs
const clockRetryMs = 5_000

const readCommand = field(
  'body',
  'command',
  trusted<Command>(struct('command', { type: text(64) })),
)
const readAnswer = struct<CommandAnswer & { readonly index: number }>('answer', {
  id: text(64),
  warnings: list(String, 100),
  index: count(),
})

interface IndexReply {
  readonly reachable: readonly string[]
  readonly index: number
  /**
   * The times on the leader's cluster clock and wall clock. They are ignored unless both are
   * numbers.
   */
  readonly nowMs: unknown
  readonly wallMs: unknown
  /** These two fields are absent if the leader runs an older release. */
  readonly timeline?: Timeline
  readonly wrongClocks?: readonly WrongClock[]
}

const readIndexReply = struct<IndexReply>('reply', {
  reachable: list(String, 100),
  index: count(),
  nowMs: anything,
  wallMs: anything,
  timeline: optional(trusted<Timeline>(struct('timeline', { current: anything }))),
  wrongClocks: optional(trusted<readonly WrongClock[]>(anything)),
})

const lostCodes: readonly string[] = ['unavailable', 'timeout']

export class LeaderClient {
  readonly #options: LeaderClientOptions
  /** The time at which this manager lost its leader, or undefined while a leader is known. */
  #lostAtMs: number | undefined
  /**
   * The Raft members that the leader reported as reachable in its last response to a read request.
   */
  #reachable: readonly string[] | undefined
  #wrongClocks: readonly WrongClock[] = []
  readonly #datedView: (timeline: Timeline) => View
  #cancelRefresh: (() => void) | undefined
  /** Aborts the requests for the commit index when the leader changes. */
  #sameLeader = new AbortController()
  #respondedAtMs = -Infinity
  #isClosed = false

  constructor(options: LeaderClientOptions) {
    this.#options = options
    this.#lostAtMs = options.clock.steadyMs()
    this.#datedView = datedViews(options.host.view)
  }

  /**
   * Submits a command and resolves when it is committed. Throws the command's own error,
   * `no-leader`, `timeout` or `unavailable`.
   */
  submit(command: Command): Promise<CommandAnswer> {
    const { host, peers, clock } = this.#options
    const beganMs = clock.steadyMs()
    return this.#atLeader(
      () => host.submit(command),
      async (leaderId) => {
        const isSilent = clock.steadyMs() - this.#respondedAtMs > aliveMs
        if (isSilent && peers.isNear(leaderId)) await this.#requestIndex(leaderId)
        const request = { body: { command }, timeoutMs: this.#allow(answerMsMax) }
        const reply = await this.#request(leaderId, 'command', request)
        const { index, ...answer } = readAnswer(reply)
        // Wait until the local store has applied the write, so that the caller can read its own
        // write from this manager.
        await host.applied(index)
        return answer
      },
      () => beganMs,
    )
  }

  /**
   * Returns a view of the cluster state that includes everything committed before this call.
   * Normally the call fails immediately if there has been no leader for a long time. With
   * `isPatient`, it still waits for a leader, with the same timeout as a command.
   */
  read({ isPatient }: { readonly isPatient: boolean } = { isPatient: false }): Promise<View> {
    const { host, clock } = this.#options
    const beganMs = clock.steadyMs()
    return this.#atLeader(
      async () => {
        await host.readIndex()
        this.#reachable = this.#options.reachable()
        return this.#view
      },
      async (leaderId) => {
        const reply = await this.#requestIndex(leaderId)
        this.#reachable = reply.reachable
        this.#takeTime(reply)
        await host.applied(reply.index)
        return this.#view
      },
      () => (isPatient ? beganMs : Math.min(beganMs, this.#lostAtMs ?? beganMs)),
    )
  }

  /**
   * Returns the local view without contacting the leader. `ageMs` is how long there has been no
   * leader.
   */
  stale(): { readonly view: View; readonly ageMs: number } {
    const { clock } = this.#options
    const lostAtMs = this.#lostAtMs
    const ageMs = lostAtMs === undefined ? 0 : Math.round(clock.steadyMs() - lostAtMs)
    return { view: this.#view, ageMs }
  }

  /** Returns the `no-leader` error for a request that has waited too long. It names the cause. */
  lateError(): CodedError {
    const { host, leader } = this.#options
    const [{ type }, facts] = [leader(), host.delayFacts()]
    if (type === 'other') return slowLeader('it has not responded in time')
    if (!hasQuorum(facts)) return noLeader()
    const text =
      type === 'self'
        ? `the request took too long: ${describeDelay(facts)}`
        : `${noLeaderSentence} The election has not finished, because ${describeDelay(facts)}.`
    return new CodedError('no-leader', text)
  }

  get #view(): View {
    return this.#datedView(this.#options.host.time().timeline)
  }

  /** Returns the time in the cluster. Until a leader has reported it, this machine's date is used. */
  leaderTime(): LeaderTime {
    const { leader, host } = this.#options
    const { nowMs: clusterMs, wallMs: nowMs, timeline } = host.time()
    const { type } = leader()
    const reported = type === 'other' ? this.#wrongClocks : []
    return {
      nowMs,
      clusterMs,
      timeline,
      // The leader compares the clocks of all nodes, and most callers need only the time.
      get wrongClocks() {
        const wrong = type === 'self' ? host.wrongClocks() : reported
        return wrong.map((each) => ({ ...each, sinceMs: timeOfDay(timeline, each.sinceMs) }))
      },
    }
  }

  /** Must be called when a new leader is elected or the leader is lost. */
  leaderChanged(): void {
    const { leader, clock } = this.#options
    if (leader().type !== 'none') this.#lostAtMs = undefined
    else this.#lostAtMs ??= clock.steadyMs()
    this.#wrongClocks = []
    this.#sameLeader.abort()
    this.#sameLeader = new AbortController()
    this.#refreshClock(0)
  }

  close(): void {
    this.#isClosed = true
    this.#cancelRefresh?.()
  }

  /** Asks another leader for its clock after the delay, and from then on regularly. */
  #refreshClock(delayMs: number): void {
    const { leader, clock } = this.#options
    this.#cancelRefresh?.()
    const current = leader()
    if (current.type !== 'other' || this.#isClosed) return
    this.#cancelRefresh = clock.after(delayMs, async () => {
      try {
        this.#takeTime(await this.#requestIndex(current.nodeId))
        this.#refreshClock(clockRefreshMs)
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
        this.#refreshClock(Math.min(clockRetryMs, 2 * delayMs + pauseMs))
      }
    })
  }

  /**
   * Reports whether the leader listed this Raft member as reachable in its last response to a read
   * request. Returns undefined if that is unknown.
   */
  isReachable(memberId: string): boolean | undefined {
    if (this.#options.leader().type === 'none') return undefined
    return this.#reachable?.includes(memberId)
  }

  /** The handlers for the requests that other managers send to the leader. */
  readonly handlers: { readonly requests: Readonly<Record<string, RequestHandler>> } = {
    requests: {
      command: {
        from: ['manager'],
        handle: async (_peer, body) => {
          this.#checkLeads()
          const { host } = this.#options
          const command = readCommand(body)
          // The command is not validated again, because the sending manager has already validated
          // it. That manager can be trusted, because it holds the same keys as this manager.
          const answer = await host.submit(command)
          return { ...answer, index: host.appliedIndex }
        },
      },
      'read-index': {
        from: ['manager'],
        handle: async () => {
          this.#checkLeads()
          const { host, reachable } = this.#options
          const index = await host.readIndex()
          return { index, reachable: reachable(), ...host.time(), wrongClocks: host.wrongClocks() }
        },
      },
    },
  }

  #takeTime({ nowMs, wallMs, timeline, wrongClocks = [] }: IndexReply): void {
    const { host, clock } = this.#options
    this.#wrongClocks = wrongClocks
    if (typeof nowMs !== 'number' || typeof wallMs !== 'number') return
    const told = { nowMs, wallMs, ...defined({ timeline }) }
    host.dispatch({ type: 'leaderClockRead', nowMs: clock.nowMs(), clock: told })
  }

  /**
   * Runs `here` if this manager is the leader, and `there` otherwise. A failed operation is retried
   * only if it certainly had no effect.
   */
  async #atLeader<T>(
    here: () => Promise<T>,
    there: (leaderId: NodeId) => Promise<T>,
    waitsFromMs: () => number,
  ): Promise<T> {
    const { leader, electionMs, clock } = this.#options
    for (;;) {
      const current = leader()
      let refusal: CodedError | undefined
      try {
        if (current.type === 'self') return await here()
        if (current.type === 'other') return await there(current.nodeId)
      } catch (error) {
        if (!(error instanceof CodedError) || error.detail['isUntried'] !== true) throw error
        refusal = error
      }
      const longElectionMs = Math.min(slowFactor * electionMs(), longElectionMsMax)
      const limitMs = Math.max(this.#allow(leaderMsMax), longElectionMs)
      if (clock.steadyMs() - waitsFromMs() > limitMs) throw refusal ?? this.lateError()
      await clock.sleep(pauseMs)
    }
  }

  /**
   * Sends a request to the leader. An error with `isUntried` means that the request was never sent.
   */
  async #request(
    leaderId: NodeId,
    kind: string,
    { body, ...options }: RequestOptions & { readonly body: unknown },
  ): Promise<unknown> {
    const { peers, clock } = this.#options
    const isConnected = peers.peer(leaderId) !== undefined
    try {
      const reply = await peers.request(leaderId, kind, body, options)
      this.#respondedAtMs = clock.steadyMs()
      return reply
    } catch (error) {
      // The request was not sent if no connection could be opened, or if the connection was already
      // closing.
      const isLost = error instanceof CodedError && error.code === 'unavailable'
      if (!isLost || (isConnected && error.detail['isUnsent'] !== true)) throw error
      throw new CodedError('no-leader', error.message, { detail: { isUntried: true } })
    }
  }

  /** Asks the leader for its commit index. This request is always safe to retry. */
  async #requestIndex(leaderId: NodeId): Promise<IndexReply> {
    try {
      const timeoutMs = this.#allow(indexMsMax)
      const options = { body: {}, timeoutMs, signal: this.#sameLeader.signal }
      return readIndexReply(await this.#request(leaderId, 'read-index', options))
    } catch (error) {
      if (!(error instanceof CodedError) || !lostCodes.includes(error.code)) throw error
      throw slowLeader(error.message, { isUntried: true })
    }
  }

  /** Returns the timeout for this machine, given the timeout for a fast machine. */
  #allow(usualMs: number): number {
    return usualMs + slowFactor * this.#options.slowMs
  }

  /** Throws `no-leader` unless this manager is the leader. */
  #checkLeads(): void {
    // The user of another manager sees this error if the election outlasts the timeout.
    if (this.#options.leader().type !== 'self') throw noLeader({ isUntried: true })
  }
}

function slowLeader(reason: string, detail: { readonly isUntried?: true } = {}): CodedError {
  const text = `the leader is overloaded or unreachable (${reason}). Check "agent status", and try again.`
  return new CodedError('no-leader', text, { detail })
}
