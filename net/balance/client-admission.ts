// Decides whether a published TCP port accepts a client. It limits the total number of connections,
// the number per client address, and the use of file descriptors. If a new client arrives when the
// port is full, unused connections are closed.

import { type Cidr, containsIp, parseCidr, parseIp } from '../../core/base/address.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { ClientFlow } from './backend.ts'
import type { PortOptions } from './published-port.ts'

/**
 * The maximum time for which a connection may stay open without having carried any data. It is
 * enforced only when the port has reached its connection limit.
 */
const silentMsMax = 10_000

type AdmissionOptions = Pick<PortOptions, 'limits' | 'descriptors'> & {
  readonly clock: Pick<PortOptions['clock'], 'nowMs'>
}
type SilentFlow = Pick<ClientFlow, 'activeAtMs' | 'destroy'>

export class ClientAdmission {
  /** The number of connected clients. */
  count = 0
  /** The number of clients that were rejected. */
  refused = 0
  readonly #options: AdmissionOptions
  readonly #silentFlows: () => Iterable<SilentFlow>
  readonly #countOf = new Map<string, number>()
  #ofClientMax = 0
  #proxies: readonly Cidr[] = []
  #roomMadeAtMs = 0

  /** `silentFlows` returns the connections on which no data has been sent yet. */
  constructor(options: AdmissionOptions, silentFlows: () => Iterable<SilentFlow>) {
    this.#options = options
    this.#silentFlows = silentFlows
  }

  setPolicy(policy: Pick<IngressPolicy, 'clientConnectionsMax' | 'trustedProxies'>): void {
    this.#ofClientMax = policy.clientConnectionsMax
    this.#proxies = policy.trustedProxies.flatMap((text) => parseCidr(text) ?? [])
  }

  /**
   * Counts a new client. Returns false if a limit is reached. The caller must then reject the
   * client.
   */
  admit(address: string): boolean {
    const { limits, descriptors } = this.#options
    const count = this.#countOf.get(address) ?? 0
    const isGreedy = this.#ofClientMax > 0 && count >= this.#ofClientMax && !this.isProxy(address)
    const isFull = this.count >= limits.connectionsPerPortMax
    if (isGreedy || isFull || !descriptors.take()) {
      if (!isGreedy) this.#closeUnusedConnections()
      this.refused += 1
      return false
    }
    this.#countOf.set(address, count + 1)
    this.count += 1
    return true
  }

  /** Records that an admitted client has disconnected. */
  dismiss(address: string): void {
    const count = this.#countOf.get(address) ?? 0
    if (count > 1) this.#countOf.set(address, count - 1)
    else this.#countOf.delete(address)
    this.count -= 1
    this.#options.descriptors.release()
  }

  #closeUnusedConnections(): void {
    const nowMs = this.#options.clock.nowMs()
    if (nowMs - this.#roomMadeAtMs < silentMsMax / 10) return
    this.#roomMadeAtMs = nowMs
    for (const flow of [...this.#silentFlows()]) {
      if (nowMs - flow.activeAtMs() >= silentMsMax) flow.destroy()
    }
  }

  /** Reports whether the address belongs to a load balancer whose PROXY header is trusted. */
  isProxy(address: string): boolean {
    if (this.#proxies.length === 0) return false
    const ip = parseIp(address)
    return ip !== undefined && this.#proxies.some((network) => containsIp(network, ip))
  }
}
