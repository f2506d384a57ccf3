// Sites: the host names that one node answers for, each with its routes and its certificate, as they travel and
// as they lie on its disk. The tasks behind the routes come with the mesh (mesh.ts).
//
//   manager: hosts.ts --differences--> SiteChange --session--> worker: applySites --> HostTable
//
// Most of a chain is the same for all names, and one wildcard may be the certificate of them all. So a change
// has each PEM block once, and sites name them by their numbers.

import { defined } from '../base/defined.ts'
import type { ServiceId } from '../base/id.ts'
import type { HostRoute } from '../object/host-route.ts'

export interface Site<Keys = SiteKeys> {
  readonly name: string
  /** The longest path first. */
  readonly routes: readonly RouteToService[]
  readonly isOrdered: boolean
  /** Absent: HTTPS is off, or its first certificate is just being made. */
  readonly certificate?: {
    readonly isStandIn: boolean
    /** The node may keep a sealed copy on its disk, for restarts without a manager. */
    readonly isOffline: boolean
    /** Absent: withheld from a locked manager, or from the disk. */
    readonly keys?: Keys
  }
}

export interface RouteToService extends Omit<HostRoute, 'name' | 'https' | 'nodes'> {
  readonly serviceId: ServiceId
  readonly serviceName: string
}

/** PEM. */
interface SiteKeys {
  readonly chain: string
  readonly key: string
}

/** Places in `SiteChange.blocks`. */
interface PackedKeys {
  readonly chain: readonly number[]
  readonly key: number
}

/** The part of assignments that tells of sites: all that the node has, or those that are new or other. */
export interface SiteChange {
  readonly sites: readonly Site<PackedKeys>[]
  readonly removedSites: readonly string[]
  readonly blocks: readonly string[]
  /** As it is now, changed or not. */
  readonly accountThumbprint?: string
}

/** What a node knows in the end. */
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
    withKeys(site, ({ chain, key }) => ({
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

/** The state with the change laid over it. */
export function applySites(state: SiteState, change: SiteChange): SiteState {
  const { blocks, accountThumbprint } = change
  const sites = new Map(state.sites)
  for (const name of change.removedSites) sites.delete(name)
  for (const packed of change.sites) {
    const site = withKeys(packed, ({ chain, key }) => ({
      chain: chain.map((place) => blocks[place]).join(''),
      key: blocks[key] ?? '',
    }))
    sites.set(site.name, site)
  }
  if (sites.size === 0) return noSites
  return { sites, ...defined({ accountThumbprint }) }
}

/** The site without a key that no disk may have. */
export function siteForDisk(site: Site): Site {
  return site.certificate?.isOffline === true
    ? site
    : withKeys<SiteKeys, never>(site, () => undefined)
}

/** All of the state as one change. */
export function sitesOf({ sites, accountThumbprint }: SiteState): SiteChange {
  return packSites({ sites: sites.values(), removedSites: [], accountThumbprint })
}

/**
 * What a locked manager is sent, and one that locks has on its disk: no key, and no hash of a password. A route
 * that asks for one then lets nobody in.
 */
export function clearSites(change: SiteChange): SiteChange {
  const sites = change.sites.map((site) => ({
    ...withKeys<PackedKeys, never>(site, () => undefined),
    routes: site.routes.map((route) =>
      route.basicAuth === undefined
        ? route
        : { ...route, basicAuth: { ...route.basicAuth, users: [] } },
    ),
  }))
  return { ...change, sites, blocks: [] }
}

function withKeys<From, To>(site: Site<From>, convert: (keys: From) => To | undefined): Site<To> {
  const { certificate, ...rest } = site
  if (certificate === undefined) return rest
  const { keys: had, ...facts } = certificate
  const keys = had === undefined ? undefined : convert(had)
  return { ...rest, certificate: keys === undefined ? facts : { ...facts, keys } }
}
