// Builds one node's host table from the sites that the managers have sent and the tasks behind the
// sites' routes. As with published ports, the node uses its own task state for local tasks and the
// mesh for remote tasks. Only changed sites and services are recomputed.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { asId, type ServiceId, type TaskId } from '../base/id.ts'
import { changedKeys, Groups, SortedRows } from '../base/maps.ts'
import type { HostSite, HostTable, HostUpstream, IngressBackend } from '../dispatch/host-table.ts'
import { emptyMesh, listeningPort, type MeshState } from '../dispatch/mesh.ts'
import {
  applySites,
  lacksCredentials,
  noSites,
  type RouteToService,
  type Site,
  type SiteChange,
  type SiteState,
  siteForDisk,
} from '../dispatch/sites.ts'
import { webUiId } from '../object/domains/web-ui.ts'
import { isAgentRoute } from '../object/domains/web-ui-name.ts'
import { ingressPolicyOf } from '../object/ingress-labels.ts'
import { soleListeningPort } from '../object/task.ts'
import { localPolicy, ownBackend } from './published-ports.ts'
import { type DriverChange, isRunning, isServing, type TaskDriver } from './task-driver.ts'
import type { WatchedContainer, WorkerEffect } from './worker-events.ts'

type Drivers = ReadonlyMap<TaskId, TaskDriver>

/**
 * A service's container port that is the target of routes. The value `listeningPort` stands for
 * whichever port each container listens on.
 */
interface Target {
  readonly serviceId: ServiceId
  readonly serviceName: string
  readonly port: number
  readonly peerIds?: readonly ServiceId[]
}

export class ServedHosts {
  /**
   * The sites (host names) that the managers have sent. The next two fields hold the same sites in
   * other forms: one for saving to disk, and one for the web server's routing table.
   */
  #state: SiteState = noSites
  #stored: SiteState = noSites
  readonly #sites = new SortedRows<string, HostSite>()
  /**
   * The next three maps are keyed by service. The first holds the container ports to which each
   * host name is routed. The second holds the service's tasks on this node, and the third holds the
   * keys of the service's upstreams.
   */
  readonly #targets = new Groups<ServiceId, string, readonly Target[]>()
  readonly #own = new Groups<ServiceId, TaskId, TaskDriver>()
  readonly #keys = new Map<ServiceId, readonly string[]>()
  readonly #upstreams = new SortedRows<string, HostUpstream>()
  readonly #watched = new SortedRows<ServiceId, readonly WatchedContainer[]>()
  /** The services whose upstreams must be recomputed. */
  readonly #stale = new Set<ServiceId>()
  /** The services with an upstream that also contains the tasks of other services. */
  readonly #withPeers = new Set<ServiceId>()
  /** The next three fields hold the input and the results of the last call of `next`. */
  #mesh: MeshState = emptyMesh
  #table: HostTable = { sites: this.#sites.list, upstreams: this.#upstreams.list }
  #lastWatched = this.#watched.list

  /**
   * The sites to store on disk, or undefined if there are none. The same object is returned until
   * the sites change.
   */
  get memory(): SiteState | undefined {
    return this.#stored.sites.size === 0 ? undefined : this.#stored
  }

  /** The host names that this node would serve over HTTPS if it had their private keys. */
  get namesWithoutKey(): readonly string[] {
    return [...this.#state.sites.values()].filter(isWithoutKey).map(({ name }) => name)
  }

  /** Whether a site waits for a private key, a password hash or the value of a header. */
  get lacksSecrets(): boolean {
    const sites = [...this.#state.sites.values()]
    return sites.some((site) => isWithoutKey(site) || site.routes.some(lacksCredentials))
  }

  get state(): SiteState {
    return this.#state
  }

  assign(change: SiteChange | undefined, isComplete: boolean): void {
    const kept = isComplete ? noSites : this.#state
    this.restore(change === undefined ? kept : applySites(kept, change))
  }

  restore(state: SiteState): void {
    const before = this.#state
    // Compare by value, because a new session resends the sites that are already known.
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
    const targets = Map.groupBy(is?.routes.flatMap(targetsOf) ?? [], ({ serviceId }) => serviceId)
    for (const { serviceId } of [...(was?.routes ?? []), ...(is?.routes ?? [])].flatMap(
      targetsOf,
    )) {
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

  /**
   * Returns the effects that update two things: the table of host names, and the list of containers
   * that are watched for listening ports. An effect is included only if its data has changed.
   */
  next(drivers: Drivers, mesh: MeshState): readonly WorkerEffect[] {
    for (const id of changedKeys(this.#mesh.services, mesh.services)) this.#stale.add(id)
    if (mesh.nodes !== this.#mesh.nodes) for (const id of this.#keys.keys()) this.#stale.add(id)
    if (this.#stale.size > 0) for (const id of this.#withPeers) this.#stale.add(id)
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

  /**
   * Recomputes a service's upstreams. If the service has a task on this node, an upstream is
   * created for every container port that the service's routes use. This is needed because other
   * nodes can forward requests for host names that this node does not serve itself.
   */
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
      this.#upstreams.set(key, target && this.#upstreamWithPeers(target, drivers))
    }
    if (ofSites.some(({ peerIds }) => peerIds !== undefined)) this.#withPeers.add(serviceId)
    else this.#withPeers.delete(serviceId)
    if (targets.size === 0) this.#keys.delete(serviceId)
    else this.#keys.set(serviceId, [...targets.keys()])
    const isWatched = [...targets.values()].some(({ port }) => port === listeningPort)
    const watched = isWatched ? own.flatMap(watchedContainer) : []
    this.#watched.set(serviceId, watched.length === 0 ? undefined : watched)
  }

  #upstreamWithPeers(target: Target, drivers: Drivers): HostUpstream {
    const of = (serviceId: ServiceId): HostUpstream =>
      upstreamOf(
        { ...target, serviceId },
        { own: this.#own.get(serviceId), drivers, mesh: this.#mesh },
      )
    const upstream = of(target.serviceId)
    const all = [upstream, ...(target.peerIds ?? []).map(of)]
    // A node that serves one of the services with node scope keeps the route's requests to itself.
    const local = all.filter(({ policy }) => policy.scope === 'node')
    const backends = (local.length > 0 ? local : all).flatMap((each) => each.backends)
    return { ...(local[0] ?? upstream), key: upstream.key, backends }
  }
}

function isWithoutKey({ certificate }: Site): boolean {
  return certificate !== undefined && certificate.keys === undefined
}

/**
 * Reports whether this node can serve a site (host name). Without the site's private key, this node
 * could offer only plain HTTP on port 80. A node without the key therefore serves the site only if
 * the nodes with the key also allow plain HTTP for it.
 */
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
      const { serviceId: _id, serviceName: _name, port: _port, authService, ...rest } = route
      const { peerIds: _peerIds, ...settings } = rest
      const authUpstream = authService && upstreamKey(authService)
      return { ...settings, upstream: upstreamKey(targetOf(route)), ...defined({ authUpstream }) }
    }),
    ...(keys === undefined ? {} : { certificate: { ...keys, isStandIn } }),
  }
}

function targetsOf(route: RouteToService): readonly Target[] {
  return route.authService === undefined ? [targetOf(route)] : [targetOf(route), route.authService]
}

function targetOf(route: RouteToService): Target {
  const { serviceId, serviceName, port = listeningPort, peerIds } = route
  return { serviceId, serviceName, port, ...defined({ peerIds }) }
}

function upstreamKey({ serviceId, port, peerIds }: Target): string {
  if (peerIds !== undefined) return `${[serviceId, ...peerIds].join('+')}:${port}`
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
  // The service can be missing from the routing mesh after a power failure, because the mesh is
  // saved to disk later than the host names.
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
    policy: localPolicy(
      service?.policy ?? ingressPolicyOf(own.at(-1)?.task.serviceLabels ?? {}),
      own,
    ),
    // The traffic process passes the clients of this pseudo node to its own agent.
    backends: isAgentRoute(target.serviceName)
      ? [{ taskId: asId(target.serviceId), nodeId: webUiId, port: 443 }]
      : [...here, ...there],
  }
}

/**
 * Returns the container to watch for listening ports. Watching starts before the health check
 * passes, so that the port is already known when the task becomes healthy.
 */
function watchedContainer(driver: TaskDriver): readonly WatchedContainer[] {
  const { task, started } = driver
  // A container without its own address shares the host's sockets and cannot be watched.
  if (started === undefined || !isRunning(driver) || started.addresses.length === 0) return []
  return [{ taskId: task.id, pid: started.container.pid }]
}
