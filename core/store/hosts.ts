// Derives the cluster's host names and their routes from service labels. Host names are not stored
// anywhere else. The store tracks which services have such labels, and it notices changes to those
// services (layer.ts). Repeated queries can therefore be served from a cache, regardless of the
// number of services.

import type { ServiceId } from '../base/id.ts'
import { changedKeys, memoized } from '../base/maps.ts'
import type { ClusterSpec } from '../object/cluster.ts'
import { formatRoute, hostRoutesOf } from '../object/domains/host-labels.ts'
import type { HostRoute, HttpsMode } from '../object/domains/host-route.ts'
import { labelsOfNodeDomain, nodeDomainId, nodeDomainOf } from '../object/domains/node-domain.ts'
import { isReservedByWebUi, labelsOfWebUi, type WebUi, webUiId } from '../object/domains/web-ui.ts'
import { isAgentRoute, nodeDomainName, webUiName } from '../object/domains/web-ui-name.ts'
import { type IngressScope, parseScope } from '../object/ingress-scope.ts'
import type { Node } from '../object/node.ts'
import { offlineLabel, offlineSecretsLabel, type Secret, versionLabel } from '../object/secret.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { scopeOf } from '../spec/serving-nodes.ts'
import { foreignReadings } from './foreign-hosts.ts'
import type { View } from './view.ts'

export interface Host {
  readonly name: string
  /** The HTTPS mode of the route with the shortest path. */
  readonly https: HttpsMode
  /** The routes, sorted with the longest path first. */
  readonly routes: readonly ServiceRoute[]
}

export interface ServiceRoute {
  readonly route: HostRoute
  readonly service: RouteOwner
}

/** A service, the web UI or the domain for nodes. */
export interface RouteOwner {
  readonly id: ServiceId
  readonly updatedAtMs: number
  readonly spec: Pick<ServiceSpec, 'name' | 'labels'>
}

export type Hosts = ReadonlyMap<string, Host>

/**
 * Returns a service's routes from its `skep.host` labels, and from Traefik or Caddy labels if those
 * are enabled.
 */
export function routesOfService(
  view: View,
  service: Omit<RouteOwner, 'updatedAtMs'>,
): readonly HostRoute[] {
  const own = hostRoutesOf(service.spec.labels)
  const foreign = foreignReadings(view).get(service.id)?.routes
  return foreign === undefined ? own : [...own, ...foreign]
}

const noHosts: Hosts = new Map()
/**
 * Caches the results of `hostsOf`. Each store layer that has changed a host name has a cache token
 * (see `turnOfHosts`). The token of the topmost such layer is the key in this map. A draft that
 * changes no host name has no token, so it reuses the result of the layers below it.
 */
const answers = new WeakMap<object, { readonly basis: readonly object[]; readonly hosts: Hosts }>()

/** Returns all hosts, sorted by name. The same map is returned until its inputs change. */
export function hostsOf(view: View): Hosts {
  const turn = view.turnOfHosts()
  const token = turn[0] ?? agentOwners(view)[0]
  if (token === undefined) return noHosts
  const basis = [...turn, view.cluster() ?? noHosts]
  const had = answers.get(token)
  if (had?.basis.length === basis.length && had.basis.every((each, at) => each === basis[at])) {
    return had.hosts
  }
  const hosts = collectHosts(view)
  answers.set(token, { basis, hosts })
  return hosts
}

/** Returns the hosts that the cluster would have with only the selected services. */
export function hostsAmong(view: View, isSelected: (service: Service) => boolean): Hosts {
  const services = view.servicesWithHosts().filter(isSelected)
  // A new cache token keeps the results apart from those of the real view.
  const turn = [{}]
  return collectHosts({ ...view, servicesWithHosts: () => services, turnOfHosts: () => turn })
}

function collectHosts(view: View): Hosts {
  // Validation prevents two services from claiming the same route. If two services claim it anyway,
  // the older service gets the route.
  const services = view
    .servicesWithHosts()
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || compare(a.id, b.id))
  const byName = new Map<string, Map<string, ServiceRoute>>()
  const webUi = view.cluster()?.webUi
  for (const service of [...agentOwners(view), ...services]) {
    for (const route of routesOfService(view, service)) {
      if (!isAgentRoute(service.spec.name) && isReservedByWebUi(webUi, route.name)) continue
      const byPath = byName.get(route.name) ?? new Map<string, ServiceRoute>()
      if (!byPath.has(route.path))
        byName.set(route.name, byPath.set(route.path, { route, service }))
    }
  }
  if (byName.size === 0) return noHosts
  const hosts = new Map<string, Host>()
  for (const name of [...byName.keys()].sort())
    hosts.set(name, hostOf(name, [...(byName.get(name)?.values() ?? [])]))
  return hosts
}

const ownerOfWebUi = memoized((webUi: WebUi): readonly RouteOwner[] => [
  {
    id: webUiId,
    updatedAtMs: webUi.sinceMs,
    spec: { name: webUiName, labels: labelsOfWebUi(webUi) },
  },
])

const ownerOfNodeDomain = memoized((spec: ClusterSpec): readonly RouteOwner[] => {
  const domain = nodeDomainOf(spec)
  const labels = domain === undefined ? undefined : labelsOfNodeDomain(domain)
  return labels
    ? [{ id: nodeDomainId, updatedAtMs: 0, spec: { name: nodeDomainName, labels } }]
    : []
})

/** Returns the owners of the routes that the agents serve themselves. */
export function agentOwners(view: Pick<View, 'cluster'>): readonly RouteOwner[] {
  const { webUi, spec } = view.cluster() ?? {}
  return [...(webUi ? ownerOfWebUi(webUi) : []), ...(spec ? ownerOfNodeDomain(spec) : [])]
}

/** Returns the routes of services that are not served, because the web UI has reserved their name. */
export function routesReservedBy(
  view: View,
  webUi: Pick<WebUi, 'domain'>,
): readonly ServiceRoute[] {
  return view.servicesWithHosts().flatMap((service) =>
    routesOfService(view, service)
      .filter(({ name }) => isReservedByWebUi(webUi, name))
      .map((route) => ({ route, service })),
  )
}

/**
 * Caches each `Host` object, keyed by its first route. The same object is reused while its routes
 * and services are unchanged.
 */
const madeHosts = new WeakMap<
  HostRoute,
  { readonly host: Host; readonly from: readonly ServiceRoute[] }
>()

function hostOf(name: string, all: readonly ServiceRoute[]): Host {
  const [first] = all
  const had = first && madeHosts.get(first.route)
  const isKnown = ({ route, service }: ServiceRoute, at: number): boolean =>
    had?.from[at]?.route === route && had.from[at].service === service
  if (had?.from.length === all.length && all.every(isKnown)) return had.host
  const host = makeHost(name, all)
  if (first !== undefined) madeHosts.set(first.route, { host, from: all })
  return host
}

/**
 * Returns the host names whose certificates or routing configuration may have changed. The inputs
 * are two results of `hostsOf` and the certificates that changed between those results. Returns
 * undefined if a wildcard changed, because any host name may then be affected.
 */
export function touchedNames(
  hosts: { readonly before: Hosts; readonly after: Hosts },
  certificates: Iterable<string>,
): ReadonlySet<string> | undefined {
  const names = new Set([...changedKeys(hosts.before, hosts.after), ...certificates])
  return [...names].some((name) => name.startsWith('*.')) ? undefined : names
}

function makeHost(name: string, all: readonly ServiceRoute[]): Host {
  const routes = all.toSorted(
    ({ route: a }, { route: b }) => b.path.length - a.path.length || compare(b.path, a.path),
  )
  return { name, https: routes.at(-1)?.route.https ?? { type: 'off' }, routes }
}

function compare(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0
}

/**
 * Returns the constraints that a node must satisfy to serve the host name and hold its private key.
 * The constraints come from the route with the shortest path.
 */
export function nodesOfHost({ routes }: Host): readonly string[] {
  return routes.at(-1)?.route.nodes ?? []
}

/** Returns the label with which a route keeps workers from reaching the managers at its domain. */
export function blockingLabelOf(
  view: View,
  { name, https, nodes = [] }: Pick<HostRoute, 'name' | 'https' | 'nodes'>,
): 'skep.host.https' | 'skep.host.nodes' | undefined {
  if (name !== nodeDomainOf(view.cluster()?.spec)) return undefined
  const constraints = parseConstraints(nodes)
  const isLeftOut = (node: Node): boolean =>
    node.spec.role === 'manager' && !satisfiesAll(constraints, node)
  if (view.all('node').some(isLeftOut)) return 'skep.host.nodes'
  return https.type === 'off' ? 'skep.host.https' : undefined
}

/** Returns the scope of each service to which the route leads. */
export function scopesOfRoute(
  view: View,
  { route, service }: ServiceRoute,
): readonly IngressScope[] {
  return [service.id, ...(route.peerIds ?? [])].map((id) => {
    const spec = view.get('service', id)?.spec
    return spec === undefined ? parseScope({}) : scopeOf(spec)
  })
}

/** Returns the scopes of all services of a host name. A node outside all of them does not serve it. */
export function scopesOfHost(view: View, { routes }: Host): readonly IngressScope[] {
  return routes.flatMap((route) => scopesOfRoute(view, route))
}

/**
 * Returns a route that the spec's `skep.host` label adds but that already belongs to another
 * service, if there is such a route.
 */
export function findTakenRoute(
  view: View,
  spec: ServiceSpec,
  id: ServiceId | undefined,
): ServiceRoute | undefined {
  const present = id === undefined ? undefined : view.get('service', id)
  const asked = new Set(present && routesOfService(view, present).map(formatRoute))
  const hosts = hostsOf(view)
  return hostRoutesOf(spec.labels)
    .filter((route) => !asked.has(formatRoute(route)))
    .map(({ name, path }) => hosts.get(name)?.routes.find(({ route }) => route.path === path))
    .find((taken) => taken !== undefined)
}

/**
 * Resolves `secret:NAME` to the secret with that name, or to the most recently deployed version of
 * a stack's secret. That version is not always the most recently created one. If earlier content is
 * deployed again, the old version with that content is reused.
 */
export function currentSecret(view: View, name: string): Secret | undefined {
  return view
    .secretsNamed(name)
    .toSorted((a, b) => a.version - b.version)
    .at(-1)
}

export type OfflineRule = (secretName: string | undefined) => boolean

/**
 * Returns a function that reports whether a private key or password hashes may be stored on disk.
 * As with secrets, the cluster's settings can forbid this. If the data comes from a secret, the
 * secret's label can also forbid it.
 */
export function offlineRule(view: View): OfflineRule {
  if (view.cluster()?.spec.labels[offlineSecretsLabel] === 'false') return () => false
  const forbidden = new Set(
    view
      .all('secret')
      .filter(({ spec }) => spec.labels[offlineLabel] === 'false')
      .flatMap(({ spec }) => [spec.name, spec.labels[versionLabel]]),
  )
  return (secretName) => secretName === undefined || !forbidden.has(secretName)
}
