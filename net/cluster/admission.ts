// Admission control limits how many unauthenticated connections may be in a handshake, and how many
// handshakes are computed per second. A client that has sent no data costs only one socket. Once it
// sends data, its handshake costs four elliptic-curve multiplications.
//
// At the connection limit, the source with the most pending handshakes loses its oldest connection.
// A thousand idle connections from one source therefore cannot lock out a client from another
// source.
//
//   IPv4    A source is one address.
//   IPv6    A source is a /64 network, because one host can own a whole /64. Sources are first
//           grouped by /48 network, which is what one customer usually gets.
//
// A token bucket limits the handshakes in one iteration of the event loop. Without this limit, many
// nodes that reconnect together would delay the leader's heartbeats and cause an election. All
// nodes would then reconnect again.

import { formatCidr, type Ip, parseIp, subnetOf } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { FairShare } from '../../core/base/fair-share.ts'
import type { SteadyClock } from '../base/clock.ts'

export interface AdmissionLimits {
  /**
   * The maximum number of connections whose handshake has not finished. Each uses a socket and up
   * to 64 KiB of memory.
   */
  readonly halfOpenMax: number
  /**
   * The maximum sustained rate of handshakes. One handshake takes half a millisecond of CPU time.
   */
  readonly handshakesPerSecond: number
  /** The maximum number of handshakes in one iteration of the event loop. */
  readonly handshakesBurst: number
}

/** With these limits, a thousand workers that lost their manager reconnect within three seconds. */
export const admissionLimits: AdmissionLimits = {
  halfOpenMax: 512,
  handshakesPerSecond: 400,
  handshakesBurst: 40,
}

export interface PendingHandshake {
  /**
   * Waits until the rate limit allows this handshake. Rejects with `unavailable` if the connection
   * closes first.
   */
  readonly turn: () => Promise<void>
  /**
   * Stops counting the connection as a pending handshake. Call this when the handshake has finished
   * or the connection has closed.
   */
  readonly leave: () => void
}

export interface Admission {
  /**
   * Registers a new connection. `evict` is called if the connection must be closed to make room for
   * another.
   */
  readonly enter: (address: string, evict: () => void) => PendingHandshake
  readonly halfOpen: () => number
  /** Returns the number of pending handshakes that have been evicted. */
  readonly evicted: () => number
}

interface Pending {
  readonly source: string
  readonly evict: () => void
}

export function createAdmission(clock: SteadyClock, limits = admissionLimits): Admission {
  const all = new FairShare<Pending>(limits.halfOpenMax)
  let evicted = 0
  let tokens = limits.handshakesBurst
  let filledAtMs = clock.steadyMs()
  const waiting = new Map<Pending, { readonly resolve: () => void; readonly reject: () => void }>()
  let cancelTimer: (() => void) | undefined

  const remove = (pending: Pending): void => {
    waiting.get(pending)?.reject()
    waiting.delete(pending)
    all.delete(pending.source, pending)
  }
  const refill = (): void => {
    const nowMs = clock.steadyMs()
    const gained = ((nowMs - filledAtMs) / 1_000) * limits.handshakesPerSecond
    tokens = Math.min(limits.handshakesBurst, tokens + gained)
    filledAtMs = nowMs
  }
  const serve = (): void => {
    for (const [pending, { resolve }] of waiting) {
      if (tokens < 1) break
      tokens--
      waiting.delete(pending)
      resolve()
    }
    // The token bucket is refilled by a timer, not according to the elapsed time. Otherwise new
    // tokens would become available during a slow iteration of the event loop, and that iteration
    // could perform even more handshakes.
    if (tokens >= limits.handshakesBurst || cancelTimer !== undefined) return
    cancelTimer = clock.after(1_000 / limits.handshakesPerSecond, () => {
      cancelTimer = undefined
      refill()
      serve()
    })
  }
  return {
    enter: (address, evict) => {
      const { source, region } = sourceOf(address)
      const pending = { source, evict }
      const oldest = all.add(source, pending, region)
      if (oldest !== undefined) {
        remove(oldest)
        evicted++
        oldest.evict()
      }
      return {
        turn: () =>
          new Promise((resolve, reject) => {
            const ended = (): void =>
              reject(
                new CodedError('unavailable', 'the connection was closed during the handshake'),
              )
            waiting.set(pending, { resolve, reject: ended })
            serve()
          }),
        leave: () => remove(pending),
      }
    },
    halfOpen: () => all.size,
    evicted: () => evicted,
  }
}

function sourceOf(address: string): { readonly source: string; readonly region: string } {
  // A link-local address has a zone suffix such as `%eth0`, which must be removed before parsing.
  const ip = parseIp(address.replace(/%.*$/, ''))
  if (ip?.version !== 6) return { source: address, region: address }
  return { source: networkOf(ip, 64), region: networkOf(ip, 48) }
}

function networkOf(ip: Ip, prefix: number): string {
  return formatCidr(subnetOf({ ip, prefix }))
}
