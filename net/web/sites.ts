// Maps host names and URL paths to the upstream services that handle them. A `Sites` object is
// immutable, so each change to the configured host names creates a new object.

import { type Cidr, containsIp, formatIp, parseCidr, parseIp } from '../../core/base/address.ts'
import type { HostSite, SiteRoute } from '../../core/dispatch/host-table.ts'
import { anyHost } from '../../core/object/domains/host-name.ts'
import { defaultIngressPolicy } from '../../core/object/ingress-policy.ts'
import type { WebTableChange, WebUpstream } from '../balance/web/web-messages.ts'
import type { Origin } from './forwarded.ts'
import { type AuthServer, authServerOf } from './guards/auth-server.ts'

export interface Site extends Omit<HostSite, 'routes'> {
  /** The routes, with the longest path first. */
  readonly routes: readonly Route[]
  readonly hasGuards: boolean
  /** The site as the ingress has sent it. */
  readonly source: HostSite
}

export interface Route extends Omit<SiteRoute, 'upstream'> {
  readonly upstream: Upstream
  /** Undefined if the route is open to all clients. */
  readonly guards: Guards | undefined
}

/** The access rules of a route, in the form in which guards.ts applies them. */
export interface Guards {
  /** Two routes admit the same requests if they have the same key. */
  readonly key: string
  readonly blockedBy: string | undefined
  readonly networks: readonly Cidr[] | undefined
  readonly authServer: AuthServer | undefined
  /** Undefined for a server outside the cluster, and for a service that does not exist. */
  readonly authUpstream: Upstream | undefined
}

export interface Upstream extends WebUpstream {
  readonly proxies: readonly Cidr[]
}

export interface Routed {
  readonly route: Route
  /** The request target to send to the task. */
  readonly target: string
  /** The target with the route's path, if that path was stripped. */
  readonly unstripped?: string
  /**
   * Present if the request names a stripped path without a trailing slash. The value is the same
   * target with that slash. Routes from Traefik and Caddy labels never have it, because those
   * proxies do not redirect.
   */
  readonly withSlash?: string
}

/** A request whose route is known. */
export interface RoutedRequest extends Routed {
  readonly site: Site
  /** The requested host name, in normalized form. */
  readonly name: string
  readonly origin: Origin
}

export class Sites {
  readonly accountThumbprint: string | undefined
  /** The load balancers that at least one service trusts. */
  readonly proxies: readonly Cidr[]
  readonly #upstreams: Map<string, Upstream>
  readonly #sites: Map<string, Site>
  readonly #ofAddresses: readonly Site[]

  /** Creates the result of applying `change` to `before`. */
  constructor(change: WebTableChange, before?: Sites) {
    const { sites, upstreams, removedSites = [], removedUpstreams = [] } = change
    this.#upstreams = new Map(before === undefined ? [] : before.#upstreams)
    this.#sites = new Map(before === undefined ? [] : before.#sites)
    for (const key of removedUpstreams) this.#upstreams.delete(key)
    for (const name of removedSites) this.#sites.delete(name)
    for (const one of upstreams)
      this.#upstreams.set(one.key, { ...one, proxies: parseProxies(one.policy) })
    const changed = new Set([...removedUpstreams, ...upstreams.map(({ key }) => key)])
    if (changed.size > 0) for (const site of this.#sites.values()) this.#follow(site, changed)
    for (const site of sites) this.#place(site)
    const trustedProxies = new Set<string>()
    for (const { policy } of this.#upstreams.values())
      for (const text of policy.trustedProxies) trustedProxies.add(text)
    this.accountThumbprint = change.accountThumbprint
    this.proxies = parseProxies({ trustedProxies: [...trustedProxies] })
    const names = new Set(
      [...(before === undefined ? [] : before.#ofAddresses), ...sites].map(({ name }) => name),
    )
    this.#ofAddresses = [...names]
      .flatMap((name) => this.#sites.get(name) ?? [])
      .filter(({ name, certificate }) => certificate !== undefined && parseIp(name) !== undefined)
  }

  #place(site: HostSite): void {
    const routes = site.routes
      .flatMap((route) => this.#routeOf(route) ?? [])
      .sort((a, b) => textOf(b).length - textOf(a).length)
    const hasGuards = routes.some(({ guards }) => guards !== undefined)
    this.#sites.set(site.name, { ...site, routes, hasGuards, source: site })
  }

  #routeOf(route: SiteRoute): Route | undefined {
    const upstream = this.#upstreams.get(route.upstream)
    const guards = guardsOf(route, this.#upstreams)
    if (upstream !== undefined) return { ...route, upstream, guards }
    // A guarded route keeps its path, because a shorter route would otherwise get its requests.
    const blockedBy = 'this node does not know the service of this route'
    return guards && { ...route, upstream: noUpstream, guards: { ...guards, blockedBy } }
  }

  /** Rebuilds a site's routes if any of its upstreams has been added, replaced or removed. */
  #follow({ source }: Site, changed: ReadonlySet<string>): void {
    const isTouched = ({ upstream, authUpstream = upstream }: SiteRoute): boolean =>
      changed.has(upstream) || changed.has(authUpstream)
    if (source.routes.some(isTouched)) this.#place(source)
  }

  /** Returns the certificate chains of all sites. */
  chains(): ReadonlySet<string> {
    const chains = new Set<string>()
    for (const { certificate } of this.#sites.values())
      if (certificate !== undefined) chains.add(certificate.chain)
    return chains
  }

  /**
   * Finds the site for a host name that `nameOf` has normalized. A wildcard matches exactly one
   * label, as in certificates.
   */
  find(name: string): Site | undefined {
    const own = this.#sites.get(name)
    const dot = name.indexOf('.')
    if (own !== undefined) return own
    const wildcard = dot <= 0 ? undefined : this.#sites.get(`*${name.slice(dot)}`)
    return wildcard ?? this.#sites.get(anyHost)
  }

  /**
   * Finds the website for a TLS client that sent no server name (SNI), using the local IP address
   * of the connection. If only one website has an IP address as its name, that website always
   * matches. The addresses are not compared in that case, because NAT might have changed the
   * destination address.
   */
  findUnnamed(localAddress: string): Site | undefined {
    const sites = this.#ofAddresses
    return sites.length === 1 ? sites[0] : sites.find(({ name }) => name === localAddress)
  }
}

const noUpstream: Upstream = { key: '', serviceName: '', policy: defaultIngressPolicy, proxies: [] }

function guardsOf(route: SiteRoute, upstreams: ReadonlyMap<string, Upstream>): Guards | undefined {
  const { blockedBy, allowedNetworks, basicAuth, forwardAuth, authUpstream } = route
  const rules = [blockedBy, allowedNetworks, basicAuth?.users, forwardAuth]
  if (rules.every((rule) => rule === undefined)) return undefined
  const upstream = authUpstream === undefined ? undefined : upstreams.get(authUpstream)
  return {
    key: JSON.stringify([...rules, authUpstream]),
    blockedBy,
    networks: allowedNetworks?.flatMap((text) => parseCidr(text) ?? []),
    authServer: forwardAuth && authServerOf(forwardAuth),
    authUpstream: upstream,
  }
}

export function parseProxies(policy: {
  readonly trustedProxies: readonly string[]
}): readonly Cidr[] {
  return policy.trustedProxies.flatMap((text) => parseCidr(text) ?? [])
}

export function isAmong(networks: readonly Cidr[], address: string): boolean {
  const ip = networks.length === 0 ? undefined : parseIp(address)
  return ip !== undefined && networks.some((network) => containsIp(network, ip))
}

/**
 * Normalizes the name from a Host header or from SNI, so that it can be used to look up a site.
 * Returns an empty string if the name is invalid.
 */
export function nameOf(authority: string): string {
  const [, name, ip6] = /^(?:([\w.-]+?)\.?|\[([\da-f:.]+)\])(?::\d*)?$/i.exec(authority) ?? []
  if (name !== undefined) return name.toLowerCase()
  const ip = parseIp(ip6 ?? '')
  return ip === undefined ? '' : formatIp(ip)
}

/**
 * Returns the route for a request target, or undefined if none matches. Returns 'ambiguous' if the
 * path is unsafe to forward because servers could interpret it differently. Such a path could
 * escape from its route, or bypass the guards of another route.
 */
export function findRoute(site: Site, target: string): Routed | 'ambiguous' | undefined {
  const { routes } = site
  const [first] = routes
  // An authentication server may have rules for paths, so it must see the normalized path.
  if (first?.path === '/' && (first.guards?.authServer ?? first.addedPrefix) === undefined)
    return { route: first, target }
  const mark = target.indexOf('?')
  const [raw, query] = mark < 0 ? [target, ''] : [target.slice(0, mark), target.slice(mark)]
  const decoded = raw.includes('%') ? decodeUnreserved(raw) : raw
  const path = withoutDots(decoded)
  const route = routes.find((one) =>
    takes(one, {
      path: one.prefix?.isCaseless === true ? path.toLowerCase() : path,
      text: textOf(one),
    }),
  )
  if (route === undefined) return undefined
  if ((site.hasGuards || route.path !== '/') && hidesDots(path)) return 'ambiguous'
  if (site.hasGuards && isAmbiguous(routes, route, path)) return 'ambiguous'
  if (route.addedPrefix !== undefined) {
    if (hidesDots(path) || !path.startsWith('/')) return 'ambiguous'
    return { route, target: route.addedPrefix + path + query, unstripped: path + query }
  }
  if (route.isStripped && route.path !== '/') {
    const rest = path.slice(route.path.length)
    const unstripped = path + query
    if (rest === '' && route.prefix === undefined)
      return { route, target: `/${query}`, unstripped, withSlash: `${path}/${query}` }
    // Removing the route's prefix can leave a path that starts with "." or "..". For example,
    // removing "/app" from "/app../x" leaves "../x". Such segments are resolved here.
    return {
      route,
      target: (rest.startsWith('/') ? rest : withoutDots(`/${rest}`)) + query,
      unstripped,
    }
  }
  // The segments "." and ".." are resolved before the path is forwarded, so that the task cannot
  // resolve them differently.
  return { route, target: path === decoded ? target : path + query }
}

function textOf({ prefix, path }: Pick<Route, 'prefix' | 'path'>): string {
  return prefix?.text ?? path
}

/**
 * Reports whether a route matches a path. `text` is the route's path, normalized in the same way as
 * `path`.
 */
function takes(
  route: Route,
  { path, text }: { readonly path: string; readonly text: string },
): boolean {
  if (text === '/') return true
  const isWhole = path.length === text.length || path[text.length] === '/'
  return path.startsWith(text) && (isWhole || route.prefix !== undefined)
}

/**
 * Detects disguised ".." segments in a normalized path. Some servers treat "..%2F", "..\" or "..;"
 * as a reference to the parent directory.
 */
function hidesDots(path: string): boolean {
  return path.includes('..') && /\/\.\.(?:[/;]|$)/.test(unwrap(path))
}

/**
 * Reports whether a server could interpret the path so that it matches a route with different
 * guards. Some servers do the following:
 * - decode slashes, treat backslashes as slashes, or merge slashes
 * - drop ";parameters" before or after decoding
 * - treat the text after "//" as a host
 * - ignore case
 */
function isAmbiguous(routes: readonly Route[], found: Route, path: string): boolean {
  if (!/[%\\;A-Z]|\/\//.test(path) && routes.every((one) => !/[%A-Z]/.test(one.path))) return false
  const unwrapped = unwrap(path)
  const parameters = /;[^/]*/g
  const readings = new Set([
    ...[unwrapped, unwrapped.replace(/^\/{2,}[^/]*/, '')],
    ...[unwrapped.replaceAll(parameters, ''), unwrap(path.replaceAll(parameters, ''))],
  ])
  return [...readings].some((one) => {
    const reading = withoutDots(one.replaceAll(/\/+/g, '/'))
    const other = routes.find((route) =>
      takes(route, { path: reading, text: unwrap(textOf(route)) }),
    )
    return other?.guards !== undefined && other.guards.key !== found.guards?.key
  })
}

function unwrap(path: string): string {
  return decodeAll(path).replaceAll('\\', '/').toLowerCase()
}

/**
 * Decodes the percent-encoded characters that need no encoding (RFC 3986, 6.2.2). A "%" that does
 * not start a valid escape is itself escaped. Otherwise that "%" could combine with the decoded
 * characters to form a new escape.
 */
function decodeUnreserved(path: string): string {
  return path.replaceAll(/%(?:[\da-f]{2})?/gi, (escaped) => {
    if (escaped === '%') return '%25'
    const plain = decodeAll(escaped)
    return /[\w.~-]/.test(plain) ? plain : escaped.toUpperCase()
  })
}

function decodeAll(path: string): string {
  return path.replaceAll(/%([\da-f]{2})/gi, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  )
}

/** Removes dot segments (RFC 3986, 5.2.4). */
function withoutDots(path: string): string {
  if (!path.includes('/.')) return path
  const segments = path.split('/').slice(1)
  const kept: string[] = []
  for (const segment of segments) {
    if (segment === '..') kept.pop()
    else if (segment !== '.') kept.push(segment)
  }
  if (segments.at(-1) === '.' || segments.at(-1) === '..') kept.push('')
  return `/${kept.join('/')}`
}
