// Sites: which name and path lead to which upstream. Each change of the table makes another; none is changed. Pure.

import { type Cidr, containsIp, formatIp, parseCidr, parseIp } from '../../core/base/address.ts'
import type { HostSite, SiteRoute } from '../../core/dispatch/host-table.ts'
import type { WebTableChange, WebUpstream } from '../balance/web/web-messages.ts'

export interface Site extends Omit<HostSite, 'routes'> {
  /** The longest path first. */
  readonly routes: readonly Route[]
  readonly hasPasswords: boolean
}

export interface Route extends Omit<SiteRoute, 'upstream'> {
  readonly upstream: Upstream
}

export interface Upstream extends WebUpstream {
  readonly proxies: readonly Cidr[]
}

export interface Routed {
  readonly route: Route
  /** What the task is asked for. */
  readonly target: string
}

export class Sites {
  readonly accountThumbprint: string | undefined
  /** Balancers that any service lists. */
  readonly proxies: readonly Cidr[]
  readonly #upstreams: Map<string, Upstream>
  readonly #sites: Map<string, Site>
  readonly #ofAddresses: readonly Site[]

  /** Those before with the change laid over them. */
  constructor(change: WebTableChange, before?: Sites) {
    const { sites, upstreams, removedSites = [], removedUpstreams = [] } = change
    this.#upstreams = new Map(before === undefined ? [] : before.#upstreams)
    this.#sites = new Map(before === undefined ? [] : before.#sites)
    for (const key of removedUpstreams) this.#upstreams.delete(key)
    for (const name of removedSites) this.#sites.delete(name)
    const hasOthers =
      removedUpstreams.length > 0 || upstreams.some(({ key }) => this.#upstreams.has(key))
    for (const one of upstreams)
      this.#upstreams.set(one.key, { ...one, proxies: parseProxies(one.policy) })
    if (hasOthers) for (const site of this.#sites.values()) this.#follow(site)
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
      .flatMap((route) => {
        const upstream = this.#upstreams.get(route.upstream)
        return upstream === undefined ? [] : [{ ...route, upstream }]
      })
      .sort((a, b) => textOf(b).length - textOf(a).length)
    const hasPasswords = routes.some(({ basicAuth }) => basicAuth !== undefined)
    this.#sites.set(site.name, { ...site, routes, hasPasswords })
  }

  /** One of its upstreams may be another by now. */
  #follow(site: Site): void {
    if (site.routes.every(({ upstream }) => upstream === this.#upstreams.get(upstream.key))) return
    const routes = site.routes.map((route) => ({ ...route, upstream: route.upstream.key }))
    this.#place({ ...site, routes })
  }

  /** Of all their certificates. */
  chains(): ReadonlySet<string> {
    const chains = new Set<string>()
    for (const { certificate } of this.#sites.values())
      if (certificate !== undefined) chains.add(certificate.chain)
    return chains
  }

  /** `name` as `nameOf` gives it. A wildcard stands for one label, as in certificates. */
  find(name: string): Site | undefined {
    const own = this.#sites.get(name)
    const dot = name.indexOf('.')
    return own !== undefined || dot <= 0 ? own : this.#sites.get(`*${name.slice(dot)}`)
  }

  /** For TLS without a name: that of the address which the client came to; behind NAT, the only one for an address. */
  findUnnamed(localAddress: string): Site | undefined {
    const sites = this.#ofAddresses
    return sites.length === 1 ? sites[0] : sites.find(({ name }) => name === localAddress)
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

/** The name in a Host field or a TLS hello as sites are called; '' for what cannot be one. */
export function nameOf(authority: string): string {
  const [, name, ip6] = /^(?:([\w.-]+?)\.?|\[([\da-f:.]+)\])(?::\d*)?$/i.exec(authority) ?? []
  if (name !== undefined) return name.toLowerCase()
  const ip = parseIp(ip6 ?? '')
  return ip === undefined ? '' : formatIp(ip)
}

/**
 * The route of a target; undefined: none. `ambiguous`: servers read such a path in different ways, and one of these
 * may lead out of its route, or behind a password that its own route does not ask for.
 */
export function findRoute(site: Site, target: string): Routed | 'ambiguous' | undefined {
  const { routes } = site
  const [first] = routes
  if (first?.path === '/') return { route: first, target }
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
  if ((site.hasPasswords || route.path !== '/') && hidesDots(path)) return 'ambiguous'
  if (site.hasPasswords && isAmbiguous(routes, route, path)) return 'ambiguous'
  if (route.isStripped && route.path !== '/') {
    const rest = path.slice(route.path.length)
    // What a plain prefix leaves may begin with dots that were none before.
    return { route, target: (rest.startsWith('/') ? rest : withoutDots(`/${rest}`)) + query }
  }
  // The task must not come to another place by the dots than we have.
  return { route, target: path === decoded ? target : path + query }
}

function textOf({ prefix, path }: Pick<Route, 'prefix' | 'path'>): string {
  return prefix?.text ?? path
}

/** `text` is the route's own, spelt as the path is. */
function takes(
  route: Route,
  { path, text }: { readonly path: string; readonly text: string },
): boolean {
  if (text === '/') return true
  const isWhole = path.length === text.length || path[text.length] === '/'
  return path.startsWith(text) && (isWhole || route.prefix !== undefined)
}

/** Of a path without dot segments: "..%2F", "..\" and "..;" lead upwards on some servers, each to another place. */
function hidesDots(path: string): boolean {
  return path.includes('..') && /\/\.\.(?:[/;]|$)/.test(unwrap(path))
}

/**
 * Servers decode slashes, take backslashes for them, join them, pass over ";parameters" before or after all that, take
 * what follows "//" for a host, and do not mind the case.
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
    const password = other?.basicAuth
    return password !== undefined && password.users.join() !== found.basicAuth?.users.join()
  })
}

function unwrap(path: string): string {
  return decodeAll(path).replaceAll('\\', '/').toLowerCase()
}

/** RFC 3986, 6.2.2: these mean the same either way. A stray "%" must make no escape with what is decoded behind it. */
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

/** RFC 3986, 5.2.4. */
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
