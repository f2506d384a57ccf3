// Decides when to dial one peer. Concurrent callers share one dial, and failed dials are retried
// with exponential backoff.
//
//   not connected --request, message--> dialing --> connected
//                                        |  ^
//                                   fails|  |after a delay of up to 5 s, if messages are queued
//                                        v  |
//                                      backoff (requests fail immediately, one-way messages wait)

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { AdaptiveTimeout } from '../base/adaptive-timeout.ts'
import { Backoff, stableMsMin } from '../base/backoff.ts'
import type { SteadyClock } from '../base/clock.ts'
import type { ConnectionClass } from '../secure/handshake.ts'
import { handshakeTimeoutMs } from '../secure/secure-stream.ts'
import type { Mux } from '../wire/mux.ts'
import type { SendQueue } from '../wire/send-queue.ts'
import { type Connection, closeGraceMs } from './connection.ts'
import { dialAborted, dialFirst } from './dialer.ts'
import type { PeerConnections } from './peer-connections.ts'
import { type Address, formatAddress, roundTripMs } from './tcp.ts'

export interface PeersClock extends SteadyClock {
  readonly randomBytes: (count: number) => Uint8Array
}

export interface PeerDialerOptions {
  readonly nodeId: NodeId
  /** The open connections to the peer. The code that opens a connection adds it here. */
  readonly connections: PeerConnections
  /** Messages that wait for a control connection. */
  readonly sendQueue: SendQueue
  readonly clock: PeersClock
  readonly log: Log
  /** Aborts when the node shuts down and must stop dialing. */
  readonly signal: AbortSignal
  /** Resolves when both sides have sent their hello. */
  readonly dialMember: (address: Address, want: DialedMember) => Promise<Connection>
}

export interface DialedMember {
  readonly connectionClass: ConnectionClass
  readonly nodeId: NodeId
  readonly signal: AbortSignal
  /** The timeout of the handshake. */
  readonly timeoutMs: number
}

const backoffLimits = { firstMs: 100, maxMs: 5_000 }
/**
 * The number of retries, and the delay between them, when a newly dialed connection is already
 * closing.
 */
const closingTries = 20
const closingMs = 25
/**
 * The minimum time between attempts to open a bulk connection for one-way messages. In the
 * meantime, these messages can use the control connection.
 */
const bulkRetryMs = 5_000
/**
 * How long large messages wait for a bulk connection to open. This is enough for several round
 * trips on a slow network.
 */
const bulkWaitMs = 2_000
/**
 * How long `reach` waits for a sign of life on an existing connection. On a slow network, it waits
 * for a number of round trips instead.
 */
const silenceMsMin = 2_000
const silenceRoundTrips = 4

export class PeerDialer {
  readonly handshakeTimeout: AdaptiveTimeout
  readonly #options: PeerDialerOptions
  readonly #dials = new Map<ConnectionClass, Promise<Connection>>()
  /** The recorded addresses, followed by the found addresses. */
  #addresses: readonly Address[] = []
  #recorded: readonly Address[] = []
  #found: readonly Address[] = []
  /** Aborts when the peer gets a new address, so that a dial does not wait for an outdated one. */
  #outdated = new AbortController()
  readonly #backoff: Backoff
  #lastError: CodedError | undefined
  #retryAtMs = 0
  #cancelRetry: (() => void) | undefined
  #bulkRetryAtMs = 0
  /**
   * True if the last attempt to open a bulk connection for one-way messages failed. Messages then
   * use the control connection without waiting for the next attempt.
   */
  #hasBulkDialFailed = false
  #wasTunneled = false

  constructor(options: PeerDialerOptions) {
    this.#options = options
    this.#backoff = new Backoff(backoffLimits, options.clock)
    this.handshakeTimeout = new AdaptiveTimeout(handshakeTimeoutMs, options.clock)
  }

  get addresses(): readonly Address[] {
    return this.#addresses
  }

  setAddresses(addresses: readonly Address[]): void {
    this.#recorded = addresses
    this.#updateAddresses()
  }

  /** Sets the addresses at which the peer was found. They are dialed after the recorded ones. */
  setFoundAddresses(addresses: readonly Address[]): void {
    this.#found = addresses
    this.#updateAddresses()
  }

  /**
   * Connects to a peer that is known to be up, without waiting for the backoff. An existing control
   * connection is replaced only if it has fallen silent. Rejects like `connect`.
   */
  async reach(): Promise<void> {
    const { clock, connections } = this.#options
    const control = connections.usable('control')
    if (control !== undefined) {
      const { mux, socket } = control
      const silenceMs = Math.max(silenceMsMin, silenceRoundTrips * roundTripMs(socket))
      const records = mux.recordsReceived()
      mux.ping().catch(() => undefined)
      await new Promise<void>((resolve) => void clock.after(silenceMs, resolve))
      if (mux.recordsReceived() !== records || mux.loss !== undefined) return
      const silent = new CodedError('timeout', 'the node responds only on a new connection')
      for (const each of connections.all()) each.mux.retire(silent)
    }
    this.#retryAtMs = 0
    await this.connect('control')
  }

  /**
   * Dials a control connection if messages are queued. During a backoff, the dial is delayed until
   * the backoff expires.
   */
  dialForMessages(): void {
    const { clock, connections, sendQueue, signal } = this.#options
    if (!sendQueue.hasMessage(true) && !sendQueue.hasMessage(false)) return
    if (signal.aborted || this.#cancelRetry !== undefined) return
    if (connections.usable('control') !== undefined) return
    if (this.#addresses.length === 0 || this.#dials.has('control')) return
    const waitMs = this.#retryAtMs - clock.steadyMs()
    if (waitMs <= 0) {
      this.#connect('control').catch(() => this.dialForMessages())
      return
    }
    this.#cancelRetry = clock.after(waitMs, () => {
      this.#cancelRetry = undefined
      this.dialForMessages()
    })
  }

  /**
   * Returns the control or bulk connection to the peer, and dials if there is none. Rejects
   * immediately during the backoff after a failure. If both nodes dial simultaneously, the
   * connection that this node dialed may already be closing. This method then waits for the
   * connection that the peer dialed.
   */
  async connect(connectionClass: ConnectionClass): Promise<Connection> {
    for (let tries = closingTries; ; tries--) {
      const connection = await this.#connect(connectionClass)
      if (connection.mux.isUsable || tries === 0) return connection
      await new Promise<void>((resolve) => void this.#options.clock.after(closingMs, resolve))
    }
  }

  /**
   * Returns a bulk connection for large messages. The result is undefined if the peer's address is
   * unknown, or if a recent dial failed or was too slow.
   */
  connectBulk(): Promise<Mux | undefined> | undefined {
    const { clock, signal } = this.#options
    if (signal.aborted || this.#addresses.length === 0) return undefined
    const isUnderWay = this.#dials.has('bulk')
    if (!isUnderWay && clock.steadyMs() < this.#bulkRetryAtMs) return undefined
    if (!isUnderWay) this.#bulkRetryAtMs = clock.steadyMs() + bulkRetryMs
    const wasDoubtful = this.#hasBulkDialFailed
    const dialed = this.#connect('bulk').then(
      ({ mux }) => {
        this.#hasBulkDialFailed = false
        return mux
      },
      () => {
        this.#hasBulkDialFailed = true
        return undefined
      },
    )
    if (wasDoubtful) return undefined
    const late = new Promise<undefined>((resolve) => {
      clock.after(bulkWaitMs, () => resolve(undefined))
    })
    return Promise.race([dialed, late])
  }

  /** Dials a new control connection to replace the existing one, and reports whether it has opened. */
  async redial(): Promise<boolean> {
    if (this.#addresses.length === 0 || this.#options.signal.aborted) return false
    if (this.#dials.has('control')) return false
    return await this.#dial('control').then(
      () => true,
      () => false,
    )
  }

  /** Records that a connection to the peer has opened. */
  connected(): void {
    this.#lastError = undefined
  }

  /**
   * Records that a connection has closed. If it failed soon after opening, the next dial is
   * delayed.
   */
  disconnected({ openedAtMs }: Connection, error: CodedError | undefined): void {
    if (this.#options.clock.steadyMs() - openedAtMs >= stableMsMin) this.#backoff.reset()
    else if (error !== undefined) this.#failed(error)
  }

  /** Cancels the scheduled retry. */
  stop(): void {
    this.#cancelRetry?.()
    this.#cancelRetry = undefined
  }

  #updateAddresses(): void {
    const all = [...this.#recorded, ...this.#found]
    const next = new Map(all.map((address) => [formatAddress(address), address]))
    const before = this.#addresses.map(formatAddress)
    // The same address may have another tunnel, as after a change of the proxy.
    this.#addresses = [...next.values()]
    if (before.join() === [...next.keys()].join()) return
    if (this.#dials.size > 0 && [...next.keys()].some((key) => !before.includes(key))) {
      this.#outdated.abort()
      this.#outdated = new AbortController()
    }
    // A new address is tried immediately, without backoff.
    this.#retryAtMs = 0
    this.stop()
    this.dialForMessages()
  }

  #connect(connectionClass: ConnectionClass): Promise<Connection> {
    const { clock, connections, nodeId, signal } = this.#options
    const standing = connections.usable(connectionClass) ?? this.#dials.get(connectionClass)
    if (standing !== undefined) return Promise.resolve(standing)
    if (signal.aborted) return Promise.reject(dialAborted())
    if (this.#addresses.length === 0) {
      const text = `node ${nodeId} is not connected and its address is not known`
      return Promise.reject(new CodedError('unavailable', text))
    }
    if (this.#lastError !== undefined && clock.steadyMs() < this.#retryAtMs) {
      return Promise.reject(this.#lastError)
    }
    return this.#dial(connectionClass)
  }

  #dial(connectionClass: ConnectionClass): Promise<Connection> {
    const dialed = this.#dialNow(connectionClass).finally(() => this.#dials.delete(connectionClass))
    this.#dials.set(connectionClass, dialed)
    return dialed
  }

  async #dialNow(connectionClass: ConnectionClass): Promise<Connection> {
    const { clock, connections, dialMember, log, nodeId } = this.#options
    const outdated = this.#outdated.signal
    try {
      const dialed = await this.handshakeTimeout.run((timeoutMs) =>
        dialFirst(this.#addresses, {
          timers: clock,
          signal: AbortSignal.any([this.#options.signal, outdated]),
          attempt: (address, signal) =>
            dialMember(address, { connectionClass, nodeId, signal, timeoutMs }),
          dispose: ({ mux }) => void mux.close(closeGraceMs),
          isTunnelLikely: this.#wasTunneled,
        }),
      )
      this.#wasTunneled = dialed.isTunneled
      // If both nodes dialed simultaneously, the peer's connection may have been kept instead of
      // this one.
      const chosen = connections.get(connectionClass) ?? dialed
      if (chosen.mux.loss !== undefined) throw chosen.mux.loss
      return chosen
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      if (outdated.aborted && this.#addresses.length > 0) return this.#dialNow(connectionClass)
      const unreachable = this.#failed(error)
      // Only the first failure is logged at the info level, because later failures repeat it.
      log(this.#backoff.failures === 1 ? 'info' : 'debug', 'peer.unreachable', {
        node: nodeId,
        lane: connectionClass,
        reason: error.message,
        failures: this.#backoff.failures,
      })
      throw unreachable
    }
  }

  /** Increases the backoff, and returns the error that requests receive until the next dial. */
  #failed(error: CodedError): CodedError {
    const { clock, nodeId } = this.#options
    this.#retryAtMs = clock.steadyMs() + this.#backoff.nextMs()
    const text = `node ${nodeId}: ${error.message}`
    // The request was never sent, so it is safe to retry.
    const detail = { isUnsent: true }
    this.#lastError = new CodedError('unavailable', text, { detail, cause: error })
    return this.#lastError
  }
}
