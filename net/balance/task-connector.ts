// Task connector: the tasks behind one TCP port or one upstream of host names, and connections to them by Node's sockets.
// It finds one that answers for a client of this node, and carries clients of other nodes to the one that they name.
//
//   find --connect--> backend A refused
//        --connect--> backend B ok
//        --- no backend for 10 s ---> nothing

import type { Duplex } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import {
  BackendPool,
  type ClientFlow,
  noteBreak,
  noteFailure,
  noteSuccess,
  type TaskBackend,
} from './backend.ts'
import { type CarriedStream, carryStream } from './carried-stream.ts'
import { connectTask, noteHidden } from './local-delivery.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import type { PortOptions } from './published-port.ts'
import { type JoinedClient, relayStreams } from './stream-relay.ts'

/** How often a connection without a backend tries those that failed it once more. */
const retryMs = 250
/** In place of an error with a stack for each. */
const woken = 'woken'

export type ConnectorOptions = Pick<PortOptions, 'clock' | 'limits' | 'mesh' | 'clients'>

export interface Search {
  readonly from: ClientAddress
  /** Is tried before all others. */
  readonly first: TaskBackend | undefined
  /** Is tried after all others. */
  readonly avoided?: TaskId | undefined
  /** Aborted when the client is gone. */
  readonly signal: AbortSignal
}

export class TaskConnector {
  readonly pool = new BackendPool()
  /** Absent: the defaults. */
  policy: IngressPolicy | undefined
  readonly #options: ConnectorOptions
  /** One for each client that waits for a backend: the listeners of a shared signal cost the square of their count. */
  readonly #held = new Set<AbortController>()
  #isClosed = false

  constructor(options: ConnectorOptions) {
    this.#options = options
  }

  /** Clients that wait for a backend. */
  get held(): number {
    return this.#held.size
  }

  /** The one for a new connection; `avoided` only if there is no other. */
  pick(
    tried: ReadonlySet<TaskBackend>,
    { from, avoided }: Pick<Search, 'from' | 'avoided'>,
  ): TaskBackend | undefined {
    const { pool } = this
    const nowMs = this.#options.clock.nowMs()
    if (avoided === undefined) return pool.pick(nowMs, tried, from.address)
    const unwanted = new Set([
      ...tried,
      ...pool.all().filter(({ place }) => place.taskId === avoided),
    ])
    return pool.pick(nowMs, unwanted, from.address) ?? pool.pick(nowMs, tried, from.address)
  }

  get connectTimeoutMs(): number {
    return this.policy?.connectTimeoutMs ?? this.#options.limits.connectTimeoutMs
  }

  /** Ends what has been silent for too long. */
  expire(nowMs: number): void {
    const idleMs = this.policy?.idleTimeoutMs ?? this.#options.limits.tcpIdleMs
    for (const backend of this.pool.all()) {
      for (const flow of [...backend.flows]) {
        if (nowMs - flow.activeAtMs() < idleMs) continue
        // With nothing open any more, a task that never answers would be chosen first.
        if (flow.isAwaited()) noteBreak(backend, nowMs)
        flow.destroy()
      }
    }
  }

  /** To be called after a change of the pool. */
  wake(): void {
    for (const waiting of this.#held) waiting.abort(woken)
  }

  /** Nobody waits for a backend any more; what is connected goes on. */
  close(): void {
    this.#isClosed = true
    this.wake()
  }

  /** A connected backend, counted as connecting; undefined when none answered in time. */
  async find(search: Search): Promise<Omit<JoinedClient, 'client'> | undefined> {
    const { clock, limits } = this.#options
    const { from, signal } = search
    let chosen = search.first
    const giveUpAtMs = clock.nowMs() + limits.holdMs
    const tried = new Set<TaskBackend>()
    while (!signal.aborted) {
      const backend = chosen ?? this.pick(tried, search)
      chosen = undefined
      if (backend !== undefined) {
        tried.add(backend)
        const upstream = await this.#connect(backend, from)
        if (upstream !== undefined) return { backend, upstream }
        continue
      }
      const leftMs = giveUpAtMs - clock.nowMs()
      const isFull = this.#held.size >= limits.connectionsPerPortMax
      if (leftMs <= 0 || this.#isClosed || isFull) return undefined
      // None at all: only a change helps. All failed: they may be about to listen.
      await this.#hold(tried.size === 0 ? leftMs : Math.min(leftMs, retryMs), signal)
      tried.clear()
    }
    return undefined
  }

  /**
   * Carries a connection that came in by another node; `onConnected` when the task has answered.
   * Rejects with unavailable if it has not: not a byte was read.
   */
  async carry(
    backend: TaskBackend,
    request: {
      readonly from: ClientAddress
      readonly client: Duplex
      readonly onConnected: () => void
    },
  ): Promise<void> {
    const { from, client, onConnected } = request
    const upstream = await this.#connect(backend, from)
    if (upstream === undefined) {
      const text = `task ${backend.place.taskId} does not answer on port ${backend.place.port}`
      throw new CodedError('unavailable', text)
    }
    onConnected()
    this.join({ client, backend, upstream })
  }

  /** The same for a stream of a tunnel, which gets the outcome as a frame. */
  carryStream(backend: TaskBackend, request: CarriedStream): void {
    const dial = (): Promise<Duplex | undefined> => this.#dial(backend, request.from)
    carryStream(request, backend, { pool: this.pool, delivery: this.#options, dial })
  }

  /** Relays between the two, as a flow of the backend until both have ended. */
  join({ client, backend, upstream }: JoinedClient): ClientFlow {
    const flow = relayStreams({ client, backend, upstream }, this.#options.clock)
    backend.flows.add(flow)
    backend.connecting -= 1
    const forget = (): void => {
      backend.flows.delete(flow)
      this.pool.sweep()
    }
    // `close` comes after both directions have ended, or with the reset that ended both.
    if (upstream.closed) forget()
    else upstream.once('close', forget)
    return flow
  }

  async #hold(ms: number, gone: AbortSignal): Promise<void> {
    const waiting = new AbortController()
    const wake = (): void => waiting.abort(woken)
    this.#held.add(waiting)
    gone.addEventListener('abort', wake)
    await this.#options.clock.sleep(ms, waiting.signal).catch(() => undefined)
    gone.removeEventListener('abort', wake)
    this.#held.delete(waiting)
  }

  /** The connection; undefined when it was refused or took too long. */
  async #connect(backend: TaskBackend, client: ClientAddress): Promise<Duplex | undefined> {
    const { clock } = this.#options
    backend.connecting += 1
    const upstream = await this.#dial(backend, client)
    if (upstream !== undefined) {
      noteSuccess(backend)
      return upstream
    }
    backend.connecting -= 1
    noteFailure(backend, clock.nowMs())
    this.pool.sweep()
    return undefined
  }

  async #dial(backend: TaskBackend, client: ClientAddress): Promise<Duplex | undefined> {
    const { mesh } = this.#options
    const { place } = backend
    const timeoutMs = this.connectTimeoutMs
    if (!('address' in place)) {
      return mesh.connect(place, { client, timeoutMs }).catch(() => undefined)
    }
    const found = await connectTask(this.#options, { place, client: client.address, timeoutMs })
    if (found !== undefined) noteHidden(backend, found.hidden)
    return found?.socket
  }
}
