// Host feed: which sites each node must have, and the difference after a change. The leader keeps what the
// committed objects make of each name, and compares; a node gets a name, and with it the key, only if it
// meets `skep.host.nodes`.
//
//   services, certificates --> one site a name --> for the node as it was | as it is --> SiteChange
//
// Where services share a name, the nodes of the shortest path are those that have it at all, as that one also
// decides on HTTPS. A longer path may narrow them for itself.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import { changedKeys } from '../base/maps.ts'
import { wildcardOver } from '../object/host-name.ts'
import type { Node } from '../object/node.ts'
import { offlineLabel, offlineSecretsLabel, versionLabel } from '../object/secret.ts'
import { type Constraint, matchesNode, parseConstraints } from '../spec/constraint.ts'
import { accountThumbprint, certificateFor, isOrdered } from '../store/certificates.ts'
import type { Applied } from '../store/change.ts'
import {
  type Host,
  type Hosts,
  hostsOf,
  knowsHosts,
  nodesOfHost,
  type ServiceRoute,
  touchedNames,
} from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { packSites, type RouteToService, type Site, type SiteChange } from './sites.ts'

/** A site with all its routes, and what nodes must meet. */
interface PlacedSite {
  readonly site: Site
  /** To have it at all. */
  readonly nodes: readonly Constraint[]
  /** To have the route of the same index. */
  readonly routeNodes: readonly (readonly Constraint[])[]
}

type PlacedSites = ReadonlyMap<string, PlacedSite>

/** What any site may be made of. */
const commonKinds: ReadonlySet<string> = new Set(['cluster', 'secret'])
const noChanges: ReadonlyMap<NodeId, SiteChange> = new Map()

export class HostFeed {
  readonly #view: View
  #hosts: Hosts
  #sites: PlacedSites
  #thumbprint: string | undefined

  /** Of what is committed; `take` is to be told of each change of it. */
  constructor(view: View) {
    this.#view = view
    this.#hosts = hostsOf(view)
    this.#sites = placeSites(view, this.#hosts)
    this.#thumbprint = accountThumbprint(view)
  }

  /** All that the node must have; undefined: no site. */
  complete(id: NodeId): SiteChange | undefined {
    const node = this.#view.get('node', id)
    const sites = [...this.#sites.values()].flatMap((placed) => siteOn(node, placed) ?? [])
    if (sites.length === 0) return undefined
    return packSites({ sites, removedSites: [], accountThumbprint: this.#thumbprint })
  }

  /** The differences that these changes, which the view holds already, make to these nodes. */
  take(applied: readonly Applied[], nodes: ReadonlySet<NodeId>): ReadonlyMap<NodeId, SiteChange> {
    const [before, thumbprintBefore] = [this.#sites, this.#thumbprint]
    this.#refresh(applied)
    if (before.size + this.#sites.size === 0) return noChanges
    const isNewAccount = thumbprintBefore !== this.#thumbprint
    const changed = before === this.#sites ? [] : changedNames(before, this.#sites)
    const nodesBefore = firstStates(applied)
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
    const names = objects.some(({ kind }) => commonKinds.has(kind))
      ? undefined
      : touchedNames({ before: this.#hosts, after: hosts }, certificates)
    this.#hosts = hosts
    if (names?.size === 0) return
    this.#sites = placeSites(this.#view, hosts, names && { names, sites: this.#sites })
    this.#thumbprint = accountThumbprint(this.#view)
  }
}

/** The site as that node has it, if it does. */
function siteOn(node: Node | undefined, placed: PlacedSite | undefined): Site | undefined {
  if (node === undefined || placed === undefined || !knowsHosts(node)) return undefined
  const { site, nodes, routeNodes } = placed
  if (!matchesNode(nodes, node)) return undefined
  const routes = site.routes.filter((_, at) => matchesNode(routeNodes[at] ?? [], node))
  return routes.length === site.routes.length ? site : { ...site, routes }
}

function changedNames(before: PlacedSites, after: PlacedSites): readonly string[] {
  return changedKeys(before, after).filter((name) => !equal(before.get(name), after.get(name)))
}

/** The changed nodes as they were before all of these changes; undefined for those that were not. */
function firstStates(applied: readonly Applied[]): ReadonlyMap<NodeId, Node | undefined> {
  const first = new Map<NodeId, Node | undefined>()
  for (const { before, after } of applied) {
    const node = after ?? before
    if (node?.kind !== 'node' || first.has(node.id)) continue
    first.set(node.id, before?.kind === 'node' ? before : undefined)
  }
  return first
}

/** `only`: these names are placed anew among those sites. */
function placeSites(
  view: View,
  hosts: Hosts,
  only?: { readonly names: Iterable<string>; readonly sites: PlacedSites },
): PlacedSites {
  if (hosts.size === 0) return new Map()
  const mayBeOffline = offlineRule(view)
  const place = (host: Host): PlacedSite => {
    const { name, routes } = host
    const served = certificateFor(view, name)
    // The key of a wildcard that no disk may have gets there by no name below it.
    const wildcard = hosts.get(wildcardOver(name))
    const isLent =
      wildcard !== undefined &&
      served !== undefined &&
      served.key === certificateFor(view, wildcard.name)?.key
    const owners = isLent ? [host, wildcard] : [host]
    const certificate = served && {
      isStandIn: served.isStandIn,
      isOffline: owners.every(mayBeOffline),
      keys: { chain: served.chain, key: served.key },
    }
    return {
      site: {
        name,
        routes: routes.map(routeToService),
        isOrdered: isOrdered(view, name),
        ...defined({ certificate }),
      },
      nodes: parseConstraints(nodesOfHost(host)),
      routeNodes: routes.map(({ route }) => parseConstraints(route.nodes)),
    }
  }
  const sites = new Map(only?.sites)
  for (const name of only?.names ?? hosts.keys()) {
    const host = hosts.get(name)
    if (host === undefined) sites.delete(name)
    else sites.set(name, place(host))
  }
  return sites
}

function routeToService({ route, service }: ServiceRoute): RouteToService {
  const { name: _name, https: _https, nodes: _nodes, ...rest } = route
  return { ...rest, serviceId: service.id, serviceName: service.spec.name }
}

/** Keys are kept on disks as secrets are: unless the cluster forbids that, or the secret that one has come in. */
function offlineRule(view: View): (host: Host) => boolean {
  if (view.cluster()?.spec.labels[offlineSecretsLabel] === 'false') return () => false
  const forbidden = new Set(
    view
      .all('secret')
      .filter(({ spec }) => spec.labels[offlineLabel] === 'false')
      .flatMap(({ spec }) => [spec.name, spec.labels[versionLabel]]),
  )
  return ({ https }) => https.type !== 'secret' || !forbidden.has(https.name)
}
