// Counts and logs the connections that a TCP port has lost because it was full. The logged error
// makes `agent status` report the port (core/base/error-events.ts).

import { minuteMs } from '../../core/base/time.ts'
import type { Overflow } from './client-admission.ts'
import type { PortOptions } from './published-port.ts'

type FullPortOptions = Pick<PortOptions, 'port' | 'log' | 'limits' | 'descriptors'> & {
  readonly clock: Pick<PortOptions['clock'], 'nowMs'>
}

/** The kernel has no descriptor for a new client, so clients wait in the kernel's queue. */
export const outOfDescriptors: Overflow = {
  limit: 'descriptors',
  refused: 0,
  evicted: 0,
  client: '',
}

export class FullPort {
  refused = 0
  evicted = 0
  readonly #options: FullPortOptions
  #loggedAtMs = -Infinity

  constructor(options: FullPortOptions) {
    this.#options = options
  }

  /** Counts the overflow. It is logged at most once a minute. */
  note({ limit, refused, evicted, client }: Overflow): void {
    const { port, log, limits, descriptors, clock } = this.#options
    this.refused += refused
    this.evicted += evicted
    const nowMs = clock.nowMs()
    if (nowMs - this.#loggedAtMs < minuteMs) return
    this.#loggedAtMs = nowMs
    const reason =
      limit === 'port'
        ? `port ${port} has reached its limit of ${limits.connectionsPerPortMax} connections`
        : `port ${port} has no file descriptors left, because the limit on open files allows ${descriptors.connectionsMax} connections on all ports`
    log('error', 'ingress.full', { reason, client, refused: this.refused, evicted: this.evicted })
  }
}
