// Limits the rate of handshakes. The first message of a handshake (a hello) costs four
// elliptic-curve multiplications before its sender is authenticated. An attacker can forge both the
// source address and the node tag of a datagram.
//
// There is a fixed budget of responses for each second. A sender is refused once it has used as
// many responses as remain in the budget. A sender that floods this node thus gets 200 of 400
// responses, and each further sender gets at most half of the rest.
//
// An attacker who keeps changing source addresses can exhaust the UDP budget. TCP connections and
// relays have separate budgets. The attack cannot exhaust those budgets, because the source of a
// TCP connection or a relayed message cannot be forged. A node that gets no response over UDP tries
// TCP and relays next (path-manager.ts).

import type { HandshakeRoute } from './plane-messages.ts'

/** The maximum number of handshake responses per second for each transport. */
const perSecond = { udp: 400, tcp: 100, relay: 100 } as const

export interface Hello {
  /** The tag of the node that the hello claims to be from. */
  readonly tag: number
  readonly route: HandshakeRoute
}

/** Tracks the handshake responses that remain in the current second. */
export class HelloBudget {
  readonly #steadyMs: () => number
  readonly #left = { ...perSecond }
  /**
   * The number of handshake responses sent in the current second. Each response is counted under
   * two keys: the source address alone, and the source address together with the sender's node tag.
   */
  readonly #taken = new Map<string, number>()
  #startedMs = Number.NEGATIVE_INFINITY

  constructor(steadyMs: () => number) {
    this.#steadyMs = steadyMs
  }

  /**
   * Reports whether another handshake response is allowed in the current second for this transport
   * (UDP, TCP or relay).
   */
  hasAny(type: HandshakeRoute['type']): boolean {
    const nowMs = this.#steadyMs()
    if (nowMs - this.#startedMs > 1_000) {
      this.#startedMs = nowMs
      this.#taken.clear()
      Object.assign(this.#left, perSecond)
    }
    return this.#left[type] > 0
  }

  /** Takes one response from the budget. Returns false if this sender has used up its share. */
  take({ tag, route }: Hello): boolean {
    if (!this.hasAny(route.type)) return false
    const left = this.#left[route.type]
    const address = addressOf(route)
    const name = `${address} ${tag}`
    const [ofAddress, ofName] = [this.#taken.get(address) ?? 0, this.#taken.get(name) ?? 0]
    // The limit for a source address is higher than the limit for a single node, because many nodes
    // can share one address behind a NAT.
    if (ofName >= left || ofAddress >= 2 * left) return false
    this.#taken.set(address, ofAddress + 1)
    this.#taken.set(name, ofName + 1)
    this.#left[route.type]--
    return true
  }
}

function addressOf(route: HandshakeRoute): string {
  if (route.type === 'udp') return `udp ${route.host}`
  return route.type === 'tcp' ? `tcp ${route.host ?? route.link}` : `relay ${route.via}`
}
