// Computes which sites (host names) each node serves, and how that set changes. The leader builds
// one site for each host name from the committed objects, and compares each site with its previous
// version. A node receives a site and the site's private key only if the node satisfies
// `skep.host.nodes`.
//
//   services, certificates --> one site for each name --> compare for each node --> SiteChange
//
// If several services share a host name, the route with the shortest path determines the HTTPS
// settings and which nodes get the site. A route with a longer path can restrict itself to fewer
// nodes. A route with node scope is blocked on the nodes outside its scope, and a node that is
// outside the scope of every route does not receive the site.

import { type Bugs, contain, fatalBugs } from '../base/bugs.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import { changedKeys } from '../base/maps.ts'
import { supports } from '../object/agent-capability.ts'
import { wildcardOver } from '../object/domains/host-name.ts'
import type { IngressScope } from '../object/ingress-scope.ts'
import type { Node } from '../object/node.ts'
import { type Constraint, parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { isInScope } from '../spec/serving-nodes.ts'
import { authServiceOf, touchedAuthServices } from '../store/auth-services.ts'
import { accountThumbprint, certificateFor, isOrdered } from '../store/certificates.ts'
import { type Applied, earlierNodes } from '../store/change.ts'
import { passwordsOf } from '../store/host-passwords.ts'
import {
  type Host,
  type Hosts,
  hostsOf,
  nodesOfHost,
  type OfflineRule,
  offlineRule,
  type ServiceRoute,
  scopesOfRoute,
  touchedNames,
} from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import {
  blockedRoute,
  packSites,
  type RouteToService,
  routeForExcluded,
  routeForReleased,
  type Site,
  type SiteChange,
} from './sites.ts'

/**
 * A site (host name) with all its routes. It includes the constraints that select which nodes serve
 * these routes.
 */
interface PlacedSite {
  readonly site: Site
  /** The constraints that a node must satisfy to serve the site's host name. */
  readonly nodes: readonly Constraint[]
  /** The node constraints of each route, in the same order as the routes. */
  readonly routeNodes: readonly (readonly Constraint[])[]
  /** The scopes of each route's services, in the same order. */
  readonly routeScopes: readonly (readonly IngressScope[])[]
}

type PlacedSites = ReadonlyMap<string, PlacedSite>

/** A change to a single object of one of these kinds can affect every site (host name). */
const commonKinds: ReadonlySet<string> = new Set(['cluster', 'secret'])
const noChanges: ReadonlyMap<NodeId, SiteChange> = new Map()

export class HostFeed {
  readonly #view: View
  readonly #bugs: Bugs
  #hosts: Hosts
  #sites: PlacedSites
  #thumbprint: string | undefined

  /**
   * Builds the sites (host names) from the committed cluster state. Every later change to that
   * state must be passed to `take`. A host name whose site cannot be built because of a bug is not
   * served, because its previous site may have weaker access rules.
   */
  constructor(view: View, bugs: Bugs = fatalBugs) {
    this.#view = view
    this.#bugs = bugs
    this.#hosts = hostsOf(view)
    this.#sites = placeSites({ view, bugs }, this.#hosts)
    this.#thumbprint = accountThumbprint(view)
  }

  /** Returns all sites (host names) that a node serves, or undefined if it serves none. */
  complete(id: NodeId): SiteChange | undefined {
    const node = this.#view.get('node', id)
    const sites = [...this.#sites.values()].flatMap((placed) => siteOn(node, placed) ?? [])
    if (sites.length === 0) return undefined
    return packSites({ sites, removedSites: [], accountThumbprint: this.#thumbprint })
  }

  /**
   * Returns the changes to the sites (host names) that each of these nodes serves. The view must
   * already include the applied changes.
   */
  take(applied: readonly Applied[], nodes: ReadonlySet<NodeId>): ReadonlyMap<NodeId, SiteChange> {
    const [before, thumbprintBefore] = [this.#sites, this.#thumbprint]
    this.#refresh(applied)
    if (before.size + this.#sites.size === 0) return noChanges
    const isNewAccount = thumbprintBefore !== this.#thumbprint
    const changed = before === this.#sites ? [] : changedNames(before, this.#sites)
    const nodesBefore = earlierNodes(applied)
    if (changed.length + nodesBefore.size === 0 && !isNewAccount) return noChanges
    const changes = new Map<NodeId, SiteChange>()
    const isOfAll = changed.length > 0 || isNewAccount
    for (const id of isOfAll ? nodes : [...nodesBefore.keys()].filter((id) => nodes.has(id))) {
      const node = this.#view.get('node', id)
      const nodeBefore = nodesBefore.has(id) ? nodesBefore.get(id) : node
      const names = nodeBefore === node ? changed : new Set([...changed, ...this.#sites.keys()])
      const sites: Site[] = []
      const removedSites: string[] = []
      for (const name of names) {
        const site = siteOn(node, this.#sites.get(name))
        if (equal(site, siteOn(nodeBefore, before.get(name)))) continue
        if (site === undefined) removedSites.push(name)
        else sites.push(site)
      }
      if (sites.length + removedSites.length === 0 && !isNewAccount) continue
      changes.set(id, packSites({ sites, removedSites, accountThumbprint: this.#thumbprint }))
    }
    return changes
  }

  #refresh(applied: readonly Applied[]): void {
    const hosts = hostsOf(this.#view)
    const objects = applied.flatMap(({ before, after }) => after ?? before ?? [])
    const certificates = objects.flatMap(({ kind, id }) => (kind === 'certificate' ? [id] : []))
    const isOfAll =
      objects.some(({ kind }) => commonKinds.has(kind)) ||
      touchedAuthServices(this.#view, applied).length > 0
    const names = isOfAll
      ? undefined
      : touchedNames({ before: this.#hosts, after: hosts }, certificates)
    this.#hosts = hosts
    if (names?.size === 0) return
    const only = names && { names, sites: this.#sites }
    this.#sites = placeSites({ view: this.#view, bugs: this.#bugs }, hosts, only)
    this.#thumbprint = accountThumbprint(this.#view)
  }
}

/**
 * Returns the site with only the routes that apply to this node, or undefined if the node does not
 * serve the site.
 */
function siteOn(node: Node | undefined, placed: PlacedSite | undefined): Site | undefined {
  if (node === undefined || placed === undefined || !supports(node, 'domains')) return undefined
  const { site, nodes, routeNodes, routeScopes } = placed
  if (!satisfiesAll(nodes, node)) return undefined
  const isHere = routeNodes.map((constraints) => satisfiesAll(constraints, node))
  const isWithin = routeScopes.map((scopes) => scopes.some((scope) => isInScope(scope, node)))
  if (!isWithin.some((isIn, at) => isIn && isHere[at])) return undefined
  const routes = [...isHere, ...isWithin].every(Boolean)
    ? site.routes
    : site.routes.flatMap((route, at) => {
        if (!isWithin[at]) return blockedRoute(route)
        return isHere[at] ? route : (routeForExcluded(route) ?? [])
      })
  if (!supports(node, 'middleware')) return { ...site, routes: routes.map(routeForReleased) }
  return routes === site.routes ? site : { ...site, routes }
}

function changedNames(before: PlacedSites, after: PlacedSites): readonly string[] {
  return changedKeys(before, after).filter((name) => !equal(before.get(name), after.get(name)))
}

/**
 * Builds the sites for all host names. If `only` is given, only the sites for `only.names` are
 * rebuilt, and the other sites are taken from `only.sites`.
 */
function placeSites(
  { view, bugs }: { readonly view: View; readonly bugs: Bugs },
  hosts: Hosts,
  only?: { readonly names: Iterable<string>; readonly sites: PlacedSites },
): PlacedSites {
  if (hosts.size === 0) return new Map()
  const mayBeOffline = offlineRule(view)
  const place = (host: Host): PlacedSite => {
    const { name, routes } = host
    const served = certificateFor(view, name)
    // If the private key of a wildcard certificate must not be stored on disk, the same restriction
    // applies to every host name that uses that certificate.
    const wildcard = hosts.get(wildcardOver(name))
    const isLent =
      wildcard !== undefined &&
      served !== undefined &&
      served.key === certificateFor(view, wildcard.name)?.key
    const owners = isLent ? [host, wildcard] : [host]
    const certificate = served && {
      isStandIn: served.isStandIn,
      isOffline: owners.every(({ https }) =>
        mayBeOffline(https.type === 'secret' ? https.name : undefined),
      ),
      keys: { chain: served.chain, key: served.key },
    }
    return {
      site: {
        name,
        routes: routes.map((route) => routeToService(view, route, mayBeOffline)),
        isOrdered: isOrdered(view, name),
        ...defined({ certificate }),
      },
      nodes: parseConstraints(nodesOfHost(host)),
      routeNodes: routes.map(({ route }) => parseConstraints(route.nodes)),
      routeScopes: routes.map((route) => scopesOfRoute(view, route)),
    }
  }
  const sites = new Map(only?.sites)
  for (const name of only?.names ?? hosts.keys()) {
    const host = hosts.get(name)
    const placed = host && contain(bugs, `the routes of ${name}`, () => place(host))
    if (placed === undefined) sites.delete(name)
    else sites.set(name, placed)
  }
  return sites
}

/** Returns the route as nodes receive it, with the users from its htpasswd secret. */
function routeToService(
  view: View,
  { route, service }: ServiceRoute,
  mayBeOffline: OfflineRule,
): RouteToService {
  const { name: _name, https: _https, nodes: _nodes, authSecret, ...rest } = route
  const auth = authServiceOf(view, { route, service })
  const authService = auth?.service && {
    serviceId: auth.service.id,
    serviceName: auth.service.spec.name,
    port: auth.port,
  }
  const plain = {
    ...rest,
    serviceId: service.id,
    serviceName: service.spec.name,
    ...defined({ authService }),
  }
  if (authSecret === undefined) return plain
  const passwords = passwordsOf(view, authSecret)
  if (passwords.type === 'fault')
    return { ...plain, blockedBy: 'the password file of this route cannot be used' }
  return {
    ...plain,
    basicAuth: {
      realm: route.name,
      isRemoved: false,
      ...route.basicAuth,
      users: [...passwords.users, ...(route.basicAuth?.users ?? [])],
    },
    ...(mayBeOffline(authSecret) ? {} : { isMemoryOnly: true }),
  }
}
