// Hosts: the names that the cluster answers for, each with its routes. They stand nowhere but in the labels of
// services. The store knows which services have such labels and when one of them changes (layer.ts), so
// asking costs nothing while the answer is the same, however many other services there are.

import type { ServiceId } from '../base/id.ts'
import { changedKeys } from '../base/maps.ts'
import { formatRoute, hostRoutesOf } from '../object/host-labels.ts'
import type { HostRoute, HttpsMode } from '../object/host-route.ts'
import type { Node } from '../object/node.ts'
import { levelOfKind } from '../object/object.ts'
import { type Secret, versionLabel } from '../object/secret.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { foreignReadings } from './foreign-hosts.ts'
import type { View } from './view.ts'

export interface Host {
  readonly name: string
  /** Of the route with the shortest path. */
  readonly https: HttpsMode
  /** The longest path first. */
  readonly routes: readonly ServiceRoute[]
}

export interface ServiceRoute {
  readonly route: HostRoute
  readonly service: Service
}

export type Hosts = ReadonlyMap<string, Host>

/** The routes of a service of the view: by our labels, and by others' where the cluster reads them. */
export function routesOfService(
  view: View,
  service: Pick<Service, 'id' | 'spec'>,
): readonly HostRoute[] {
  const own = hostRoutesOf(service.spec.labels)
  const foreign = foreignReadings(view).get(service.id)?.routes
  return foreign === undefined ? own : [...own, ...foreign]
}

const noHosts: Hosts = new Map()
/** By the topmost token of a view's turn: a draft that changes no name shares the answer of what is below. */
const answers = new WeakMap<object, { readonly basis: readonly object[]; readonly hosts: Hosts }>()

/** By name, in their order. The very same map for as long as nothing changes that it is made of. */
export function hostsOf(view: View): Hosts {
  const turn = view.turnOfHosts()
  const [token] = turn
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

function collectHosts(view: View): Hosts {
  // Commands give no route to two services. Should two have one all the same, it is the older one's.
  const services = view
    .servicesWithHosts()
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || compare(a.id, b.id))
  const byName = new Map<string, ServiceRoute[]>()
  for (const service of services) {
    for (const route of routesOfService(view, service)) {
      const all = byName.get(route.name)
      if (all === undefined) byName.set(route.name, [{ route, service }])
      else if (all.every((each) => each.route.path !== route.path)) all.push({ route, service })
    }
  }
  if (byName.size === 0) return noHosts
  const hosts = new Map<string, Host>()
  for (const name of [...byName.keys()].sort())
    hosts.set(name, hostOf(name, byName.get(name) ?? []))
  return hosts
}

/** By its first route: one that is made of the same objects as before is the same object. */
const madeHosts = new WeakMap<HostRoute, Host>()

function hostOf(name: string, all: readonly ServiceRoute[]): Host {
  const [first] = all
  const had = first && madeHosts.get(first.route)
  const isKnown = ({ route, service }: ServiceRoute): boolean =>
    had?.routes.some((each) => each.route === route && each.service === service) === true
  if (had?.routes.length === all.length && all.every(isKnown)) return had
  const host = makeHost(name, all)
  if (first !== undefined) madeHosts.set(first.route, host)
  return host
}

/**
 * The names whose certificates and sites may be others, of two answers of `hostsOf` and the certificates that have
 * changed between them. Undefined: any, for a wildcard is among them.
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

/** The constraints that a node must meet to have the name and its key: those of the shortest path, as with HTTPS. */
export function nodesOfHost({ routes }: Host): readonly string[] {
  return routes.at(-1)?.route.nodes ?? []
}

/** A route that the spec's `skep.host` asks for anew, and that another service has than the one of this id. */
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
 * What `secret:NAME` means: the secret of that name or, of a stack's versions of it, the one that was deployed last.
 * That need not be the youngest: a deployment that goes back to an earlier content writes to the version that has it.
 */
export function hostSecret(view: View, name: string): Secret | undefined {
  return view
    .all('secret')
    .filter(({ spec }) => spec.name === name || spec.labels[versionLabel] === name)
    .sort((a, b) => a.version - b.version)
    .at(-1)
}

/** True if the node's agent answers for names, and takes other nodes' requests for its tasks. */
export function knowsHosts({ description }: Pick<Node, 'description'>): boolean {
  return (description?.stateLevel ?? 1) >= levelOfKind.certificate
}
