// An HTTP route is a host name, optionally with a path, under which a service is reachable on ports
// 80 and 443. Routes are defined by the service's `skep.host*` labels, or by Traefik or Caddy
// labels if the cluster is configured to read them.

import type { ServiceId } from '../../base/id.ts'

/** The source of a host name's certificate. */
export type HttpsMode =
  /** Uses a public CA. For private host names and IP addresses, uses the internal CA instead. */
  | { readonly type: 'auto' }
  /** Uses the ACME server even for a private host name, unless that server is a public CA. */
  | { readonly type: 'acme' }
  /** Always uses the internal CA. */
  | { readonly type: 'local' }
  | { readonly type: 'off' }
  /** Uses the chain and key in the secret with this name. */
  | { readonly type: 'secret'; readonly name: string }
  /** Uses the ACME dns-01 challenge, with the DNS provider in the secret with this name. */
  | { readonly type: 'dns'; readonly name: string }

export type TaskProtocol = 'http' | 'h2c' | 'https'

/** HTTP Basic authentication (RFC 7617) for a route. */
export interface BasicAuth {
  readonly realm: string
  /** The users as htpasswd lines of the form "name:hash". */
  readonly users: readonly string[]
  /** True if the Authorization header is removed before the request reaches the task. */
  readonly isRemoved: boolean
}

/**
 * A path prefix that is compared as a plain string, which is how Traefik and Caddy match paths. For
 * example, "/admin" also matches /admin.php.
 */
export interface PlainPrefix {
  /** The route's `path`, with or without a trailing slash. */
  readonly text: string
  /** True if `text` is in lower case and request paths must be lowercased before matching. */
  readonly isCaseless: boolean
}

/** Forward authentication: another HTTP server decides whether a request may reach the task. */
export interface ForwardAuth {
  /** The server's URL. Its host is the name of a service, or a name or address outside the cluster. */
  readonly url: string
  /** The lower-case names of the headers that are copied from the server's response to the request. */
  readonly copiedHeaders: readonly string[]
}

/** A fixed header, which replaces all headers of the same name. An empty value only removes them. */
export interface FixedHeader {
  readonly name: string
  /** The value's UTF-8 bytes, one for each character, which is how the proxy holds header values. */
  readonly value: string
  /** True if the header is sent only to clients that use HTTPS, as HSTS requires. */
  readonly isHttpsOnly?: boolean
}

/** The cookie that keeps a browser with one task. */
export interface StickyCookie {
  readonly name: string
  /** The attributes of Set-Cookie, such as "Path=/" and "HttpOnly". */
  readonly attributes: readonly string[]
}

/**
 * What the proxy does with a route's requests besides forwarding them. Released agents know only
 * `basicAuth`.
 */
export interface Middleware {
  /** If present, only clients in these networks (CIDR notation) are served. */
  readonly allowedNetworks?: readonly string[]
  readonly basicAuth?: BasicAuth
  readonly forwardAuth?: ForwardAuth
  readonly requestHeaders?: readonly FixedHeader[]
  readonly responseHeaders?: readonly FixedHeader[]
  /** A path such as "/app" that is put in front of each request's path. It excludes `isStripped`. */
  readonly addedPrefix?: string
  readonly stickyCookie?: StickyCookie
  readonly isLogged?: boolean
  readonly isCompressed?: boolean
  /** If present, a guard cannot be applied, and every request is rejected. The text is the reason. */
  readonly blockedBy?: string
}

export interface HostRoute extends Middleware {
  /**
   * The host name, such as "shop.example" or "*.shop.example", or a normalized IP address. A host
   * name is in lower case, is encoded as Punycode, and has no trailing dot.
   */
  readonly name: string
  /**
   * Either "/" or a prefix of whole segments without a trailing slash. For example, "/api" matches
   * /api and /api/x, but not /apix.
   */
  readonly path: string
  /**
   * If present, requests are matched against this prefix instead of `path`. A password then
   * protects the same requests as it would in Traefik or Caddy.
   */
  readonly prefix?: PlainPrefix
  /** The container's port. If absent, the port on which the container listens is used. */
  readonly port?: number
  readonly https: HttpsMode
  /** How requests on port 80 are handled once the host name has a certificate. */
  readonly http: 'redirect' | 'serve'
  /** True if `path` is removed from the request before it reaches the task. */
  readonly isStripped: boolean
  readonly protocol: TaskProtocol
  /** The name of the secret with an htpasswd file, from which the leader fills in `basicAuth`. */
  readonly authSecret?: string
  /** Other services with the same route. Requests are balanced over their tasks too. */
  readonly peerIds?: readonly ServiceId[]
  /** Placement constraints. Only nodes that satisfy all of them serve the route. */
  readonly nodes: readonly string[]
}

/** Reports whether the route has a guard that released agents would ignore. */
export function hasNewGuard(route: Middleware): boolean {
  const { allowedNetworks, forwardAuth, blockedBy, requestHeaders } = route
  // An added prefix hides the task's other paths.
  if (route.addedPrefix !== undefined) return true
  // A task may trust a header because the proxy removes it from the requests of clients.
  if (requestHeaders?.some(({ value }) => value === '') === true) return true
  return (allowedNetworks ?? forwardAuth ?? blockedBy) !== undefined
}

/** Reports whether the route restricts who can reach its service. */
export function isGuarded(route: Middleware & Pick<HostRoute, 'authSecret'>): boolean {
  return hasNewGuard(route) || hasPassword(route)
}

export function hasPassword(route: Pick<HostRoute, 'basicAuth' | 'authSecret'>): boolean {
  return (route.basicAuth ?? route.authSecret) !== undefined
}

/** Reports whether this is TCP port 80 or 443, on which nodes serve host names. */
export function isHostPort(at: { readonly port: number; readonly protocol: string }): boolean {
  return at.protocol === 'tcp' && (at.port === 80 || at.port === 443)
}
