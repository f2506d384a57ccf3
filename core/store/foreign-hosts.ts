// Computes and caches the routes that Traefik or Caddy labels define in this cluster.
// core/proxy-labels parses the labels.

import { asId, type ServiceId } from '../base/id.ts'
import type { HostLabels } from '../object/cluster.ts'
import { type HostRoute, isHostPort } from '../object/domains/host-route.ts'
import type { PortConfig, Service, ServiceSpec } from '../object/service.ts'
import {
  type ForeignReading,
  mayAffectHosts,
  mayNameHosts,
  readForeignRoutes,
} from '../proxy-labels/foreign-routes.ts'
import type { View } from './view.ts'

export type ForeignReadings = ReadonlyMap<ServiceId, ForeignReading>

const nothing: ForeignReadings = new Map()
/**
 * Caches the results of `foreignReadings` until its inputs change. hosts.ts uses the same kind of
 * cache.
 */
const answers = new WeakMap<object, { basis: readonly unknown[]; readings: ForeignReadings }>()

/**
 * Returns the routes from Traefik labels or from Caddy labels, depending on which kind of label the
 * cluster is configured to read. The same map is returned until its inputs change.
 */
export function foreignReadings(view: View): ForeignReadings {
  const proxy = view.cluster()?.hostLabels
  if (proxy === undefined) return nothing
  const turn = view.turnOfHosts()
  const [token] = turn
  if (token === undefined) return nothing
  const basis = [...turn, proxy]
  const had = answers.get(token)
  if (had?.basis.length === basis.length && had.basis.every((each, at) => each === basis[at])) {
    return had.readings
  }
  const readings = readingsIf(view, proxy)
  answers.set(token, { basis, readings })
  return readings
}

/**
 * Returns the routes that the cluster would have if it were configured to read the labels of the
 * given proxy (Traefik or Caddy).
 */
export function readingsIf(view: View, proxy: HostLabels): ForeignReadings {
  const services = view
    .servicesWithHosts()
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1))
  return readForeignRoutes(proxy, services)
}

/**
 * Returns an explanation for each router in the service's Traefik or Caddy labels that Skep does
 * not serve.
 */
export function foreignTroubles(view: View, { id }: Pick<Service, 'id'>): readonly string[] {
  return foreignReadings(view).get(id)?.sentences ?? []
}

/** Returns the explanations of `foreignTroubles`, followed by the options that Skep ignores. */
export function foreignWarnings(view: View, { id }: Pick<Service, 'id'>): readonly string[] {
  const { sentences = [], warnings = [] } = foreignReadings(view).get(id) ?? {}
  return [...sentences, ...warnings]
}

/** Returns 80 or 443 if that port is published, which usually indicates a reverse proxy. */
export function webPortOf(ports: readonly PortConfig[]): number | undefined {
  return ports.find(({ protocol, publishedPort: port = 0 }) => isHostPort({ port, protocol }))
    ?.publishedPort
}

/**
 * Returns a function that gives the routes of each spec, as if all the specs were stored. They are read
 * together, because a router can use the middleware of another service.
 */
export function foreignRouteFinder(
  view: View,
  specs: readonly ServiceSpec[],
): (spec: ServiceSpec) => readonly HostRoute[] {
  const proxy = view.cluster()?.hostLabels
  if (proxy === undefined || !specs.some(({ labels }) => mayNameHosts(labels))) return () => []
  const idOf = ({ name }: ServiceSpec): ServiceId => view.named('service', name)?.id ?? asId(name)
  if (specs.every((spec) => view.named('service', spec.name)?.spec === spec))
    return (spec) => foreignReadings(view).get(idOf(spec))?.routes ?? []
  const stored = view.servicesWithHosts().toSorted((a, b) => a.createdAtMs - b.createdAtMs)
  const all = new Map([...stored.map(({ spec }) => spec), ...specs].map((it) => [it.name, it]))
  const readings = readForeignRoutes(
    proxy,
    [...all.values()].filter(mayAffectHosts).map((spec) => ({ id: idOf(spec), spec })),
  )
  return (spec) => readings.get(idOf(spec))?.routes ?? []
}
