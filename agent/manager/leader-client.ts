// Lets any manager serve clients by making one request to the leader. A command is executed on the
// leader. For a read, the manager asks the leader for the commit index, and serves the read locally
// once its own store has reached that index (ReadIndex, section 6.4 of the Raft thesis).
//
//   client --> manager --command-----> leader      responds after the commit
//          --> manager --read index--> leader      then the manager reads locally
//
// While there is no leader, commands and reads wait briefly, because an election takes less than a
// second. A command that the leader may have received is never sent twice. A read fails without
// waiting if there has been no leader for a long time. The caller can then use `stale` to get the
// local state and its age.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { noLeader } from '../../core/base/no-leader.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { View } from '../../core/store/view.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { anything, count, field, list, struct, text, trusted } from '../../net/wire/check.ts'
import type { Clock } from '../base/clock.ts'
import type { ManagerHost } from './manager-host.ts'
import type { Leader } from './session-router.ts'

export interface LeaderClientOptions {
  readonly host: Pick<ManagerHost, 'submit' | 'readIndex' | 'applied' | 'appliedIndex' | 'view'>
  readonly peers: Pick<Peers, 'request' | 'peer'>
  readonly leader: () => Leader
  /** On the leader, returns the Raft members that have responded recently. */
  readonly reachable: () => readonly string[]
  /** Converts a time on this host's clock to cluster time. */
  readonly clusterMs: (hostMs: number) => number
  readonly clock: Clock
}

export interface LeaderTime {
  /** The time on the cluster clock, which is used for timestamps in objects. */
  readonly nowMs: number
  /** The wall clock time on the leader's host. */
  readonly wallMs: number
}

/** Timeouts for finding a leader and for receiving its response. */
const leaderMsMax = 5_000
const answerMsMax = 10_000
const indexMsMax = 3_000
const pauseMs = 20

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
}

const readIndexReply = struct<IndexReply>('reply', {
  reachable: list(String, 100),
  index: count(),
  nowMs: anything,
  wallMs: anything,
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
  /**
   * How far the leader's clocks are ahead of the local monotonic clock. The offsets are measured at
   * each read request to a remote leader.
   */
  #ahead: LeaderTime | undefined

  constructor(options: LeaderClientOptions) {
    this.#options = options
    this.#lostAtMs = options.clock.steadyMs()
  }

  /**
   * Submits a command and resolves when it is committed. Throws the command's own error,
   * `no-leader`, `timeout` or `unavailable`.
   */
  submit(command: Command): Promise<CommandAnswer> {
    const { host, clock } = this.#options
    const beganMs = clock.steadyMs()
    return this.#atLeader(
      () => host.submit(command),
      async (leaderId) => {
        const request = { body: { command }, timeoutMs: answerMsMax }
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
        return host.view
      },
      async (leaderId) => {
        const reply = await this.#requestIndex(leaderId)
        this.#reachable = reply.reachable
        this.#takeTime(reply)
        await host.applied(reply.index)
        return host.view
      },
      () => (isPatient ? beganMs : (this.#lostAtMs ?? beganMs)),
    )
  }

  /**
   * Returns the local view without contacting the leader. `ageMs` is how long there has been no
   * leader.
   */
  stale(): { readonly view: View; readonly ageMs: number } {
    const { host, clock } = this.#options
    const lostAtMs = this.#lostAtMs
    const ageMs = lostAtMs === undefined ? 0 : Math.round(clock.steadyMs() - lostAtMs)
    return { view: host.view, ageMs }
  }

  /**
   * Returns the current time on the leader's clocks. If the leader has not reported its time, this
   * host's clocks are used instead. Older agents never report their time.
   */
  leaderTime(): LeaderTime {
    const { leader, clock, clusterMs } = this.#options
    if (this.#ahead === undefined || leader().type === 'self') {
      const wallMs = clock.nowMs()
      return { nowMs: clusterMs(wallMs), wallMs }
    }
    const steadyMs = Math.round(clock.steadyMs())
    return { nowMs: steadyMs + this.#ahead.nowMs, wallMs: steadyMs + this.#ahead.wallMs }
  }

  /** Must be called when a new leader is elected or the leader is lost. */
  leaderChanged(): void {
    const { leader, clock } = this.#options
    if (leader().type !== 'none') this.#lostAtMs = undefined
    else this.#lostAtMs ??= clock.steadyMs()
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
          return { index: await host.readIndex(), reachable: reachable(), ...this.leaderTime() }
        },
      },
    },
  }

  #takeTime({ nowMs, wallMs }: IndexReply): void {
    const steadyMs = Math.round(this.#options.clock.steadyMs())
    const isTold = typeof nowMs === 'number' && typeof wallMs === 'number'
    this.#ahead = isTold ? { nowMs: nowMs - steadyMs, wallMs: wallMs - steadyMs } : undefined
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
    const { leader, clock } = this.#options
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
      if (clock.steadyMs() - waitsFromMs() > leaderMsMax) throw refusal ?? noLeader()
      await clock.sleep(pauseMs)
    }
  }

  /**
   * Sends a request to the leader. An error with `isUntried` means that the request was never sent.
   */
  async #request(
    leaderId: NodeId,
    kind: string,
    { body, timeoutMs }: { readonly body: unknown; readonly timeoutMs: number },
  ): Promise<unknown> {
    const { peers } = this.#options
    const isConnected = peers.peer(leaderId) !== undefined
    try {
      return await peers.request(leaderId, kind, body, { timeoutMs })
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
      const options = { body: {}, timeoutMs: indexMsMax }
      return readIndexReply(await this.#request(leaderId, 'read-index', options))
    } catch (error) {
      if (!(error instanceof CodedError) || !lostCodes.includes(error.code)) throw error
      throw new CodedError('no-leader', error.message, { detail: { isUntried: true } })
    }
  }

  /** Throws `no-leader` unless this manager is the leader. */
  #checkLeads(): void {
    if (this.#options.leader().type === 'self') return
    const text = 'this manager is not the leader'
    throw new CodedError('no-leader', text, { detail: { isUntried: true } })
  }
}
