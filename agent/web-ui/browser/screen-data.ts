// Decides which problems and which data of details.ts a screen needs. It never asks for data that the
// role of the user may not read.

import { minuteMs } from '../../../core/base/time.ts'
import { type ConditionRow, shortId } from '../../../core/status/overview.ts'
import { roleOf } from './actions.ts'
import { type Details, type Domain, excerptsMax, type Volume } from './details.ts'
import { isPlainName } from './place.ts'
import { fewNodesMax, wordsOf } from './protocol.ts'
import { findNode, findService, isWidespread, problemsOf } from './status.ts'
import { fetchedValue, type View } from './view.ts'

export interface DetailRequest {
  readonly name: keyof Details
  readonly query: Readonly<Record<string, string>>
  readonly everyMs: number
}

type Context = Pick<View, 'place' | 'known' | 'overview' | 'statuses' | 'local'>

/** These answers make the nodes read their disks or a backup target. */
const slowNames: readonly (keyof Details)[] = ['sizes', 'backups']

function request(name: keyof Details, query: DetailRequest['query'] = {}): DetailRequest {
  return { name, query, everyMs: slowNames.includes(name) ? 5 * minuteMs : 15_000 }
}

/** A worker cannot provide any details. */
export function detailsFor(view: Context): readonly DetailRequest[] {
  if (view.overview.Cluster.Scope !== 'cluster') return []
  const { panel } = view.local
  const isPreviewing = panel !== undefined && panel.output === undefined
  return [
    ...ofScreen(view),
    lastLinesFor(view),
    isPreviewing && request('preview', { words: JSON.stringify(wordsOf(panel.action)) }),
  ].filter((each) => each !== false)
}

function ofScreen(view: Context): readonly (DetailRequest | false)[] {
  const { place, known, overview, statuses, local } = view
  const isAdmin = roleOf(known) === 'admin'
  const schedules = (name?: string): DetailRequest | false =>
    overview.Services.some(({ Name, Mode }) => Mode.endsWith('-job') && Name === (name ?? Name)) &&
    request('schedules')
  // The manager asks every node for this list.
  const allVolumes = (query = {}): DetailRequest => ({
    ...request('volumes', query),
    ...(overview.Nodes.length > fewNodesMax && { everyMs: 2 * minuteMs }),
  })
  switch (place.type) {
    case 'cluster':
    case 'services':
      return [schedules()]
    case 'service':
      return [request('config', { service: place.name }), schedules(place.name)]
    case 'stacks':
    case 'domains':
      return [request(place.type)]
    case 'stack': {
      const exists = fetchedValue(local.stacks)?.some(({ name }) => name === place.name) === true
      const isAsked = exists && isPlainName(place.name)
      return [
        request('stacks'),
        schedules(),
        isAsked && request('revisions', { stack: place.name }),
      ]
    }
    case 'volumes':
      return [allVolumes(), request('sizes'), isAdmin && request('stateBackup')]
    case 'volume': {
      const query = { volume: place.name }
      const { owner, node } = ownersOf(view)
      const backups = request('backups', { ...query, ...(node && { node }) })
      return [allVolumes(query), request('sizes', query), isAdmin && !!owner && backups]
    }
    case 'domain':
      return [request('domains'), request('requests', { domain: place.name })]
    case 'node': {
      const query = { node: findNode(statuses, place.name)?.row.ID ?? '' }
      const log = isAdmin && request('agentLog', query)
      return [request('nodeLabels', query), request('volumes', query), log]
    }
    case 'access':
      return isAdmin ? [request('accessKeys'), request('audit')] : []
    case 'fleet':
    case 'logs':
    case 'events':
    case 'help':
      return []
  }
}

/**
 * Returns the primaries of the displayed volume, and the one that the user has selected. `node` is
 * set if a command must name that node.
 */
export function ownersOf({ place, local, statuses }: Pick<View, 'place' | 'local' | 'statuses'>): {
  readonly owners: readonly Volume[]
  readonly owner: Volume | undefined
  readonly node: string | undefined
} {
  const all = fetchedValue(local.volumes)?.volumes ?? []
  const owners = all.filter(({ role = 'primary' }) => role === 'primary')
  const linked = 'only' in place ? findNode(statuses, place.only ?? '') : undefined
  const chosenId = shortId(local.nodeId ?? linked?.row.ID ?? '')
  const owner = owners.find(({ nodeId }) => shortId(nodeId) === chosenId) ?? owners[0]
  const node = statuses.nodes.get(shortId(owner?.nodeId ?? ''))?.reference
  return { owners, owner, node: owners.length > 1 ? node : undefined }
}

/** Finds a domain by its name or by the name's Punycode form. */
export function findDomain(local: View['local'], name: string): Domain | undefined {
  return fetchedValue(local.domains)?.domains.find(
    (each) => each.name === name || each.asciiName === name,
  )
}

/** Returns the problems of the current screen. Those of a stack or domain include its services. */
export function problemsAt({ place, overview, statuses, local }: Context): readonly ConditionRow[] {
  const name = 'name' in place ? place.name : ''
  const stack = fetchedValue(local.stacks)?.find((each) => each.name === name)
  const domain = findDomain(local, name)
  const members = stack?.services ?? domain?.routes.map(({ service }) => service) ?? []
  return problemsOf(overview, statuses, { place, members })
}

/** The log of a service cannot explain these problems. */
const unloggedKinds = /^(task-waits|port|address|certificate|image-update|volume.*)$/

/** Returns the name of the service whose last log lines are shown with a problem. */
export function loggedServiceOf(
  { statuses }: Pick<View, 'statuses'>,
  { Kind, ServiceID = '' }: ConditionRow,
): string | undefined {
  return unloggedKinds.test(Kind) ? undefined : statuses.services.get(ServiceID)?.row.Name
}

function lastLinesFor(view: Context): DetailRequest | false {
  const { place, statuses } = view
  const problems = problemsAt(view)
  const namesOf = (some: readonly ConditionRow[]): readonly string[] =>
    some.flatMap((each) => loggedServiceOf(view, each) ?? [])
  const own = place.type === 'service' && findService(statuses, place.name) ? [place.name] : []
  const failing = namesOf(problems.filter(({ Kind }) => Kind === 'task-fails' || Kind === 'update'))
  const services = [...new Set([...own, ...namesOf(problems)])]
    .filter((name) => failing.includes(name) || !isWidespread(findService(statuses, name)))
    .slice(0, excerptsMax)
  const crashed = services.filter((name) => failing.includes(name))
  return (
    services.length > 0 &&
    request('lastLines', { services: services.join(','), crashed: crashed.join(',') })
  )
}
