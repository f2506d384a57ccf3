// Leader client: how any manager serves clients. What it cannot decide itself it asks the leader for,
// once: a command is carried out there, a read asks how far the log is, and is served here as soon
// as this manager's store has come so far (ReadIndex, thesis section 6.4).
//
//   client --> manager --command--> leader      answered when committed
//          --> manager --index?---> leader      then read here
//
// While nobody leads, both wait for a while: an election takes less than a second. A command that
// may have been taken is never sent twice. A read does not wait where there has been no leader for
// long already: what this manager knows is then to be had as what it is, with its age.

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
  /** On the leader: the members of raft that have answered lately. */
  readonly reachable: () => readonly string[]
  /** The cluster's time at a time of this host. */
  readonly clusterMs: (hostMs: number) => number
  readonly clock: Clock
}

export interface LeaderTime {
  /** By the cluster's clock, which objects bear. */
  readonly nowMs: number
  /** By the clock of the leader's host. */
  readonly wallMs: number
}

/** How long to wait for a leader, and for its answer. */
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
  /** The leader's clocks. They are ignored unless both are numbers. */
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
  /** Since when no leader is known. */
  #lostAtMs: number | undefined
  /** Members of raft that have answered their leader, as of the last read. */
  #reachable: readonly string[] | undefined
  /** How far another leader's clocks are ahead of the steady one here, as of the last read. */
  #ahead: LeaderTime | undefined

  constructor(options: LeaderClientOptions) {
    this.#options = options
    this.#lostAtMs = options.clock.steadyMs()
  }

  /** Resolves when committed. Throws what the command breaks, no-leader, timeout, unavailable. */
  submit(command: Command): Promise<CommandAnswer> {
    const { host, clock } = this.#options
    const beganMs = clock.steadyMs()
    return this.#atLeader(
      () => host.submit(command),
      async (leaderId) => {
        const request = { body: { command }, timeoutMs: answerMsMax }
        const reply = await this.#request(leaderId, 'command', request)
        const { index, ...answer } = readAnswer(reply)
        // Whoever gets the answer finds it done here too.
        await host.applied(index)
        return answer
      },
      () => beganMs,
    )
  }

  /**
   * A view that holds all that was committed when this was called. `isPatient`: waits for a leader as
   * long as a command does, however long there has been none.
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

  /** What this manager knows by itself, and for how long it has known of no leader. */
  stale(): { readonly view: View; readonly ageMs: number } {
    const { host, clock } = this.#options
    const lostAtMs = this.#lostAtMs
    const ageMs = lostAtMs === undefined ? 0 : Math.round(clock.steadyMs() - lostAtMs)
    return { view: host.view, ageMs }
  }

  /** What the leader's clocks show now; this host's own while it has not said, as an older one does not. */
  leaderTime(): LeaderTime {
    const { leader, clock, clusterMs } = this.#options
    if (this.#ahead === undefined || leader().type === 'self') {
      const wallMs = clock.nowMs()
      return { nowMs: clusterMs(wallMs), wallMs }
    }
    const steadyMs = Math.round(clock.steadyMs())
    return { nowMs: steadyMs + this.#ahead.nowMs, wallMs: steadyMs + this.#ahead.wallMs }
  }

  /** Another leader, or none. */
  leaderChanged(): void {
    const { leader, clock } = this.#options
    if (leader().type !== 'none') this.#lostAtMs = undefined
    else this.#lostAtMs ??= clock.steadyMs()
  }

  /** Whether the manager of this id in raft answered its leader lately, as of the last read. */
  isReachable(memberId: string): boolean | undefined {
    if (this.#options.leader().type === 'none') return undefined
    return this.#reachable?.includes(memberId)
  }

  /** What other managers may ask the leader. */
  readonly handlers: { readonly requests: Readonly<Record<string, RequestHandler>> } = {
    requests: {
      command: {
        from: ['manager'],
        handle: async (_peer, body) => {
          this.#checkLeads()
          const { host } = this.#options
          const command = readCommand(body)
          // A manager has read it from its client and holds the same keys as we do.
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

  /** Does it here or there, again as long as it was certainly not done. */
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

  /** A request to the leader; `isUntried` marks a refusal before anything was asked. */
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
      // Where no connection stood, none was made: nothing was asked. Nor where one was about to end.
      const isLost = error instanceof CodedError && error.code === 'unavailable'
      if (!isLost || (isConnected && error.detail['isUnsent'] !== true)) throw error
      throw new CodedError('no-leader', error.message, { detail: { isUntried: true } })
    }
  }

  /** Asking again how far the log is does no harm. */
  async #requestIndex(leaderId: NodeId): Promise<IndexReply> {
    try {
      const options = { body: {}, timeoutMs: indexMsMax }
      return readIndexReply(await this.#request(leaderId, 'read-index', options))
    } catch (error) {
      if (!(error instanceof CodedError) || !lostCodes.includes(error.code)) throw error
      throw new CodedError('no-leader', error.message, { detail: { isUntried: true } })
    }
  }

  /** Throws no-leader unless this manager leads. */
  #checkLeads(): void {
    if (this.#options.leader().type === 'self') return
    const text = 'this manager does not lead'
    throw new CodedError('no-leader', text, { detail: { isUntried: true } })
  }
}
