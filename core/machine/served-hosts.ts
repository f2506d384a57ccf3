// The cluster's host names as one node serves them: the sites that the managers have sent, and the tasks behind
// their routes. Which of its own tasks answer it knows itself, as with published ports; of the others what the
// mesh says. Only the sites and services that have changed are looked at anew.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { ServiceId, TaskId } from '../base/id.ts'
import { changedKeys, Groups, SortedRows } from '../base/maps.ts'
import type { HostSite, HostTable, HostUpstream, IngressBackend } from '../dispatch/host-table.ts'
import { emptyMesh, listeningPort, type MeshState } from '../dispatch/mesh.ts'
import {
  applySites,
  noSites,
  type RouteToService,
  type Site,
  type SiteChange,
  type SiteState,
  siteForDisk,
} from '../dispatch/sites.ts'
import { ingressPolicyOf } from '../object/ingress-labels.ts'
import { soleListeningPort } from '../object/task.ts'
import { ownBackend } from './published-ports.ts'
import { type DriverChange, isRunning, isServing, type TaskDriver } from './task-driver.ts'
import type { WatchedContainer, WorkerEffect } from './worker-events.ts'

type Drivers = ReadonlyMap<TaskId, TaskDriver>

/** A port of a service's containers that routes lead to; `listeningPort` for the one that each listens on. */
interface Target {
  readonly serviceId: ServiceId
  readonly serviceName: string
  readonly port: number
}

export class ServedHosts {
  /** As the managers have sent them; then the same for the disk, and for the table. */
  #state: SiteState = noSites
  #stored: SiteState = noSites
  readonly #sites = new SortedRows<string, HostSite>()
  /** By service: where sites lead to it, by their names; its tasks here; the keys of its upstreams. */
  readonly #targets = new Groups<ServiceId, string, readonly Target[]>()
  readonly #own = new Groups<ServiceId, TaskId, TaskDriver>()
  readonly #keys = new Map<ServiceId, readonly string[]>()
  readonly #upstreams = new SortedRows<string, HostUpstream>()
  readonly #watched = new SortedRows<ServiceId, readonly WatchedContainer[]>()
  /** Services whose upstreams may be others by now. */
  readonly #stale = new Set<ServiceId>()
  /** What `next` has seen and said last. */
  #mesh: MeshState = emptyMesh
  #table: HostTable = { sites: this.#sites.list, upstreams: this.#upstreams.list }
  #lastWatched = this.#watched.list

  /** What is to be stored; the same object while that has not changed. Undefined: no site. */
  get memory(): SiteState | undefined {
    return this.#stored.sites.size === 0 ? undefined : this.#stored
  }

  /** Names that this node would answer for by HTTPS if it had their keys. */
  get namesWithoutKey(): readonly string[] {
    return [...this.#state.sites.values()].filter(isWithoutKey).map(({ name }) => name)
  }

  assign(change: SiteChange | undefined, isComplete: boolean): void {
    const kept = isComplete ? noSites : this.#state
    this.restore(change === undefined ? kept : applySites(kept, change))
  }

  restore(state: SiteState): void {
    const before = this.#state
    // A session that opens anew brings all that is here already.
    const names = changedKeys(before.sites, state.sites).filter(
      (name) => !equal(before.sites.get(name), state.sites.get(name)),
    )
    if (names.length === 0 && state.accountThumbprint === before.accountThumbprint) return
    const stored = new Map(this.#stored.sites)
    for (const name of names) {
      const [was, is] = [before.sites.get(name), state.sites.get(name)]
      if (is === undefined) stored.delete(name)
      else stored.set(name, siteForDisk(is))
      this.#replaceSite(name, { was, is: is !== undefined && isServable(is) ? is : undefined })
    }
    this.#state = state
    this.#stored = { ...state, sites: stored }
  }

  #replaceSite(name: string, { was, is }: Readonly<Record<'was' | 'is', Site | undefined>>): void {
    this.#sites.set(name, is && hostSite(is))
    const targets = Map.groupBy(is?.routes.map(targetOf) ?? [], ({ serviceId }) => serviceId)
    for (const { serviceId } of [...(was?.routes ?? []), ...(is?.routes ?? [])]) {
      this.#targets.set(serviceId, name, targets.get(serviceId))
      this.#stale.add(serviceId)
    }
  }

  follow({ id, was, is }: DriverChange): void {
    const serviceId = (is ?? was)?.task.serviceId
    if (serviceId === undefined) return
    this.#own.set(serviceId, id, is)
    this.#stale.add(serviceId)
  }

  /** What is to be served and watched, as far as that is not what it was. */
  next(drivers: Drivers, mesh: MeshState): readonly WorkerEffect[] {
    for (const id of changedKeys(this.#mesh.services, mesh.services)) this.#stale.add(id)
    if (mesh.nodes !== this.#mesh.nodes) for (const id of this.#keys.keys()) this.#stale.add(id)
    this.#mesh = mesh
    for (const id of this.#stale) this.#renew(id, drivers)
    this.#stale.clear()
    const effects: WorkerEffect[] = []
    const [sites, upstreams, watched] = [this.#sites.list, this.#upstreams.list, this.#watched.list]
    const table = {
      sites,
      upstreams,
      ...defined({ accountThumbprint: this.#state.accountThumbprint }),
    }
    if (!equal(table, this.#table)) effects.push({ type: 'serveHosts', table })
    if (watched !== this.#lastWatched)
      effects.push({ type: 'watchListeners', containers: watched.flat() })
    this.#table = table
    this.#lastWatched = watched
    return effects
  }

  /** Its upstreams are those of the sites, and with a task here all: other nodes may have names that this one has not. */
  #renew(serviceId: ServiceId, drivers: Drivers): void {
    const mesh = this.#mesh
    const routePorts = mesh.services.get(serviceId)?.routePorts ?? []
    const ofSites = this.#targets.get(serviceId).flat()
    if (routePorts.length + ofSites.length === 0 && !this.#keys.has(serviceId)) return
    const own = this.#own.get(serviceId)
    const serviceName = own.at(-1)?.task.serviceName
    const ofTasks =
      serviceName === undefined ? [] : routePorts.map((port) => ({ serviceId, serviceName, port }))
    const targets = new Map([...ofSites, ...ofTasks].map((target) => [upstreamKey(target), target]))
    for (const key of new Set([...(this.#keys.get(serviceId) ?? []), ...targets.keys()])) {
      const target = targets.get(key)
      this.#upstreams.set(key, target && upstreamOf(target, { own, drivers, mesh }))
    }
    if (targets.size === 0) this.#keys.delete(serviceId)
    else this.#keys.set(serviceId, [...targets.keys()])
    const isWatched = [...targets.values()].some(({ port }) => port === listeningPort)
    const watched = isWatched ? own.flatMap(watchedContainer) : []
    this.#watched.set(serviceId, watched.length === 0 ? undefined : watched)
  }
}

function isWithoutKey({ certificate }: Site): boolean {
  return certificate !== undefined && certificate.keys === undefined
}

/** Without its key a site would be served in the clear on port 80: it is left to other nodes, unless they do so too. */
function isServable(site: Site): boolean {
  if (!isWithoutKey(site) || site.certificate?.isStandIn === true) return true
  return site.routes.every(({ http }) => http === 'serve')
}

function hostSite({ name, routes, isOrdered, certificate }: Site): HostSite {
  const { keys, isStandIn = false } = certificate ?? {}
  return {
    name,
    isOrdered,
    routes: routes.map((route) => {
      const { serviceId: _id, serviceName: _name, port: _port, ...rest } = route
      return { ...rest, upstream: upstreamKey(targetOf(route)) }
    }),
    ...(keys === undefined ? {} : { certificate: { ...keys, isStandIn } }),
  }
}

function targetOf({ serviceId, serviceName, port = listeningPort }: RouteToService): Target {
  return { serviceId, serviceName, port }
}

function upstreamKey({ serviceId, port }: Target): string {
  return port === listeningPort ? serviceId : `${serviceId}:${port}`
}

function upstreamOf(
  target: Target,
  known: {
    readonly own: readonly TaskDriver[]
    readonly drivers: Drivers
    readonly mesh: MeshState
  },
): HostUpstream {
  const { own, drivers, mesh } = known
  // The mesh is stored later than the sites: after a power cut it may lack the service.
  const service = mesh.services.get(target.serviceId)
  const named = target.port === listeningPort ? undefined : target.port
  const here = own.filter(isServing).flatMap((driver) => {
    const port = named ?? soleListeningPort(driver)
    return port === undefined ? [] : (ownBackend(driver, port) ?? [])
  })
  const there = [...(service?.tasks.values() ?? [])].flatMap((task): readonly IngressBackend[] => {
    const { id: taskId, nodeId } = task
    const port = named ?? task.port
    const isReached = !drivers.has(taskId) && mesh.nodes.get(nodeId)?.knowsNoHosts !== true
    return port === undefined || !isReached ? [] : [{ taskId, nodeId, port }]
  })
  return {
    key: upstreamKey(target),
    serviceName: service?.name ?? target.serviceName,
    policy: service?.policy ?? ingressPolicyOf(own.at(-1)?.task.serviceLabels ?? {}),
    backends: [...here, ...there],
  }
}

/** Also while its health check is awaited: then its port is known when it is healthy. */
function watchedContainer(driver: TaskDriver): readonly WatchedContainer[] {
  const { task, started } = driver
  // One without an address of its own shares the sockets of its node.
  if (started === undefined || !isRunning(driver) || started.addresses.length === 0) return []
  return [{ taskId: task.id, pid: started.container.pid }]
}
