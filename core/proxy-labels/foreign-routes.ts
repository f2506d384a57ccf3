// Foreign routes: which claims of Traefik's or Caddy's labels become routes, and a sentence for each of the others.
//
// The rule above all: no guard vanishes. A request goes to the route with the longest prefix, so it is enough to look
// at each claim's own prefix: the route that gets it must let in nobody whom a claim on it kept out, or it is not
// served either, and the next shorter one is looked at.

import { equal } from '../base/equal.ts'
import type { ServiceId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import type { HostLabels } from '../object/cluster.ts'
import { formatRoute, hasHostLabel, hostLabel, hostRoutesOf } from '../object/host-labels.ts'
import { wildcardOver } from '../object/host-name.ts'
import type { HostRoute, HttpsMode } from '../object/host-route.ts'
import type { Labels } from '../object/meta.ts'
import { nodeNetworkOf } from '../object/network.ts'
import { isJob, type Service } from '../object/service.ts'
import { caddyClaims } from './caddy.ts'
import { isCaddyLabel } from './caddy-labels.ts'
import { type Claim, pathOfPrefix, refusal, type Served, unserved } from './claim.ts'
import { traefikClaims } from './traefik.ts'

export interface ForeignReading {
  readonly routes: readonly HostRoute[]
  /** "router admin is not served: middleware sso is forwardauth, which is not carried out". */
  readonly sentences: readonly string[]
}

type Labelled = Pick<Service, 'id' | 'spec'>

interface Entry extends Claim {
  readonly service: Labelled
  /** Why it is not served, once that is known. */
  why: string | undefined
}

type Candidate = Entry & { readonly handling: Served }

interface Routed {
  readonly route: HostRoute
  readonly service: Labelled
}

/** True if there is `skep.host`, or some label of Traefik or Caddy. */
export function mayNameHosts(labels: Labels): boolean {
  if (hasHostLabel(labels)) return true
  return Object.keys(labels).some((label) => /^traefik\./i.test(label) || isCaddyLabel(label))
}

/**
 * Of all services with foreign labels or ours, the oldest first. No two routes have the same name and path, nor has
 * one those of a route of `skep.host`. Services of which there is nothing to say are left out.
 */
export function readForeignRoutes(
  proxy: HostLabels,
  services: readonly Labelled[],
): ReadonlyMap<ServiceId, ForeignReading> {
  const read = proxy === 'traefik' ? traefikClaims : caddyClaims
  const claims = read(services.map(({ spec }) => spec.labels))
  const entries = services.flatMap((service, at) =>
    (claims[at] ?? []).map((claim) => entryOf(claim, service)),
  )
  const ownRoutes = services.flatMap((service) =>
    hostRoutesOf(service.spec.labels).map((route) => ({ route, service })),
  )
  const own = Map.groupBy(ownRoutes, ({ route }) => route.name)
  const routes = Map.groupBy(settleAll(entries, own), ({ service }) => service.id)
  const byService = Map.groupBy(entries, ({ service }) => service.id)
  return new Map(
    [...byService].map(([id, list]) => {
      const sentences = new Set(list.flatMap((entry) => sentenceOf(entry, own) ?? []))
      return [
        id,
        { routes: (routes.get(id) ?? []).map(({ route }) => route), sentences: [...sentences] },
      ]
    }),
  )
}

function entryOf(claim: Claim, service: Labelled): Entry {
  const { mode, task } = service.spec
  const network = nodeNetworkOf(task.networks)
  const obstacle = isJob(mode) ? 'a job' : network === 'bridge' ? undefined : `network ${network}`
  const handling =
    obstacle === undefined || claim.handling.type === 'unserved'
      ? claim.handling
      : unserved(refusal(`no name can lead to ${obstacle}`), isGuarded(claim))
  return { ...claim, service, handling, why: handling.type === 'served' ? undefined : handling.why }
}

function isGuarded({ handling }: Claim): boolean {
  return handling.type === 'served' ? handling.basicAuth !== undefined : handling.isGuarded
}

function isCandidate(entry: Entry): entry is Candidate {
  return entry.why === undefined
}

function settleAll(
  entries: readonly Entry[],
  own: ReadonlyMap<string, readonly Routed[]>,
): readonly Routed[] {
  const byName = Map.groupBy(entries, ({ name }) => name)
  // Those without a name concern all names, or those of their own service.
  const nameless = Map.groupBy(
    (byName.get(undefined) ?? []).filter(isGuarded),
    ({ isGlobal, service }) => (isGlobal ? 'all' : service),
  )
  const names = [...byName.keys()].filter((name) => name !== undefined)
  const below = Map.groupBy(names, wildcardOver)
  const routes: Routed[] = []
  let nameCount = own.size
  const ownCount = [...own.values()].flat().length
  // Wildcards last: they get the requests of names that are not served.
  for (const name of names.sort((a, b) => Number(a.startsWith('*')) - Number(b.startsWith('*')))) {
    const claims = byName.get(name) ?? []
    const others = [
      ...[...new Set(['all' as const, ...claims.map(({ service }) => service)])].flatMap(
        (key) => nameless.get(key) ?? [],
      ),
      ...(below.get(name) ?? [])
        .flatMap((other) => (other === name ? [] : (byName.get(other) ?? [])))
        .filter((entry) => !isCandidate(entry)),
    ]
    const ours = own.get(name) ?? []
    const isNew = ours.length === 0
    const full = whyFull({
      claims: claims.length + others.length,
      names: nameCount + Number(isNew),
      routes: ownCount + routes.length + claims.length,
    })
    if (full !== undefined) for (const entry of claims) entry.why ??= full
    const settled = full === undefined ? settle({ name, claims, others, ours }) : []
    if (isNew && settled.length > 0) nameCount++
    routes.push(...settled)
  }
  return routes
}

function whyFull(counts: Record<'claims' | 'names' | 'routes', number>): string | undefined {
  if (counts.claims > limits.claimsPerNameMax) {
    return `its name has more than ${limits.claimsPerNameMax} routers and paths`
  }
  if (counts.names > limits.hostNamesMax)
    return `the cluster has ${limits.hostNamesMax} host names already`
  if (counts.routes <= limits.hostRoutesMax) return undefined
  return `the cluster would have more than ${limits.hostRoutesMax} paths under host names`
}

/** The routes of one name. `others` are claims without that name on some of its requests. */
function settle(site: {
  name: string
  claims: readonly Entry[]
  others: readonly Entry[]
  ours: readonly Routed[]
}): readonly Routed[] {
  const { name, claims, others, ours } = site
  const ranked = claims.toSorted(
    (a, b) => Number(isSecure(b)) - Number(isSecure(a)) || b.priority - a.priority,
  )
  const candidates = (): Candidate[] => ranked.filter(isCandidate)
  for (const entry of candidates()) {
    const rivals = candidates()
    entry.why = whyOutranked(entry, rivals) ?? whyTaken(entry, { name, rivals, ours })
  }
  const all = [...claims, ...others]
  const prefixes = [...new Set(all.map(({ prefix }) => prefix))].sort((a, b) => b.length - a.length)
  // What is given up at one prefix may have had the requests of another.
  for (let count = -1; count !== candidates().length; ) {
    count = candidates().length
    for (const prefix of prefixes) {
      const above = all.filter((entry) => prefix.startsWith(entry.prefix))
      keepGuards(above, name)
    }
  }
  const left = candidates()
  // The shortest path decides on a name's certificate and nodes: what ours say must hold.
  const [first] = ours.map(({ route }) => route).sort((a, b) => a.path.length - b.path.length)
  const shared = { name, https: first?.https ?? httpsOf(left), nodes: first?.nodes ?? [] }
  return [...Map.groupBy(left, ({ prefix }) => prefix).values()].flatMap((rivals) =>
    merge(rivals, shared),
  )
}

/** Of the claims on one path: gives up those that would get it, the longest first, until one loses no guard. */
function keepGuards(claims: readonly Entry[], name: string): void {
  let taken = 0
  for (const taker of claims
    .filter(isCandidate)
    .sort((a, b) => b.prefix.length - a.prefix.length)) {
    if (taker.prefix.length < taken) return
    const guard = claims.find((claim) => wouldLose(claim, taker))
    if (guard === undefined) taken = taker.prefix.length
    else taker.why = whyLost(guard, { name, taker })
  }
}

function isSecure({ schemes }: Claim): boolean {
  return schemes.includes('https')
}

/** It never got a request: a page of maintenance stands before it, say. One with a password is served all the same. */
function whyOutranked(entry: Candidate, rivals: readonly Candidate[]): string | undefined {
  const above = rivals.find(
    (rival) =>
      rival.priority > entry.priority &&
      rival.prefix !== entry.prefix &&
      entry.prefix.startsWith(rival.prefix) &&
      entry.schemes.every((scheme) => rival.schemes.includes(scheme)),
  )
  if (above === undefined || isGuarded(entry)) return undefined
  return `${titleOf(above, entry)} has a higher priority, and takes all its requests`
}

/** A path has one route: ours if there is one, and /x and /x/ are the same path. */
function whyTaken(
  entry: Candidate,
  { name, rivals, ours }: { name: string; rivals: readonly Candidate[]; ours: readonly Routed[] },
): string | undefined {
  const path = pathOfPrefix(entry.prefix)
  const own = ours.find(({ route }) => route.path === path)
  if (own !== undefined) return takenByOwn
  const [first = entry] = rivals.filter(({ prefix }) => pathOfPrefix(prefix) === path)
  if (first.prefix === entry.prefix) return undefined
  return `${formatRoute({ name, path })} belongs to ${titleOf(first, entry)}`
}

const takenByOwn = `${hostLabel} has its name and path`

/** True if the taker would get requests of the claim, and let in somebody whom that kept out. */
function wouldLose(claim: Entry, taker: Candidate): boolean {
  if (claim === taker || claim.schemes.length === 0) return false
  // Who came by HTTP is led to HTTPS. Not the other way round: an entry point may have led all to HTTPS.
  if (!isSecure(claim) && !taker.schemes.includes('http')) return false
  const isFirst = claim.priority >= taker.priority
  const isReached =
    claim.name === undefined
      ? isFirst && (claim.isGlobal === true || claim.service === taker.service)
      : isFirst || claim.prefix.length >= taker.prefix.length || claim.name !== taker.name
  if (!isReached) return false
  const admitted = taker.handling.basicAuth?.users
  if (claim.handling.type === 'unserved') return claim.handling.isGuarded || admitted === undefined
  const users = claim.handling.basicAuth?.users
  return users !== undefined && admitted?.every((user) => users.includes(user)) !== true
}

function whyLost(guard: Entry, { name, taker }: { name: string; taker: Candidate }): string {
  const path = guard.prefix.length > taker.prefix.length ? guard.prefix : taker.prefix
  const place = formatRoute({ name: guard.name ?? name, path })
  const what = guard.handling.type === 'served' ? 'asks for a password' : 'is not served'
  return `it would get the requests for ${place} of ${titleOf(guard, taker)}, which ${what}`
}

function titleOf(entry: Entry, seenFrom: Entry): string {
  const { title, service } = entry
  return service === seenFrom.service ? title : `${title} of service ${service.spec.name}`
}

/** A name has one certificate: a path that was for HTTP only does not take it from the others. */
function httpsOf(candidates: readonly Candidate[]): HttpsMode {
  if (!candidates.some(isSecure)) return { type: 'off' }
  return { type: candidates.some(({ handling }) => handling.isLocal) ? 'local' : 'auto' }
}

/** Of those with one prefix the first is served, and with it who does the same for the other scheme. */
function merge(
  rivals: readonly Candidate[],
  shared: Pick<HostRoute, 'name' | 'https' | 'nodes'>,
): readonly Routed[] {
  const [first] = rivals
  if (first === undefined) return []
  const { type: _type, isLocal: _isLocal, isCaseless, ...target } = first.handling
  const path = pathOfPrefix(first.prefix)
  for (const rival of rivals) {
    const handling = { ...rival.handling, isLocal: first.handling.isLocal }
    if (rival.service === first.service && equal(handling, first.handling)) continue
    rival.why = `${formatRoute({ ...shared, path })} belongs to ${titleOf(first, rival)}`
  }
  const isPlain = rivals.some(({ why, schemes }) => why === undefined && schemes.includes('http'))
  const route: HostRoute = {
    ...shared,
    ...target,
    path,
    http: isPlain ? 'serve' : 'redirect',
    ...(path === '/' ? {} : { prefix: { text: first.prefix, isCaseless } }),
  }
  return [{ route, service: first.service }]
}

/** Our own label is obeyed whatever others say. So where it takes guarded requests, that is said. */
function sentenceOf(entry: Entry, own: ReadonlyMap<string, readonly Routed[]>): string | undefined {
  const { title, name = '', prefix, why, service } = entry
  if (why === undefined) return undefined
  const ours = own.get(name) ?? own.get(wildcardOver(name)) ?? []
  const [taker] = ours
    .filter(({ route }) => route.path === '/' || `${prefix}/`.startsWith(`${route.path}/`))
    .sort((a, b) => b.route.path.length - a.route.path.length)
  const sentence = `${title} is not served: ${why}`
  if (taker === undefined) return sentence
  if (!isGuarded(entry) && taker.service === service && why === takenByOwn) return undefined
  const how = isGuarded(entry) ? ', and lets everybody in' : ''
  return `${sentence}; service ${taker.service.spec.name} answers there by ${hostLabel}${how}`
}
