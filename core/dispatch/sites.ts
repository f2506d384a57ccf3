// A site is a host name that a node serves, with its routes and its certificate. This file defines
// how sites are sent and stored. The tasks behind the routes are part of the mesh (mesh.ts).
//
//   manager: hosts.ts --differences--> SiteChange --session--> worker: applySites --> HostTable
//
// Most of a certificate chain is the same for all host names, and one wildcard certificate may
// cover all of the host names. To avoid repetition, a change contains each PEM block once, and
// sites refer to the blocks by index.
//
// A released agent ignores the guards that it does not know, and may get a route from the session
// or from the disk of a newer agent. A change therefore wraps such a route in one that the released
// agent does know: a route that requires a password and has no users.

import { defined } from '../base/defined.ts'
import type { ServiceId } from '../base/id.ts'
import { type HostRoute, hasNewGuard, isGuarded } from '../object/domains/host-route.ts'

export interface Site<Keys = SiteKeys, Route = RouteToService> {
  readonly name: string
  /** The routes, ordered by descending path length. */
  readonly routes: readonly Route[]
  readonly isOrdered: boolean
  /** Absent if HTTPS is off or the first certificate is still being created. */
  readonly certificate?: {
    readonly isStandIn: boolean
    /**
     * Whether the node is allowed to keep an encrypted copy of the private key on disk, so that it
     * can serve HTTPS after a restart while no manager is reachable.
     */
    readonly isOffline: boolean
    /**
     * Absent if the recipient is a locked manager, from which the keys are withheld. Also absent
     * from the copy on disk if the keys must not be stored there.
     */
    readonly keys?: Keys
  }
}

export interface RouteToService extends Omit<HostRoute, 'name' | 'https' | 'nodes' | 'authSecret'> {
  readonly serviceId: ServiceId
  readonly serviceName: string
  /** Present if `forwardAuth` names a service of the cluster, and that service exists. */
  readonly authService?: {
    readonly serviceId: ServiceId
    readonly serviceName: string
    readonly port: number
  }
  /** Present if the password hashes come from a secret that must not be stored on disk. */
  readonly isMemoryOnly?: true
}

interface PackedRoute extends RouteToService {
  /** The real route, if a released agent must not serve it. The other fields reject all requests. */
  readonly guarded?: RouteToService
}

/** A certificate chain and its private key in PEM format. */
interface SiteKeys {
  readonly chain: string
  readonly key: string
}

/** A certificate chain and its private key, represented as indexes into `SiteChange.blocks`. */
interface PackedKeys {
  readonly chain: readonly number[]
  readonly key: number
}

/**
 * The part of a node's assignments that describes sites (host names). It contains either all of the
 * node's sites or only the new and changed ones.
 */
export interface SiteChange {
  readonly sites: readonly Site<PackedKeys, PackedRoute>[]
  readonly removedSites: readonly string[]
  readonly blocks: readonly string[]
  /** The current ACME account thumbprint. It is sent whether or not it has changed. */
  readonly accountThumbprint?: string
}

/** The sites (host names) that a node knows after applying all changes. */
export interface SiteState {
  readonly sites: ReadonlyMap<string, Site>
  readonly accountThumbprint?: string
}

export const noSites: SiteState = { sites: new Map() }

export function packSites(change: {
  readonly sites: Iterable<Site>
  readonly removedSites: readonly string[]
  readonly accountThumbprint: string | undefined
}): SiteChange {
  const { removedSites, accountThumbprint } = change
  const places = new Map<string, number>()
  const placeOf = (block: string): number => {
    const place = places.get(block) ?? places.size
    places.set(block, place)
    return place
  }
  const sites = Array.from(change.sites, (site) =>
    withKeys({ ...site, routes: site.routes.map(packRoute) }, ({ chain, key }) => ({
      chain: chain.split(/(?=-----BEGIN )/).map(placeOf),
      key: placeOf(key),
    })),
  )
  return {
    sites,
    removedSites,
    blocks: [...places.keys()],
    ...defined({ accountThumbprint }),
  }
}

function packRoute(route: RouteToService): PackedRoute {
  return needsNewAgent(route) ? { ...closedRoute(route), guarded: route } : route
}

function unpackRoute(route: PackedRoute): RouteToService {
  return route.guarded ?? route
}

/** A released agent would ignore the route's guard, or would store its password hashes on disk. */
function needsNewAgent(route: RouteToService): boolean {
  return hasNewGuard(route) || route.isMemoryOnly === true
}

/**
 * Returns the route as it is sent to a released agent. The route keeps its path even if that agent
 * cannot serve it, because its requests would otherwise go to a route with a shorter path, to a
 * wildcard, or to a service that publishes the port.
 */
export function routeForReleased(route: RouteToService): RouteToService {
  if (needsNewAgent(route)) return closedRoute(route)
  return { ...withoutMiddleware(route), ...defined({ basicAuth: route.basicAuth }) }
}

/**
 * Returns the route as it is sent to a node that serves the site but not this route, or undefined if
 * the route is omitted. A guarded path is blocked instead of being left to a shorter path.
 */
export function routeForExcluded(route: RouteToService): RouteToService | undefined {
  return isGuarded(route) ? blockedRoute(route) : undefined
}

export function blockedRoute(route: RouteToService): RouteToService {
  return { ...withoutMiddleware(route), blockedBy: 'this node does not serve this path' }
}

function closedRoute(route: RouteToService): RouteToService {
  const realm = 'This node cannot serve this site until its agent is upgraded'
  return { ...withoutMiddleware(route), basicAuth: { realm, users: [], isRemoved: true } }
}

function withoutMiddleware(route: RouteToService): RouteToService {
  const { serviceId, serviceName, path, prefix, port, http, isStripped, protocol } = route
  return { serviceId, serviceName, path, http, isStripped, protocol, ...defined({ prefix, port }) }
}

/** Applies a change to the state. */
export function applySites(state: SiteState, change: SiteChange): SiteState {
  const { blocks, accountThumbprint } = change
  const sites = new Map(state.sites)
  for (const name of change.removedSites) sites.delete(name)
  for (const packed of change.sites) {
    const site = withKeys(
      { ...packed, routes: packed.routes.map(unpackRoute) },
      ({ chain, key }) => ({
        chain: chain.map((place) => blocks[place]).join(''),
        key: blocks[key] ?? '',
      }),
    )
    sites.set(site.name, site)
  }
  if (sites.size === 0) return noSites
  return { sites, ...defined({ accountThumbprint }) }
}

/**
 * Returns the site in the form that is saved to disk. Its certificate, private key and password
 * hashes are removed if they must not be stored there.
 */
export function siteForDisk(site: Site): Site {
  const routes = site.routes.map((route) =>
    route.isMemoryOnly === true
      ? { ...withoutHashes(route), blockedBy: credentialsMissing }
      : route,
  )
  return site.certificate?.isOffline === true
    ? { ...site, routes }
    : withKeys<SiteKeys, never>({ ...site, routes }, () => undefined)
}

/** Converts the state to a single change that contains the whole state. */
export function sitesOf({ sites, accountThumbprint }: SiteState): SiteChange {
  return packSites({ sites: sites.values(), removedSites: [], accountThumbprint })
}

/**
 * Removes private keys, password hashes and the values of fixed request headers from a change. A
 * locked manager receives only redacted changes, and a manager with autolock stores only redacted
 * changes on disk. A route rejects every client while its hashes or header values are missing.
 */
export function redactSites(change: SiteChange): SiteChange {
  const sites = change.sites.map((site) => ({
    ...withKeys<PackedKeys, never>(site, () => undefined),
    routes: site.routes.map((route) =>
      packRoute(withoutHeaderValues(withoutHashes(unpackRoute(route)))),
    ),
  }))
  return { ...change, sites, blocks: [] }
}

const credentialsMissing = 'this node is waiting for the credentials of this route'

/** Reports whether the route rejects every client because `redactSites` or `siteForDisk` has changed it. */
export function lacksCredentials({ basicAuth, blockedBy }: RouteToService): boolean {
  return blockedBy === undefined ? basicAuth?.users.length === 0 : blockedBy === credentialsMissing
}

function withoutHashes(route: RouteToService): RouteToService {
  const { basicAuth } = route
  return basicAuth === undefined ? route : { ...route, basicAuth: { ...basicAuth, users: [] } }
}

/** A fixed request header may hold a credential for the task, such as an API token. */
function withoutHeaderValues(route: RouteToService): RouteToService {
  const { requestHeaders = [], ...rest } = route
  const hasValues = requestHeaders.some(({ value }) => value !== '')
  return hasValues ? { ...rest, blockedBy: credentialsMissing } : route
}

function withKeys<From, To>(site: Site<From>, convert: (keys: From) => To | undefined): Site<To> {
  const { certificate, ...rest } = site
  if (certificate === undefined) return rest
  const { keys: had, ...facts } = certificate
  const keys = had === undefined ? undefined : convert(had)
  return { ...rest, certificate: keys === undefined ? facts : { ...facts, keys } }
}
