// Which clients a published TCP port takes: up to so many in all and of each address, and as many as the
// process has descriptors for. Who comes when it is full makes room by ending clients that send nothing.

import { type Cidr, containsIp, parseCidr, parseIp } from '../../core/base/address.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { ClientFlow } from './backend.ts'
import type { PortOptions } from './published-port.ts'

/** Clients on whose connection nothing was sent for so long make room. */
const silentMsMax = 10_000

type AdmissionOptions = Pick<PortOptions, 'limits' | 'descriptors'> & {
  readonly clock: Pick<PortOptions['clock'], 'nowMs'>
}
type SilentFlow = Pick<ClientFlow, 'activeAtMs' | 'destroy'>

export class ClientAdmission {
  /** Clients now. */
  count = 0
  /** Clients that were sent away. */
  refused = 0
  readonly #options: AdmissionOptions
  readonly #silentFlows: () => Iterable<SilentFlow>
  readonly #countOf = new Map<string, number>()
  #ofClientMax = 0
  #proxies: readonly Cidr[] = []
  #roomMadeAtMs = 0

  /** `silentFlows`: those on which nothing was sent yet. */
  constructor(options: AdmissionOptions, silentFlows: () => Iterable<SilentFlow>) {
    this.#options = options
    this.#silentFlows = silentFlows
  }

  setPolicy(policy: Pick<IngressPolicy, 'clientConnectionsMax' | 'trustedProxies'>): void {
    this.#ofClientMax = policy.clientConnectionsMax
    this.#proxies = policy.trustedProxies.flatMap((text) => parseCidr(text) ?? [])
  }

  /** Counts a client; false, and it is to be sent away, if there are too many. */
  admit(address: string): boolean {
    const { limits, descriptors } = this.#options
    const count = this.#countOf.get(address) ?? 0
    const isGreedy = this.#ofClientMax > 0 && count >= this.#ofClientMax && !this.isProxy(address)
    const isFull = this.count >= limits.connectionsPerPortMax
    if (isGreedy || isFull || !descriptors.take()) {
      if (!isGreedy) this.#makeRoom()
      this.refused += 1
      return false
    }
    this.#countOf.set(address, count + 1)
    this.count += 1
    return true
  }

  /** A client is gone, after `admit`. */
  dismiss(address: string): void {
    const count = this.#countOf.get(address) ?? 0
    if (count > 1) this.#countOf.set(address, count - 1)
    else this.#countOf.delete(address)
    this.count -= 1
    this.#options.descriptors.giveBack()
  }

  #makeRoom(): void {
    const nowMs = this.#options.clock.nowMs()
    if (nowMs - this.#roomMadeAtMs < silentMsMax / 10) return
    this.#roomMadeAtMs = nowMs
    for (const flow of [...this.#silentFlows()]) {
      if (nowMs - flow.activeAtMs() >= silentMsMax) flow.destroy()
    }
  }

  /** One of the balancers whose PROXY header is trusted. */
  isProxy(address: string): boolean {
    if (this.#proxies.length === 0) return false
    const ip = parseIp(address)
    return ip !== undefined && this.#proxies.some((network) => containsIp(network, ip))
  }
}
