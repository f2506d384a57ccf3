// Detects dead and idle connections with one timer that runs every 2 s. A connection that receives
// nothing is pinged after 4 s and closed after 12 s. Only the clients of published ports on a bulk
// connection wait longer (dropout-guard.ts). A bulk connection that is unused for a minute is closed
// by the side that dialed it.
//
// On a metered link, pings would cost as much as the heartbeats. A control connection there is pinged
// after 24 s, which is still often enough for NATs, and closed after 32 s.

import { CodedError } from '../../core/base/error.ts'
import type { SteadyClock } from '../base/clock.ts'
import { descriptorOf } from '../linux/sockets/socket.ts'
import { type Connection, closeGraceMs } from './connection.ts'
import { DropoutGuard, dropoutMsMax } from './dropout-guard.ts'

const checkMs = 2_000
/**
 * A ping is sent if nothing was received for `silentChecksToPing` consecutive checks. If nothing was
 * received for `silentChecksMax` checks, the connection is closed.
 */
const usualLimits = { silentChecksToPing: 2, silentChecksMax: 6 }
const meteredLimits = { silentChecksToPing: 12, silentChecksMax: 16 }
/**
 * A bulk connection is closed after it has been unused for this many consecutive keepalive checks.
 * These checks take one minute in total.
 */
const idleChecksMax = 30
/**
 * How long a connection stays open after the peer has rotated its key. The delay lets the other
 * side learn the new key.
 */
const supersededMs = 5_000
/**
 * How long the streams of a bulk connection may take to finish after the peer has rotated its key.
 */
const bulkGraceMs = 60_000

/** The counters of a connection at the last check. */
interface Watch {
  readonly guard: DropoutGuard
  records: number
  silentChecks: number
  messagesMoved: number
  idleChecks: number
  /**
   * The time at which this node noticed that the peer no longer uses the key that authenticated
   * this connection.
   */
  supersededAtMs: number | undefined
}

export class Keepalive {
  readonly #clock: SteadyClock
  readonly #isMetered: () => boolean
  #wasMetered = false
  readonly #watches = new Map<Connection, Watch>()
  #cancelCheck: (() => void) | undefined
  #isStopped = false

  constructor(clock: SteadyClock, isMetered = (): boolean => false) {
    this.#isMetered = isMetered
    this.#clock = clock
  }

  add(connection: Connection): void {
    const none = { records: 0, silentChecks: 0, messagesMoved: 0, idleChecks: 0 }
    const guard = new DropoutGuard(this.#clock.steadyMs())
    this.#watches.set(connection, { ...none, guard, supersededAtMs: undefined })
    this.#scheduleCheck()
  }

  delete(connection: Connection): void {
    this.#watches.delete(connection)
  }

  /**
   * Records whether the peer has replaced the key that authenticated this connection. If so, the
   * connection is closed soon.
   */
  setSuperseded(connection: Connection, isSuperseded: boolean): void {
    const watch = this.#watches.get(connection)
    if (watch === undefined) return
    if (isSuperseded) watch.supersededAtMs ??= this.#clock.steadyMs()
    else watch.supersededAtMs = undefined
  }

  stop(): void {
    this.#isStopped = true
    this.#cancelCheck?.()
  }

  #scheduleCheck(): void {
    if (this.#cancelCheck !== undefined || this.#watches.size === 0 || this.#isStopped) return
    const dueAtMs = this.#clock.steadyMs() + checkMs
    this.#cancelCheck = this.#clock.after(checkMs, () => {
      this.#cancelCheck = undefined
      // A late timer means that this process was suspended. The peers must not be considered dead
      // in that case, because data that they sent in the meantime may still be unread.
      const wasStopped = this.#clock.steadyMs() - dueAtMs > checkMs
      // Silence that was usual on a metered link must not count against the shorter limits.
      const hasSwitched = this.#wasMetered !== this.#isMetered()
      this.#wasMetered = this.#isMetered()
      for (const [connection, watch] of [...this.#watches]) {
        this.#update(connection, watch, wasStopped || hasSwitched)
        this.#act(connection, watch)
      }
      this.#scheduleCheck()
    })
  }

  #update({ mux }: Connection, watch: Watch, isExcused: boolean): void {
    const records = mux.recordsReceived()
    watch.silentChecks = records !== watch.records || isExcused ? 0 : watch.silentChecks + 1
    watch.records = records
    const isIdle = mux.openCount() === 0 && mux.messagesMoved === watch.messagesMoved
    watch.idleChecks = isIdle ? watch.idleChecks + 1 : 0
    watch.messagesMoved = mux.messagesMoved
  }

  #act({ mux, socket, isTunneled, connectionClass, isDialer }: Connection, watch: Watch): void {
    const { silentChecks, idleChecks, supersededAtMs = Infinity } = watch
    const isBulk = connectionClass === 'bulk'
    // Through a tunnel, an overlay keeps the bulk connection open all day.
    const { silentChecksToPing, silentChecksMax } =
      this.#wasMetered && (!isBulk || isTunneled) ? meteredLimits : usualLimits
    const nowMs = this.#clock.steadyMs()
    const fd = isBulk && socket ? descriptorOf(socket) : undefined
    if (fd !== undefined) watch.guard.check(fd, nowMs)
    if (silentChecks >= silentChecksMax) {
      const silentMs = silentChecks * checkMs
      const error = new CodedError('timeout', `nothing received for ${silentMs / 1_000} s`)
      if (silentMs >= dropoutMsMax) mux.destroy(error)
      else mux.retire(error)
    }
    if (silentChecks >= silentChecksToPing) mux.ping().catch(() => {})
    if (nowMs - supersededAtMs >= supersededMs) {
      void mux.close(isBulk ? bulkGraceMs : closeGraceMs)
    }
    if (isBulk && isDialer && idleChecks >= idleChecksMax) void mux.close(closeGraceMs)
  }
}
