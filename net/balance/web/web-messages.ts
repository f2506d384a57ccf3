// The messages between the ingress and the web proxy (net/web). The side that receives a descriptor
// must close it.
//
//   web proxy                                      ingress
//                                              <-- client: a client of port 80 or 443
//                                              <-- tasks: the tasks of an upstream with h2c or a sticky cookie
//   dial: "shop, for 198.51.100.4, not task T" -->
//                                              <-- dialed: a descriptor; unanswered: no task responded in time
//                                              <-- retire: the connection's task is about to stop
//   used: byte counts, and how it was closed   -->

import type { NodeId, TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { HostSite } from '../../../core/dispatch/host-table.ts'
import type { TaskProtocol } from '../../../core/object/domains/host-route.ts'
import type { IngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { SocketAddress } from '../../linux/sockets/socket-address.ts'
import type { Overflow } from '../client-admission.ts'
import type { Descriptors } from '../descriptors.ts'
import type { ClientAddress } from '../mesh/mesh-target.ts'
import type { IngressLimits } from '../published-port.ts'
import type { AccessBatch } from './access-batch.ts'
import type { OutsideCommand, OutsideReport } from './outside-calls.ts'

export interface WebSettings {
  readonly limits: IngressLimits
  readonly descriptors: Descriptors
  readonly hasAes: boolean
  /** It may be called where promises make no progress, as in a callback of the poller. */
  readonly onReport: (report: WebReport) => void
}

export interface WebProxy {
  readonly clientCount: number
  /** Queues a command, which is executed after this call has returned. */
  readonly send: (command: WebCommand) => void
  /** Resets all connections, and passes on the last reports. */
  readonly close: () => void
}

/**
 * The new and changed entries of the host table. Tasks are omitted, because they change often and the
 * web proxy needs them only for some upstreams (`TaskList`).
 */
export interface WebTableChange {
  readonly sites: readonly HostSite[]
  readonly upstreams: readonly WebUpstream[]
  /** The host names that were removed. Removed upstreams are listed separately, by their keys. */
  readonly removedSites?: readonly string[]
  readonly removedUpstreams?: readonly string[]
  /** The current thumbprint of the ACME account. It is sent even if it has not changed. */
  readonly accountThumbprint?: string
}

export interface WebUpstream {
  readonly key: string
  readonly serviceName: string
  readonly policy: IngressPolicy
}

/** The tasks of an upstream for which the web proxy chooses a task for each request. */
export interface TaskList {
  /** The tasks for requests without a sticky session. Health and locality are already applied. */
  readonly choices: readonly { readonly taskId: TaskId; readonly hash: number }[]
  /** The entry in a sticky cookie (net/web/sticky-session.ts) of each task that is not draining. */
  readonly cookieEntries: ReadonlyMap<TaskId, string>
}

/** The numbers of hex digits that identify the service and the task in an entry of a cookie. */
export const cookieTagLength = 8
export const cookieTaskLength = 16

export type Scheme = 'http' | 'https'

/**
 * A service that publishes the same port. It receives the clients that request none of the
 * configured host names.
 */
export interface Publisher {
  /** If present, the port is published only on these addresses. */
  readonly hostAddresses?: readonly string[]
  readonly trustedProxies: readonly string[]
}

export interface DialedLink {
  readonly fd: number
  readonly taskId: TaskId
  /** The task's node. It is undefined if the task runs on this node. */
  readonly nodeId: NodeId | undefined
  /** True if the descriptor is one end of a socket pair whose other end is in the ingress. */
  readonly isPair: boolean
}

export type WebCommand =
  | OutsideCommand
  | { readonly type: 'table'; readonly change: WebTableChange }
  | { readonly type: 'tasks'; readonly upstream: string; readonly list: TaskList | undefined }
  | {
      readonly type: 'client'
      readonly scheme: Scheme
      readonly fd: number
      readonly client: SocketAddress
    }
  | {
      readonly type: 'publisher'
      readonly scheme: Scheme
      readonly publisher: Publisher | undefined
    }
  | ({ readonly type: 'dialed'; readonly id: number } & DialedLink)
  | { readonly type: 'unanswered'; readonly id: number }
  | { readonly type: 'retire'; readonly id: number }
  /**
   * Reports that the connection to a remote task has failed. The socket pair that carries its data
   * to the web proxy cannot signal a reset.
   */
  | { readonly type: 'broken'; readonly id: number }
  /** Closes each connection after its current request, because no host names are left. */
  | { readonly type: 'finish' }
  /** Closes each connection after its next response, or now if it has been idle for `idleMs`. */
  | { readonly type: 'wind-down'; readonly idleMs: number }

export interface DialReport {
  readonly type: 'dial'
  /** Identifies the connection in all later messages. */
  readonly id: number
  readonly upstream: string
  readonly client: ClientAddress
  /** The result of `Descriptors.mayBorrow` for the client. It is set when the report is queued. */
  mayBorrow?: boolean
  /** A task that has just failed a request. It is chosen again only if there is no other task. */
  readonly avoided: TaskId | undefined
  /** The task that the web proxy has chosen. If it does not answer, another task is chosen. */
  readonly wanted: TaskId | undefined
}

/** The traffic on a connection since its previous report. */
export interface UseReport {
  readonly type: 'used'
  readonly id: number
  readonly bytesIn: number
  readonly bytesOut: number
  /**
   * How the connection ended. `unanswered` means that the task closed the connection before its
   * first response. `aborted` means that the client gave up.
   */
  readonly end: 'closed' | 'aborted' | 'unanswered' | undefined
  /** True if the task has sent a valid response on this connection. */
  readonly hasAnswered?: boolean
  /** The protocol in which a request on this connection has failed without any response. */
  readonly failedProtocol?: TaskProtocol | undefined
}

export type WebReport =
  | DialReport
  | UseReport
  | OutsideReport
  /**
   * Hands back a client that requested none of the configured host names. None of its data has been
   * consumed.
   */
  | {
      readonly type: 'foreign'
      readonly scheme: Scheme
      readonly fd: number
      readonly client: SocketAddress
    }
  /**
   * The number of responses since the previous report, grouped by the first digit of the HTTP
   * status. `serviceName` is an empty string if no service matched.
   */
  | { readonly type: 'answers'; readonly serviceName: string; readonly counts: readonly number[] }
  | { readonly type: 'full'; readonly scheme: Scheme; readonly overflow: Overflow }
  | { readonly type: 'access'; readonly batch: AccessBatch }
  | { readonly type: 'log'; readonly record: Parameters<Log> }
