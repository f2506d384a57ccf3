// The cluster's host names as one node serves them: the sites that the managers have sent, and the tasks behind
// their routes. Which of its own tasks answer it knows itself, as with published ports; of the others what the
// mesh says.

import { equal } from '../base/equal.ts'
import type { ServiceId, TaskId } from '../base/id.ts'
import {
  emptyHostTable,
  type HostSite,
  type HostTable,
  type HostUpstream,
  type IngressBackend,
} from '../dispatch/host-table.ts'
import { listeningPort, type MeshState } from '../dispatch/mesh.ts'
import {
  applySites,
  noSites,
  type RouteToService,
  type Site,
  type SiteChange,
  type SiteState,
  sitesForDisk,
} from '../dispatch/sites.ts'
import { ingressPolicyOf } from '../object/ingress-labels.ts'
import { soleListeningPort } from '../object/task.ts'
import { ownBackend } from './published-ports.ts'
import { isRunning, isServing, type TaskDriver } from './task-driver.ts'
import type { WatchedContainer, WorkerEffect } from './worker-events.ts'

type Drivers = ReadonlyMap<TaskId, TaskDriver>

/** A port of a service's containers that routes lead to; `listeningPort` for the one that each listens on. */
interface Target {
  readonly serviceId: ServiceId
  readonly serviceName: string
  readonly port: number
}

export class ServedHosts {
  /** As the managers have sent them; then the same for the disk, for the table, and where they lead. */
  #state: SiteState = noSites
  #stored: SiteChange | undefined
  #sites: readonly HostSite[] = []
  #targets: ReadonlyMap<string, Target> = new Map()
  /** What `next` has seen and said last. */
  #mesh: MeshState | undefined
  #table: HostTable = emptyHostTable
  #watched: readonly WatchedContainer[] = []
  #isStale = false

  /** What is to be stored; the same object while that has not changed. Undefined: no site. */
  get memory(): SiteChange | undefined {
    return this.#stored
  }

  /** Names that this node would answer for by HTTPS if it had their keys. */
  get namesWithoutKey(): readonly string[] {
    return [...this.#state.sites.values()].filter(isWithoutKey).map(({ name }) => name)
  }

  assign(change: SiteChange | undefined, isComplete: boolean): void {
    const kept = isComplete ? noSites : this.#state
    const state = change === undefined ? kept : applySites(kept, change)
    // A session that opens anew brings all that is here already.
    if (isSameState(state, this.#state)) return
    this.#state = state
    this.#stored = sitesForDisk(state)
    const served = [...state.sites.values()].filter(isServable)
    this.#sites = served.map(hostSite).sort((a, b) => (a.name < b.name ? -1 : 1))
    const targets = served.flatMap(({ routes }) => routes.map(targetOf))
    this.#targets = new Map(targets.map((target) => [upstreamKey(target), target]))
    this.#isStale = true
  }

  /** A task of this node is another than before. */
  touch(): void {
    this.#isStale = true
  }

  /** What is to be served and watched, as far as that is not what it was. */
  next(drivers: Drivers, mesh: MeshState): readonly WorkerEffect[] {
    if (!this.#isStale && mesh === this.#mesh) return []
    this.#isStale = false
    this.#mesh = mesh
    const targets = this.#allTargets(drivers, mesh)
    if (targets.length === 0 && this.#table.upstreams.length === 0) return []
    const own = Map.groupBy(drivers.values(), ({ task }) => task.serviceId)
    const { accountThumbprint } = this.#state
    const table: HostTable = {
      sites: this.#sites,
      upstreams: targets.map((target) => upstreamOf(target, { own, drivers, mesh })),
      ...(accountThumbprint === undefined ? {} : { accountThumbprint }),
    }
    const watched = targets
      .filter(({ port }) => port === listeningPort)
      .flatMap(({ serviceId }) => (own.get(serviceId) ?? []).flatMap(watchedContainer))
    const effects: WorkerEffect[] = []
    if (!equal(table, this.#table)) effects.push({ type: 'serveHosts', table })
    if (!equal(watched, this.#watched))
      effects.push({ type: 'watchListeners', containers: watched })
    this.#table = table
    this.#watched = watched
    return effects
  }

  /** Those of the sites, and those with a task here: other nodes may have names for them that this one has not. */
  #allTargets(drivers: Drivers, mesh: MeshState): readonly Target[] {
    const targets = new Map(this.#targets)
    for (const { task } of drivers.values()) {
      const { serviceId, serviceName } = task
      for (const port of mesh.services.get(serviceId)?.routePorts ?? []) {
        const target = { serviceId, serviceName, port }
        targets.set(upstreamKey(target), target)
      }
    }
    return [...targets].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, target]) => target)
  }
}

function isSameState(a: SiteState, b: SiteState): boolean {
  if (a === b) return true
  if (a.sites.size !== b.sites.size || a.accountThumbprint !== b.accountThumbprint) return false
  return [...a.sites].every(([name, site]) => equal(site, b.sites.get(name)))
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
    ...{ name, isOrdered },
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
    readonly own: ReadonlyMap<ServiceId, readonly TaskDriver[]>
    readonly drivers: Drivers
    readonly mesh: MeshState
  },
): HostUpstream {
  const { drivers, mesh } = known
  const own = known.own.get(target.serviceId) ?? []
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
