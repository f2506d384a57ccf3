// The host table contains everything that a node needs to serve host names on ports 80 and 443. The
// worker state machine builds it from the managers' assignments and its own tasks, and net/web serves it.

import type { NodeId, TaskId } from '../base/id.ts'
import type { HostRoute, Middleware } from '../object/domains/host-route.ts'
import type { IngressPolicy } from '../object/ingress-policy.ts'

export interface HostTable {
  /**
   * The host names that this node serves. If there are none, the node starts no web proxy and does
   * not bind ports 80 and 443.
   */
  readonly sites: readonly HostSite[]
  /**
   * The upstreams (groups of tasks) to which this node's host names are routed. The list also
   * includes every upstream that has a task on this node, because other nodes forward clients to
   * those tasks.
   */
  readonly upstreams: readonly HostUpstream[]
  /**
   * The thumbprint of the cluster's ACME account key (RFC 7638, base64url). It is absent while
   * there is no account.
   */
  readonly accountThumbprint?: string
}

export interface HostSite {
  readonly name: string
  readonly routes: readonly SiteRoute[]
  /**
   * Absent if this node cannot serve the host name over TLS. This happens if HTTPS is off, if the
   * certificate is not issued yet, or if this node is a locked manager.
   */
  readonly certificate?: SiteCertificate
  /**
   * True if an ACME server might send validation requests for this host name. The node then answers
   * http-01 challenges itself instead of passing them to a task.
   */
  readonly isOrdered: boolean
}

export interface SiteRoute
  extends Middleware,
    Pick<HostRoute, 'path' | 'prefix' | 'http' | 'isStripped' | 'protocol'> {
  /** The `key` of one of the table's upstreams. */
  readonly upstream: string
  /** The `key` of the upstream that `forwardAuth` names, if it names an existing service. */
  readonly authUpstream?: string
}

export interface SiteCertificate {
  /** The certificate chain in PEM format, starting with the leaf certificate. */
  readonly chain: string
  /** The private key in PEM format. */
  readonly key: string
  /**
   * Whether this is a temporary certificate that is used until the requested one arrives. Port 80
   * does not redirect to HTTPS during that time.
   */
  readonly isStandIn: boolean
}

/** The tasks of one service that accept requests on one port. */
export interface HostUpstream {
  /**
   * An identifier for this combination of service and port. It changes only if the service or the
   * port changes.
   */
  readonly key: string
  readonly serviceName: string
  readonly policy: IngressPolicy
  readonly backends: readonly IngressBackend[]
}

/** A local task with its address, or a remote task with the ID of its node. */
export type IngressBackend = { readonly taskId: TaskId; readonly port: number } & (
  | { readonly address: string; readonly address6?: string }
  | { readonly nodeId: NodeId }
)

export const emptyHostTable: HostTable = { sites: [], upstreams: [] }
