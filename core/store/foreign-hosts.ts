// Foreign hosts: what the labels of Traefik or Caddy come to in this cluster (core/proxy-labels reads them).

import type { ServiceId } from '../base/id.ts'
import type { HostLabels } from '../object/cluster.ts'
import { isHostPort } from '../object/host-route.ts'
import type { PortConfig, Service } from '../object/service.ts'
import { type ForeignReading, readForeignRoutes } from '../proxy-labels/foreign-routes.ts'
import type { View } from './view.ts'

export type ForeignReadings = ReadonlyMap<ServiceId, ForeignReading>

const nothing: ForeignReadings = new Map()
/** As the answers of hosts.ts are kept. */
const answers = new WeakMap<object, { basis: readonly unknown[]; readings: ForeignReadings }>()

/** By the cluster's setting. The same map for as long as nothing changes that it is made of. */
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

/** What they would be with that setting. */
export function readingsIf(view: View, proxy: HostLabels): ForeignReadings {
  const services = view
    .servicesWithHosts()
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1))
  return readForeignRoutes(proxy, services)
}

/** For each router of the service that is not served, a sentence that says why. */
export function foreignTroubles(view: View, { id }: Pick<Service, 'id'>): readonly string[] {
  return foreignReadings(view).get(id)?.sentences ?? []
}

/** 80 or 443, if one of them is published: by a proxy, mostly. */
export function webPortOf(ports: readonly PortConfig[]): number | undefined {
  return ports.find(({ protocol, publishedPort: port = 0 }) => isHostPort({ port, protocol }))
    ?.publishedPort
}

/** Why others' labels cannot be read now: their names would be taken from a proxy that guards them. */
export function hostLabelsObstacle(view: View): string | undefined {
  for (const { spec, endpoint } of view.all('service')) {
    const port = webPortOf(endpoint.ports)
    if (port === undefined) continue
    return `service ${spec.name} publishes port ${port}, and would lose the names that it serves, with the passwords that it asks for: take ports 80 and 443 from it ("agent service update --publish-rm"), or remove it`
  }
  return undefined
}
