// Replaces helper networks with their overlays in what the engine reports. Docker knows an overlay
// only as a bridge network with another ID, and sometimes with another name. Clients must see the
// overlay's ID and name, because those are valid in all other routes and on all nodes.
//
//   engine:  "proxy.0d5py77mz0": {"NetworkID": "9f3c..."}   ->   "proxy": {"NetworkID": "0d5py77mz0..."}

import { hasCode } from '../../../core/base/error.ts'
import type { NetworkId } from '../../../core/base/id.ts'
import { type JsonRecord, list, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { lanSideOf, nodeSideName } from '../../../core/object/lan.ts'
import { isLocalNetwork } from '../../../core/object/node-scope.ts'
import { matchesPrefix, parseFilters, type QueryFilters } from '../../../core/store/query.ts'
import { helperNames } from '../../containers/docker/docker-network.ts'
import { nodeLabel } from '../../containers/labels.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { type EngineNetwork, engineNetworks } from './engine-networks.ts'

interface Overlay {
  readonly id: NetworkId
  readonly name: string
  readonly isLocal?: boolean
}

/** The overlays that this node knows, and the engine's networks. */
export interface OverlayNames {
  readonly overlays: readonly Overlay[]
  readonly networks: readonly EngineNetwork[]
}

/** Returns undefined if this node knows no overlay, so that there is nothing to replace. */
export async function loadOverlayNames(
  call: ClusterRequestContext,
): Promise<OverlayNames | undefined> {
  const { backend } = call.api
  const { isManager, state } = backend.state()
  const stored = isManager && state === 'active' ? [...backend.stale().view.all('network')] : []
  const overlays = [
    ...[...backend.overlay().networks.values()].map(({ network }) => network),
    ...stored.map(({ id, spec }) => ({ id, name: spec.name, isLocal: isLocalNetwork(spec) })),
  ]
  return overlays.length === 0 ? undefined : { overlays, networks: await engineNetworks(call, '') }
}

/**
 * Finds the overlay to which the engine's ID or name of a network refers. The agent removes a helper
 * network that is no longer needed, so `formerName` identifies a network that the engine lacks.
 */
function findOverlay(
  { overlays, networks }: OverlayNames,
  term: string,
  formerName = '',
): Overlay | undefined {
  const found = networks.find(({ id, name }) => id === term || name === term)
  const hasId = ({ id }: Overlay, wanted?: string): boolean =>
    id === wanted || lanSideOf(id) === wanted
  if (found !== undefined) return overlays.find((each) => hasId(each, found.helps))
  return overlays.find((each) => hasId(each, term) || helperNames(each).includes(formerName))
}

/** Returns the values of a `network` filter, and the IDs of the helper networks that they mean. */
export function withHelpers(names: OverlayNames, terms: ReadonlySet<string>): ReadonlySet<string> {
  const helpers = names.networks.filter(({ id }) => {
    const overlay = findOverlay(names, id)
    return (
      overlay && [...terms].some((term) => term === overlay.name || overlay.id.startsWith(term))
    )
  })
  return new Set([...terms, ...helpers.map(({ id }) => id)])
}

/** Translates an inspected container or a row of the container list. */
export function translateContainer(
  call: ClusterRequestContext,
  names: OverlayNames,
  container: JsonRecord,
): JsonRecord {
  const [host, settings] = [record(container['HostConfig']), record(container['NetworkSettings'])]
  const isTask = nodeLabel in record(container['Labels'] ?? record(container['Config'])['Labels'])
  const mode = text(host['NetworkMode'])
  const changed = { ...host }
  const endpoints = Object.entries(record(settings['Networks']))
    // A macvlan network is shown with its address on the LAN.
    .filter(([key]) => !isTask || !names.overlays.some(({ name }) => key === nodeSideName(name)))
    .map(([key, value]) => {
      const endpoint = record(value)
      // Docker reports no NetworkID before the first start.
      const engineId = text(endpoint['NetworkID']) || key
      const overlay = findOverlay(names, engineId, isTask ? key : '')
      if (overlay === undefined) return [key, value]
      if (mode === key || mode === engineId) {
        changed['NetworkMode'] = helperNames(overlay).includes(mode) ? overlay.name : overlay.id
      }
      // The agent has added the gateway as the DNS server, so a copy of the container must not keep it.
      const subnets = call.api.backend.overlay().networks.get(overlay.id)?.network.subnets ?? []
      if (subnets.some(({ gateway }) => list(host['Dns']).join() === gateway)) changed['Dns'] = null
      // Docker's list omits the aliases. Only an inspected container has the field Name.
      const name = text(container['Name']).slice(1)
      const more = isTask || name === '' ? {} : aliasesOf(call, { overlay, endpoint, name })
      return [overlay.name, { ...endpoint, NetworkID: overlay.id, ...more }]
    })
  if (endpoints.length === 0) return container
  return {
    ...container,
    HostConfig: changed,
    NetworkSettings: { ...settings, Networks: Object.fromEntries(endpoints) },
  }
}

/** Returns the fields with a standalone container's aliases, which only the cluster resolves. */
function aliasesOf(
  call: ClusterRequestContext,
  on: { readonly overlay: Overlay; readonly endpoint: JsonRecord; readonly name: string },
): JsonRecord {
  const { overlay, endpoint, name } = on
  const addresses = Object.values(record(endpoint['IPAMConfig']))
  const known = call.api.backend.overlay().networks.get(overlay.id)?.endpoints.values() ?? []
  const own = [...known].find((each) => each.addresses.some((one) => addresses.includes(one)))
  const aliases = own?.names.filter((each) => each !== name) ?? []
  if (aliases.length === 0) return {}
  const dnsNames = list(endpoint['DNSNames'])
  return {
    Aliases: [...new Set([...list(endpoint['Aliases']), ...aliases])],
    ...(dnsNames.length === 0 ? {} : { DNSNames: [...new Set([name, ...aliases, ...dnsNames])] }),
  }
}

/** Encodes filters as the value of the parameter `filters`. */
export function formatFilters(filters: QueryFilters): string {
  return JSON.stringify(Object.fromEntries([...filters].map(([name, all]) => [name, [...all]])))
}

/**
 * Returns the path at which to request the engine's events, and a function that translates one event
 * or drops it. The filter `network` is applied here, because the engine does not know an overlay's ID.
 */
export function translateEvents(call: ClusterRequestContext): {
  readonly path: string
  readonly translate: (line: string) => Promise<string | undefined>
} {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const others = new Map([...filters].filter(([name]) => name !== 'network'))
  const query = new URLSearchParams({
    ...Object.fromEntries(call.query),
    filters: formatFilters(others),
  })
  const translate = async (line: string): Promise<string | undefined> => {
    const { Type, Actor, scope } = record(parseJson(line))
    // The objects of Docker's own Swarm do not exist in any other route.
    if (scope === 'swarm') return undefined
    const attributes = record(record(Actor)['Attributes'])
    const actor = { id: text(record(Actor)['ID']), name: text(attributes['name']) }
    // Docker calls every cluster network a bridge, and the built-in runtime calls it an overlay.
    const driver = text(attributes['type'])
    const mayBeOurs = Type === 'network' && (driver === 'bridge' || driver === 'overlay')
    const names = mayBeOurs ? await loadOverlayNames(call).catch(ignoreEngine) : undefined
    const overlay = names && findOverlay(names, actor.id, actor.name)
    const { id, name } = overlay ?? actor
    if (![id, name].some((term) => matchesPrefix(filters, 'network', term))) return undefined
    if (overlay === undefined) return line
    // The line is edited as text, because a JavaScript number cannot hold its time in nanoseconds.
    return line
      .replace(`"ID":"${actor.id}"`, `"ID":"${id}"`)
      .replace(`"name":"${actor.name}"`, `"name":"${name}"`)
      .replace(`"type":"${driver}"`, `"type":"${overlay.isLocal ? 'bridge' : 'overlay'}"`)
  }
  const path = filters.has('network') ? `/v${call.version}/events?${query}` : call.request.url
  return { path: path ?? '/events', translate }
}

/** An event is passed on unchanged if the engine is too busy to list its networks. */
function ignoreEngine(error: unknown): undefined {
  if (!hasCode(error, 'unavailable', 'timeout', 'engine')) throw error
  return undefined
}
