// What the TCP and the UDP side of published ports have in common: their options, limits and state.

import type { Log } from '../../core/base/log-record.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { BackendPool, TaskBackend } from './backend.ts'
import type { ClientAddresses } from './client-address.ts'
import type { Descriptors } from './descriptors.ts'
import type { MeshDialer } from './mesh/mesh.ts'

/** Time as ingress needs it; the host gives the real one. */
export interface BalanceClock {
  readonly nowMs: () => number
  /** Ends after the time, or when the signal aborts. */
  readonly sleep: (ms: number, signal: AbortSignal) => Promise<void>
}

export interface IngressLimits {
  readonly connectionsPerPortMax: number
  readonly connectTimeoutMs: number
  /**
   * How long a connection waits for a backend to appear, or to answer: longer than a lone task needs
   * to be replaced, and than a first connect that was lost on a bad path.
   */
  readonly holdMs: number
  readonly tcpIdleMs: number
  readonly udpIdleMs: number
  /** For a client that sent one datagram only. */
  readonly udpOneShotIdleMs: number
  readonly udpFlowsPerPortMax: number
  /** Silence after an answer, after which a connection of a draining task is closed. */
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
  /** Why it failed, and what to do. */
  readonly reason?: string
  /** Clients now, with those that wait for a backend. */
  readonly connections?: number
  readonly held?: number
  /** Clients that were sent away: too many, or no backend in time. */
  readonly refused?: number
  /** Listed balancers that sent no PROXY header, or a wrong one. */
  readonly badHeaders?: number
}

/** What a protocol does for its port. */
export interface ProtocolPort {
  readonly pool: BackendPool
  readonly setPolicy?: (policy: IngressPolicy) => void
  readonly state: () => PortState
  readonly wake: (isDraining: (backend: TaskBackend) => boolean) => void
  readonly close: () => void
  /** Ends what has been silent for too long. */
  readonly expire: (nowMs: number) => void
}

export interface PortOptions {
  readonly port: number
  readonly log: Log
  readonly clock: BalanceClock
  readonly limits: IngressLimits
  readonly mesh: MeshDialer
  readonly clients: ClientAddresses
  /** Of the process: all ports take from the same. */
  readonly descriptors: Descriptors
}
