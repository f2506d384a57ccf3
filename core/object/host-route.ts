// Host route: a name, or a path below one, under which a service answers on ports 80 and 443. It stands in the
// service's labels, ours (`skep.host*`) or, where the cluster is told to read them, those of Traefik or Caddy.

/** Where the certificate of a name comes from. */
export type HttpsMode =
  /** A public authority; for private names and addresses the cluster's own root. */
  | { readonly type: 'auto' }
  /** Always the cluster's own root. */
  | { readonly type: 'local' }
  | { readonly type: 'off' }
  /** Chain and key stand in the secret of this name. */
  | { readonly type: 'secret'; readonly name: string }

export type TaskProtocol = 'http' | 'h2c' | 'https'

/** HTTP Basic authentication (RFC 7617) in front of a route. */
export interface BasicAuth {
  readonly realm: string
  /** As lines of an htpasswd file: "name:hash". */
  readonly users: readonly string[]
  /** The task does not see the Authorization field. */
  readonly isRemoved: boolean
}

/** Paths as Traefik and Caddy match them: all that begin with the text, so "/admin" has /admin.php too. */
export interface PlainPrefix {
  /** A route's `path`, with or without a slash behind it. */
  readonly text: string
  /** It is in lower case, and so must a request's path be made. */
  readonly isCaseless: boolean
}

export interface HostRoute {
  /** Lower case and punycode, without a final dot: "shop.example", "*.shop.example", or an address as formatIp has it. */
  readonly name: string
  /** "/", or a prefix of whole segments without a final slash: "/api" has /api and /api/x, not /apix. */
  readonly path: string
  /** Which requests it takes, in place of the whole segments of `path`: a password guards exactly these. */
  readonly prefix?: PlainPrefix
  /** The container's. Absent: the one that it listens on. */
  readonly port?: number
  readonly https: HttpsMode
  /** What port 80 does once there is a certificate. */
  readonly http: 'redirect' | 'serve'
  /** The task does not see `path`. */
  readonly isStripped: boolean
  readonly protocol: TaskProtocol
  /** Constraints, as those of a placement: only nodes that meet all answer. */
  readonly nodes: readonly string[]
  readonly basicAuth?: BasicAuth
}

/** True for the two ports on which nodes answer for names. */
export function isHostPort(at: { readonly port: number; readonly protocol: string }): boolean {
  return at.protocol === 'tcp' && (at.port === 80 || at.port === 443)
}
