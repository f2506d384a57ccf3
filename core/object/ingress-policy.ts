// The ingress policy holds the options for a service's published ports that Swarm does not have.
// The routing mesh on every node applies it. It is stored in service labels, so that Docker's CLI
// and stack files can set it.
//
//   skep.ingress.scope           cluster | node      use only tasks on the node that the client reached
//   skep.ingress.prefer          even | local        prefer tasks on the node that the client reached
//   skep.ingress.affinity        none | client       send each client address to the same task
//   skep.ingress.proxy-protocol  none | v1 | v2      send a PROXY protocol header to the task
//   skep.ingress.trusted-proxies 10.1.0.0/16,...     load balancers whose PROXY header is trusted
//   skep.ingress.connect-timeout 3s                  time for a task to accept a connection
//   skep.ingress.idle-timeout    1h                  idle time after which a connection is closed
//   skep.ingress.drain-timeout   10s                 time for connections to end before a task stops
//   skep.ingress.client-connections-max  0           concurrent connections per address; 0 means no limit

export interface IngressPolicy {
  /** The default is `cluster`. */
  readonly scope?: 'cluster' | 'node'
  /** A node sets this field if it expects no task, so that clients fail instead of waiting. */
  readonly isFailingFast?: true
  readonly prefer: 'even' | 'local'
  readonly affinity: 'none' | 'client'
  readonly proxyProtocol: 'none' | 'v1' | 'v2'
  /** The trusted networks in CIDR notation. */
  readonly trustedProxies: readonly string[]
  readonly connectTimeoutMs: number
  readonly idleTimeoutMs: number
  readonly drainTimeoutMs: number
  /** The connection limit per client address. With 0, only the port's overall limit applies. */
  readonly clientConnectionsMax: number
}

export const defaultIngressPolicy: IngressPolicy = {
  prefer: 'even',
  affinity: 'none',
  proxyProtocol: 'none',
  trustedProxies: [],
  connectTimeoutMs: 3_000,
  idleTimeoutMs: 3_600_000,
  drainTimeoutMs: 10_000,
  clientConnectionsMax: 0,
}
