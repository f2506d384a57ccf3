// Host table: all that one node must know to answer for names on ports 80 and 443. The worker machine makes it of what
// the managers have sent and of its own tasks; net/web serves it.

import type { NodeId, TaskId } from '../base/id.ts'
import type { HostRoute } from '../object/host-route.ts'
import type { IngressPolicy } from '../object/ingress-policy.ts'

export interface HostTable {
  /** The names that this node answers for. Without any it has no web thread, and leaves ports 80 and 443 alone. */
  readonly sites: readonly HostSite[]
  /** Those that the sites lead to, and those with a task on this node: other nodes send their clients here. */
  readonly upstreams: readonly HostUpstream[]
  /** Of the key of the cluster's ACME account (RFC 7638, base64url); absent while there is none. */
  readonly accountThumbprint?: string
}

export interface HostSite {
  readonly name: string
  readonly routes: readonly SiteRoute[]
  /** Absent: no TLS for this name here (it is off, not made yet, or this manager is locked). */
  readonly certificate?: SiteCertificate
  /** An authority may come and ask: http-01 challenges are answered by the node, not by a task. */
  readonly isOrdered: boolean
}

export interface SiteRoute
  extends Pick<HostRoute, 'path' | 'prefix' | 'http' | 'isStripped' | 'protocol' | 'basicAuth'> {
  /** The `key` of one of the table's upstreams. */
  readonly upstream: string
}

export interface SiteCertificate {
  /** PEM, the name's own certificate first. */
  readonly chain: string
  /** PEM. */
  readonly key: string
  /** It stands in until the one that was asked for has come: port 80 does not lead to HTTPS yet. */
  readonly isStandIn: boolean
}

/** The tasks of one service that take requests on one port. */
export interface HostUpstream {
  /** The same for as long as service and port are. */
  readonly key: string
  readonly serviceName: string
  readonly policy: IngressPolicy
  readonly backends: readonly IngressBackend[]
}

/** A task of this node with its address, or one of another node, which knows that. */
export type IngressBackend = { readonly taskId: TaskId; readonly port: number } & (
  | { readonly address: string; readonly address6?: string }
  | { readonly nodeId: NodeId }
)

export const emptyHostTable: HostTable = { sites: [], upstreams: [] }
