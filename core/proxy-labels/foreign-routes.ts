// Decides which claims from Traefik or Caddy labels become routes, and explains why the remaining
// claims are not served. A claim describes the requests that a Traefik router or Caddy directive
// matches, and how they are handled.
//
// The main invariant is that no access restriction is lost. A request goes to the route with the
// longest matching prefix. It is therefore enough to check one route for each claim: the route that
// would receive the requests for the claim's own prefix. That route must not admit any client that
// the claim rejects. If the route admits such a client, the route is not served either, and the
// route with the next shorter prefix is checked.

import { equal } from '../base/equal.ts'
import type { ServiceId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import type { HostLabels } from '../object/cluster.ts'
import {
  formatRoute,
  hasHostLabel,
  hostLabel,
  hostRoutesOf,
} from '../object/domains/host-labels.ts'
import { anyHost, wildcardOver } from '../object/domains/host-name.ts'
import type { HostRoute, HttpsMode } from '../object/domains/host-route.ts'
import type { Labels } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { nodeNetworkOf } from '../object/network.ts'
import { isJob, type Service, type ServiceSpec } from '../object/service.ts'
import { caddyClaims } from './caddy.ts'
import { isCaddyLabel } from './caddy-labels.ts'
import { type Claim, pathOfPrefix, refusal, type Served, shown, unserved } from './claim.ts'
import { hasGuard, lostProtection } from './middleware.ts'
import { traefikClaims } from './traefik.ts'
import { traefikContainer } from './traefik-arguments.ts'
import { isTraefikLabel } from './traefik-labels.ts'

export interface ForeignReading {
  readonly routes: readonly HostRoute[]
  /**
   * One explanation for each Traefik router or Caddy directive that is not served, such as "router
   * admin is not served: ...".
   */
  readonly sentences: readonly string[]
  /** One explanation for each router or site that is served without some of its options. */
  readonly warnings: readonly string[]
}

type Labelled = Pick<Service, 'id' | 'spec'>

interface Entry extends Claim {
  readonly service: Labelled
  /**
   * The reason why this Traefik router or Caddy directive is not served. Undefined until such a
   * reason is found.
   */
  why: string | undefined
}

type Candidate = Entry & { readonly handling: Served }

interface Routed {
  readonly route: HostRoute
  readonly service: Labelled
}

/** Reports whether the service can affect routes, either by its labels or because it runs Traefik. */
export function mayAffectHosts(spec: ServiceSpec): boolean {
  return mayNameHosts(spec.labels) || traefikContainer(spec) !== undefined
}

/** Reports whether the labels include `skep.host` or any Traefik or Caddy label. */
export function mayNameHosts(labels: Labels): boolean {
  if (hasHostLabel(labels)) return true
  return Object.keys(labels).some((label) => isTraefikLabel(label) || isCaddyLabel(label))
}

/**
 * Computes the routes from Traefik or Caddy labels. `services` must list, oldest first, every
 * service for which `mayAffectHosts` is true. Except for peers, no resulting route has the
 * same host name and path as any other route, including the `skep.host` routes. A service is omitted from the
 * result if its labels define no Traefik or Caddy routing.
 */
export function readForeignRoutes(
  proxy: HostLabels,
  services: readonly Labelled[],
): ReadonlyMap<ServiceId, ForeignReading> {
  const read = proxy === 'traefik' ? traefikClaims : caddyClaims
  const claims = read(services.map(({ spec }) => spec))
  const entries = services.flatMap((service, at) =>
    (claims[at] ?? []).map((claim) => entryOf(claim, service)),
  )
  const ownRoutes = services.flatMap((service) =>
    hostRoutesOf(service.spec.labels).map((route) => ({ route, service })),
  )
  const own = Map.groupBy(ownRoutes, ({ route }) => route.name)
  const routes = Map.groupBy(settleAll(entries, own), ({ service }) => service.id)
  const hasNames = [...ownRoutes, ...[...routes.values()].flat()].some(
    ({ route }) => route.name !== anyHost,
  )
  const byService = Map.groupBy(entries, ({ service }) => service.id)
  return new Map(
    [...byService].map(([id, list]) => {
      const sentences = new Set(list.flatMap((entry) => sentenceOf(entry, own) ?? []))
      const warnings = new Set(list.flatMap((entry) => warningsOf(entry, hasNames)))
      const served = (routes.get(id) ?? []).map(({ route }) => route)
      return [id, { routes: served, sentences: [...sentences], warnings: [...warnings] }]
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
      : unserved(refusal(`host names cannot be routed to ${obstacle}`), isGuarded(claim))
  return { ...claim, service, handling, why: handling.type === 'served' ? undefined : handling.why }
}

function isGuarded({ handling }: Claim): boolean {
  return handling.type === 'served' ? hasGuard(handling) : handling.isGuarded
}

function isCandidate(entry: Entry): entry is Candidate {
  return entry.why === undefined
}

function settleAll(
  entries: readonly Entry[],
  own: ReadonlyMap<string, readonly Routed[]>,
): readonly Routed[] {
  const byName = Map.groupBy(entries, ({ name }) => name)
  // A rule without a host name, or with a pattern, applies either to all host names or only to the
  // host names of its own service.
  const nameless = Map.groupBy(
    entries.filter((entry) => isUnspecific(entry) && isGuarded(entry)),
    ({ isGlobal, service }) => (isGlobal ? 'all' : service),
  )
  const names = [...byName.keys()].filter((name) => name !== undefined)
  const below = Map.groupBy(names, wildcardOver)
  const routes: Routed[] = []
  let nameCount = own.size
  const ownCount = [...own.values()].flat().length
  // Wildcards are processed last. If a host name is not served, its requests go to the matching
  // wildcard. The unserved host names must therefore be known first.
  names.sort((a, b) => Number(a.startsWith('*')) - Number(b.startsWith('*')))
  const unnamed = byName.get(undefined) ?? []
  for (const name of unnamed.some(isCandidate) ? [...names, anyHost] : names) {
    const claims = name === anyHost ? unnamed : (byName.get(name) ?? [])
    const others =
      name === anyHost
        ? withoutSite(entries, new Set([...own.keys(), ...routes.map(({ route }) => route.name)]))
        : [
            ...[...new Set(['all' as const, ...claims.map(({ service }) => service)])]
              .flatMap((key) => nameless.get(key) ?? [])
              .filter(
                (entry) => entry.name !== name && name.endsWith(entry.name?.replace('*', '') ?? ''),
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

function isUnspecific({ name, isPattern }: Claim): boolean {
  return name === undefined || isPattern === true
}

/** Returns the rules whose host names have no route. Their requests go to `anyHost`. */
function withoutSite(entries: readonly Entry[], served: ReadonlySet<string>): readonly Entry[] {
  return entries.filter(({ name }) => name !== undefined && !served.has(name))
}

function whyFull(counts: Record<'claims' | 'names' | 'routes', number>): string | undefined {
  if (counts.claims > limits.claimsPerNameMax) {
    return `its name has more than ${limits.claimsPerNameMax} routers and paths`
  }
  if (counts.names > limits.hostNamesMax)
    return `the cluster already has ${limits.hostNamesMax} host names`
  if (counts.routes <= limits.hostRoutesMax) return undefined
  return `the cluster would have more than ${limits.hostRoutesMax} paths under host names`
}

/**
 * Returns the routes of one host name. `others` holds the Traefik or Caddy rules that match some
 * requests for this host name, although they name a different host or no host.
 */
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
  // Repeat until nothing changes. When a route is dropped, its requests go to another route, which
  // must then be checked too.
  for (let count = -1; count !== candidates().length; ) {
    count = candidates().length
    for (const prefix of prefixes) {
      const above = all.filter((entry) => prefix.startsWith(entry.prefix))
      keepGuards(above, name)
    }
  }
  const left = candidates()
  // Routes from Traefik or Caddy labels copy the certificate and node settings from the `skep.host`
  // routes. This keeps the `skep.host` settings in effect. A host name takes both settings from the
  // route with the shortest path, which might be a Traefik or Caddy route.
  const [first] = ours.map(({ route }) => route).sort((a, b) => a.path.length - b.path.length)
  const https = first?.https ?? httpsOf(name === anyHost ? [] : left)
  const shared = { name, https, nodes: first?.nodes ?? [] }
  return [...Map.groupBy(left, ({ prefix }) => prefix).values()].flatMap((rivals) =>
    merge(rivals, shared),
  )
}

/**
 * Finds a route that keeps all access restrictions of the Traefik or Caddy rules (`claims`) that
 * match one path. Candidate routes are checked from the longest prefix to the shortest. A candidate
 * that would bypass a restriction is dropped.
 */
function keepGuards(claims: readonly Entry[], name: string): void {
  let taken = 0
  for (const taker of claims
    .filter(isCandidate)
    .filter((entry) => (entry.name ?? anyHost) === name)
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

/**
 * Returns a reason not to serve this candidate route if a rule with a higher priority takes all of
 * the route's requests. A maintenance page is an example of such a rule. A password-protected route
 * is served anyway.
 */
function whyOutranked(entry: Candidate, rivals: readonly Candidate[]): string | undefined {
  const above = rivals.find(
    (rival) =>
      rival.priority > entry.priority &&
      rival.prefix !== entry.prefix &&
      entry.prefix.startsWith(rival.prefix) &&
      entry.schemes.every((scheme) => rival.schemes.includes(scheme)),
  )
  if (above === undefined || isGuarded(entry)) return undefined
  return `${titleOf(above, entry)} has a higher priority and receives all of its requests`
}

/**
 * Returns a reason not to serve this candidate route if another route already has the same path.
 * `skep.host` routes take precedence, and /x and /x/ count as the same path.
 */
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

const takenByOwn = `${hostLabel} already uses its name and path`

/**
 * Reports whether serving the route `taker` would bypass an access restriction of `claim`. This
 * happens if `taker` would receive requests meant for `claim`, and would admit clients that `claim`
 * rejects.
 */
function wouldLose(claim: Entry, taker: Candidate): boolean {
  if (claim === taker || claim.schemes.length === 0) return false
  // An HTTPS-only route answers HTTP requests only with a redirect, so it cannot bypass the
  // restrictions of an HTTP-only rule. In contrast, an HTTP-only route could bypass the
  // restrictions of an HTTPS rule, because a Traefik entry point may have redirected all HTTP
  // requests to HTTPS.
  if (!isSecure(claim) && !taker.schemes.includes('http')) return false
  const isFirst = claim.priority >= taker.priority
  const isReached =
    isUnspecific(claim) &&
    claim.name !== taker.name &&
    taker.name !== undefined &&
    !isBelow(claim, taker)
      ? isFirst && (claim.isGlobal === true || claim.service === taker.service)
      : isFirst || claim.prefix.length >= taker.prefix.length || claim.name !== taker.name
  if (!isReached) return false
  if (claim.handling.type === 'served')
    return lostProtection(claim.handling, taker.handling) !== undefined
  return claim.handling.isGuarded || !hasGuard(taker.handling)
}

function isBelow({ name = '' }: Claim, wildcard: Claim): boolean {
  return wildcardOver(name) === wildcard.name
}

function whyLost(guard: Entry, { name, taker }: { name: string; taker: Candidate }): string {
  const path = guard.prefix.length > taker.prefix.length ? guard.prefix : taker.prefix
  const place = formatRoute({ name: guard.name ?? name, path })
  const { handling } = guard
  const what =
    handling.type === 'served' ? lostProtection(handling, taker.handling) : 'is not served'
  return `it would receive the requests for ${place} of ${titleOf(guard, taker)}, which ${what}`
}

function titleOf(entry: Entry, seenFrom: Entry): string {
  const { title, service } = entry
  return service === seenFrom.service ? title : `${title} of service ${service.spec.name}`
}

/**
 * Returns the HTTPS mode of a host name. All paths of a host name share one certificate, so HTTPS
 * is enabled if any of the paths uses HTTPS.
 */
function httpsOf(candidates: readonly Candidate[]): HttpsMode {
  if (!candidates.some(isSecure)) return { type: 'off' }
  return { type: candidates.some(({ handling }) => handling.isLocal) ? 'local' : 'auto' }
}

/**
 * Merges the Traefik or Caddy rules (claims) for one path prefix into a route. The first rule
 * defines the route. Other rules become part of the route if they differ from the first rule only
 * in their scheme (HTTP or HTTPS), or if another service repeats them to share the load.
 */
function merge(
  rivals: readonly Candidate[],
  shared: Pick<HostRoute, 'name' | 'https' | 'nodes'>,
): readonly Routed[] {
  const [first] = rivals
  if (first === undefined) return []
  const { type: _type, isLocal: _isLocal, isCaseless, ...target } = first.handling
  const path = pathOfPrefix(first.prefix)
  const titles = new Set(
    rivals.filter(({ service }) => service === first.service).map(({ title }) => title),
  )
  for (const rival of rivals) {
    const isPeer = sharesPool(first, rival) && titles.has(rival.title)
    if ((rival.service === first.service || isPeer) && equal(essenceOf(rival), essenceOf(first)))
      continue
    rival.why = `${formatRoute({ ...shared, path })} belongs to ${titleOf(first, rival)}`
  }
  const isPlain = rivals.some(
    ({ why, schemes, isRedirected }) =>
      why === undefined &&
      schemes.includes('http') &&
      (!isRedirected || shared.https.type === 'off'),
  )
  const route: HostRoute = {
    ...shared,
    ...target,
    path,
    http: isPlain ? 'serve' : 'redirect',
    ...(path === '/' ? {} : { prefix: { text: first.prefix, isCaseless } }),
  }
  const services = [...new Set(rivals.filter(isCandidate).map(({ service }) => service))]
  return services.map((service) => {
    const peerIds = services.filter((other) => other !== service).map(({ id }) => id)
    return { route: peerIds.length === 0 ? route : { ...route, peerIds }, service }
  })
}

/**
 * Reports whether two services of one stack define the same Traefik service. A copy of the stack
 * under another name does not take over a share of the original's requests.
 */
function sharesPool(a: Candidate, b: Candidate): boolean {
  const [stack, other] = [a, b].map(({ service }) => service.spec.labels[namespaceLabel])
  const isNamed = stack !== undefined && a.pool !== undefined && a.handling.port !== undefined
  return isNamed && stack === other && a.pool === b.pool
}

/** Returns the settings in which the HTTP rule and the HTTPS rule of one route must agree. */
function essenceOf({ handling }: Candidate): unknown {
  const {
    isLocal: _local,
    isLogged: _log,
    isCompressed: _gzip,
    stickyCookie: _cookie,
    ...rest
  } = handling
  return rest
}

/** `hasNames` is true if the cluster has a route with a host name. */
function warningsOf(
  { title, name, why, ignored = [] }: Entry,
  hasNames: boolean,
): readonly string[] {
  if (why !== undefined) return []
  const options = [...new Set(ignored)].map(shown).join(', ')
  return [
    ...(options === '' ? [] : [`${title} is served, but Skep ignores ${options}`]),
    ...(name === undefined && hasNames
      ? [`${title} has no host name, so it is served only for names that have no other routes`]
      : []),
  ]
}

/**
 * Returns the explanation for a Traefik or Caddy rule that is not served. The explanation includes
 * a warning if the rule had access control and a `skep.host` route now receives the rule's
 * requests. The `skep.host` route is still served.
 */
function sentenceOf(entry: Entry, own: ReadonlyMap<string, readonly Routed[]>): string | undefined {
  const { title, name = '', prefix, why, service } = entry
  if (why === undefined || entry.isSilent === true) return undefined
  const ours = own.get(name) ?? own.get(wildcardOver(name)) ?? []
  const [taker] = ours
    .filter(({ route }) => route.path === '/' || `${prefix}/`.startsWith(`${route.path}/`))
    .sort((a, b) => b.route.path.length - a.route.path.length)
  const sentence = `${title} is not served: ${why}`
  if (taker === undefined) return sentence
  if (!isGuarded(entry) && taker.service === service && why === takenByOwn) return undefined
  const isOpen = !hasGuard(taker.route) && taker.route.authSecret === undefined
  const how = isGuarded(entry) && isOpen ? ' without access control' : ''
  return `${sentence}; service ${taker.service.spec.name} serves these requests through ${hostLabel}${how}`
}
