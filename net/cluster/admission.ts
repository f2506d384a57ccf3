// Admission control: how many unknown callers may be in their handshake, and how many handshakes are computed a
// second. A caller costs a socket until it has spoken, and four multiplications on a curve when it has.
//
// When the bound is reached, the source with the most pending handshakes loses its oldest: a thousand silent
// connections from one source do not keep out one from another, which is through within milliseconds.
//
//   IPv4    a source is an address
//   IPv6    it is a network of 64 bits, all of which one host can have; the most are looked for by
//           networks of 48 bits first, which is what one customer gets
//
// However slow the machine is, only some handshakes are computed in one turn of the event loop (a token bucket): else
// many nodes that reconnect at once would hold up a leader's heartbeats, another is elected, and all come again.

import { formatCidr, type Ip, parseIp, subnetOf } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { FairShare } from '../../core/base/fair-share.ts'
import type { SteadyClock } from '../base/clock.ts'

export interface AdmissionLimits {
  /** Connections within their handshake. Each costs a socket and up to 64 KiB. */
  readonly halfOpenMax: number
  /** A handshake takes half a millisecond of a core. */
  readonly handshakesPerSecond: number
  /** In one turn of the event loop. */
  readonly handshakesBurst: number
}

/** A thousand workers that lost their manager are back within three seconds. */
export const admissionLimits: AdmissionLimits = {
  halfOpenMax: 512,
  handshakesPerSecond: 400,
  handshakesBurst: 40,
}

export interface PendingHandshake {
  /** Waits for its turn to be computed. Rejects with unavailable if it ends before. */
  readonly turn: () => Promise<void>
  /** It is over, or its connection has ended. */
  readonly leave: () => void
}

export interface Admission {
  /** `evict` is called when this one must end to make room. */
  readonly enter: (address: string, evict: () => void) => PendingHandshake
  readonly halfOpen: () => number
  /** Pending handshakes ended so far to make room. */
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
    // Time that passes within a turn gives nothing: a timer comes with the next.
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
              reject(new CodedError('unavailable', 'the connection ended during the handshake'))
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
  // A link's own address has the link behind it.
  const ip = parseIp(address.replace(/%.*$/, ''))
  if (ip?.version !== 6) return { source: address, region: address }
  return { source: networkOf(ip, 64), region: networkOf(ip, 48) }
}

function networkOf(ip: Ip, prefix: number): string {
  return formatCidr(subnetOf({ ip, prefix }))
}
