// The options, limits and state that published TCP and UDP ports have in common.

import type { Log } from '../../core/base/log-record.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { BackendPool, TaskBackend } from './backend.ts'
import type { ClientAddresses } from './client-address.ts'
import type { Descriptors } from './descriptors.ts'
import type { MeshDialer } from './mesh/mesh.ts'

/** The clock functions that the ingress needs. The agent passes in the real clock. */
export interface BalanceClock {
  readonly nowMs: () => number
  /** Waits for the given time, or until the signal aborts. */
  readonly sleep: (ms: number, signal: AbortSignal) => Promise<void>
}

export interface IngressLimits {
  readonly connectionsPerPortMax: number
  readonly connectTimeoutMs: number
  /**
   * How long a client connection waits for a backend to appear or respond. The wait is long enough
   * for a service's only task to be replaced. It also allows a lost connection attempt to be
   * retried on a bad network.
   */
  readonly holdMs: number
  readonly tcpIdleMs: number
  readonly udpIdleMs: number
  /** The idle timeout for a client that has sent only one datagram. */
  readonly udpOneShotIdleMs: number
  readonly udpFlowsPerPortMax: number
  /**
   * A connection to a draining task is closed when it has been idle for this long after a response.
   */
  readonly drainIdleMs: number
}

export const defaultLimits: IngressLimits = {
  connectionsPerPortMax: 10_000,
  connectTimeoutMs: 3_000,
  holdMs: 10_000,
  tcpIdleMs: 3_600_000,
  udpIdleMs: 60_000,
  udpOneShotIdleMs: 10_000,
  udpFlowsPerPortMax: 4_096,
  drainIdleMs: 2_000,
}

export interface PortState {
  readonly state: 'starting' | 'listening' | 'failed'
  /** The cause of the failure and the suggested fix. */
  readonly reason?: string
  /** The number of connected clients, including those that are waiting for a backend. */
  readonly connections?: number
  readonly held?: number
  /**
   * The number of clients that were rejected because of a limit, or because no backend responded in
   * time.
   */
  readonly refused?: number
  /**
   * The number of connections from trusted load balancers whose PROXY header was missing or
   * invalid.
   */
  readonly badHeaders?: number
}

/** The interface that TCP and UDP ports both implement. */
export interface ProtocolPort {
  readonly pool: BackendPool
  readonly setPolicy?: (policy: IngressPolicy) => void
  readonly state: () => PortState
  readonly wake: (isDraining: (backend: TaskBackend) => boolean) => void
  /** Starts listening, and keeps trying after a failure. `hasBacklog` is true if many clients may be waiting. */
  readonly listen?: (hasBacklog: boolean) => void
  /** Closes the listening socket. Clients that were already accepted are still served. */
  readonly unlisten?: () => void
  readonly close: () => void
  /** Works like `Ingress.finish`. */
  readonly finish?: (elapsedMs: number) => boolean
  /** Closes the connections that have been idle for too long. */
  readonly expire: (nowMs: number) => void
}

export interface PortOptions {
  readonly port: number
  /** The address to listen on. By default, the port listens on all IPv4 and IPv6 addresses. */
  readonly hostAddress?: string
  readonly log: Log
  readonly clock: BalanceClock
  readonly limits: IngressLimits
  readonly mesh: MeshDialer
  readonly clients: ClientAddresses
  /**
   * The limit on the file descriptors that connections can use. All ports of the process share it.
   */
  readonly descriptors: Descriptors
}
