// What the main thread and the web thread say to each other. Descriptors travel as numbers: both are of one process,
// and who is told of one has to close it.
//
//   web thread                                   main thread
//   dial: "shop, for 198.51.100.4, not task T" -->
//                                            <-- dialed: a descriptor, or none within the time of a hold
//                                            <-- retire: its task leaves
//   used: what was counted, and when it is closed -->

import type { TaskId } from '../../../core/base/id.ts'
import type { LogRecord } from '../../../core/base/log-record.ts'
import type { HostSite } from '../../../core/dispatch/host-table.ts'
import type { IngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { SocketAddress } from '../../linux/sockets/socket-address.ts'
import type { ClientAddress } from '../mesh/mesh-target.ts'
import type { IngressLimits } from '../published-port.ts'

export interface WebSettings {
  /** An eventfd, signalled after each command. */
  readonly wakeFd: number
  readonly limits: IngressLimits
  /** `Descriptors.shared` of the main thread. */
  readonly descriptors: SharedArrayBuffer
  readonly hasAes: boolean
}

/** What is new or other in the host table; without the tasks, which are the main thread's. */
export interface WebTableChange {
  readonly sites: readonly HostSite[]
  readonly upstreams: readonly WebUpstream[]
  /** By name, and by key. */
  readonly removedSites?: readonly string[]
  readonly removedUpstreams?: readonly string[]
  /** As it is now, changed or not. */
  readonly accountThumbprint?: string
}

export interface WebUpstream {
  readonly key: string
  readonly serviceName: string
  readonly policy: IngressPolicy
}

export type Scheme = 'http' | 'https'

/** A service that publishes the same port, and gets the clients that ask for none of our names. */
export interface Publisher {
  readonly trustedProxies: readonly string[]
}

export interface DialedLink {
  readonly fd: number
  readonly taskId: TaskId
  /** One of a socket pair, with the main thread at its other end. */
  readonly isPair: boolean
}

export type WebCommand =
  | { readonly type: 'table'; readonly change: WebTableChange }
  | { readonly type: 'listen'; readonly scheme: Scheme; readonly fd: number }
  | { readonly type: 'unlisten'; readonly scheme: Scheme }
  | {
      readonly type: 'publisher'
      readonly scheme: Scheme
      readonly publisher: Publisher | undefined
    }
  | ({ readonly type: 'dialed'; readonly id: number } & DialedLink)
  | { readonly type: 'unanswered'; readonly id: number }
  | { readonly type: 'retire'; readonly id: number }
  /** What lies behind a socket pair has broken, which that cannot say by itself. */
  | { readonly type: 'broken'; readonly id: number }
  /** No names are left: requests under way end, and then the thread. */
  | { readonly type: 'finish' }
  /** All is reset, and the thread ends. */
  | { readonly type: 'close' }

export interface DialReport {
  readonly type: 'dial'
  /** Of the connection, in all that is said of it. */
  readonly id: number
  readonly upstream: string
  readonly client: ClientAddress
  /** Has just broken a request off: another one, if there is any. */
  readonly avoided: TaskId | undefined
}

/** Since the last one of this connection. */
export interface UseReport {
  readonly type: 'used'
  readonly id: number
  readonly bytesIn: number
  readonly bytesOut: number
  /** `unanswered`: the task has broken it off before its first answer. `aborted`: the client has. */
  readonly end: 'closed' | 'aborted' | 'unanswered' | undefined
}

export type WebReport =
  | DialReport
  | UseReport
  /** A client that asks for none of our names; nothing of it was read. */
  | {
      readonly type: 'foreign'
      readonly scheme: Scheme
      readonly fd: number
      readonly client: SocketAddress
    }
  /** Since the last one, by the first digit of their status; the service is '' for requests that have none. */
  | { readonly type: 'answers'; readonly serviceName: string; readonly counts: readonly number[] }
  | { readonly type: 'log'; readonly record: LogRecord }
