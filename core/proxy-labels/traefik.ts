// Converts Traefik routers (v2, v3) and frontends (v1) into claims. A router is served only if each
// of its settings is either supported or known not to restrict access.
//
// See "Traefik & Docker Swarm" and "Rules and Priority" at doc.traefik.io.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import type { Labels } from '../object/meta.ts'
import type { ServiceSpec } from '../object/service.ts'
import {
  type Claim,
  type Handling,
  type Match,
  orRefusal,
  pathOfPrefix,
  readPrefix,
  refusal,
  type Scheme,
  unserved,
} from './claim.ts'
import { hasGuard, lostProtection } from './middleware.ts'
import { readStaticConfiguration } from './traefik-arguments.ts'
import { sortTraefikLabels, type TraefikLabels } from './traefik-labels.ts'
import { collectMiddlewares } from './traefik-middlewares.ts'
import { noRule, type Router, routersOf, schemesOf, unknownEntryPoint } from './traefik-routers.ts'

const sortedLabels = new WeakMap<Labels, TraefikLabels | undefined>()

/**
 * Returns each service's claims, in the order of `services`. A claim describes the requests that a
 * Traefik router matches, and how they are handled.
 */
export function traefikClaims(services: readonly ServiceSpec[]): readonly (readonly Claim[])[] {
  const sorted = services.map(({ labels }) => {
    if (!sortedLabels.has(labels)) sortedLabels.set(labels, sortTraefikLabels(labels))
    return sortedLabels.get(labels)
  })
  const configuration = readStaticConfiguration(services)
  const enabled = sorted.filter((labels) => labels !== undefined)
  const middlewares = collectMiddlewares(enabled, configuration.secrets)
  const routers = services.map(({ name: serviceName }, at) => {
    const labels = sorted[at]
    return labels ? routersOf({ serviceName, labels, middlewares, configuration }) : []
  })
  const redirectPriority = configuration.isRedirected
    ? Number.POSITIVE_INFINITY
    : Math.max(...routers.flat().map(redirectPriorityOf))
  return sorted.map((labels, at) =>
    labels === undefined ? [] : claimsOfService(labels, routers[at] ?? [], redirectPriority),
  )
}

/**
 * Returns the router's priority if it redirects the HTTP requests for all host names to HTTPS.
 * Returns 0 if the router might do so, and negative infinity if it does not.
 */
function redirectPriorityOf(router: Router): number {
  const { rule, isRedirected, presumedRedirect } = router
  const isRedirect = isRedirected === true || presumedRedirect !== undefined
  if (rule instanceof CodedError || !isRedirect || !schemesOf(router).includes('http'))
    return Number.NEGATIVE_INFINITY
  if (!rule.matches.some(({ name, prefix }) => name === undefined && prefix === '/'))
    return Number.NEGATIVE_INFINITY
  return rule.fault === undefined ? priorityOf(router) : 0
}

function priorityOf({ rule, priority, ruleLength }: Router): number {
  return rule instanceof CodedError ? Number.POSITIVE_INFINITY : Number(priority) || ruleLength
}

/** `redirectPriority` is the priority with which Traefik redirects all HTTP requests to HTTPS. */
function claimsOfService(
  labels: TraefikLabels,
  routers: readonly Router[],
  redirectPriority: number,
): readonly Claim[] {
  const others = [...labels.otherRouters].map((title) =>
    emptyClaim(title, 'only HTTP is routed by name: publish its port'),
  )
  if (routers.length + others.length + labels.middlewares.size === 0) {
    return [emptyClaim('its default router', labels.fault?.message ?? noRule)]
  }
  const hasTls = routers.some((router) => router.hasTls)
  const redirects = routers.filter((router) => onlyRedirects(router, hasTls))
  const serving = routers.filter((router) => !redirects.includes(router))
  const named = redirects.filter(namesHosts)
  return [
    ...serving.flatMap((router) =>
      claimsOfRouter({ ...router, ...defined({ fault: labels.fault }) }, redirectPriority),
    ),
    // The undefined middleware might be a guard, so no other route may serve these requests.
    ...named
      .filter(({ presumedRedirect }) => presumedRedirect !== undefined)
      .flatMap((router) => claimsOfRouter(router, redirectPriority))
      .map((claim): Claim => ({ ...claim, schemes: ['http'], isSilent: true })),
    ...(serving.length > 0 ? [] : named).map(({ title }) =>
      emptyClaim(title, 'it only redirects to HTTPS, and the service has no HTTPS router'),
    ),
    ...others,
  ]
}

/**
 * Reports whether the router only redirects HTTP to HTTPS, which Skep does automatically. `hasTls`
 * is true if any router of the service uses TLS.
 */
function onlyRedirects(router: Router, hasTls: boolean): boolean {
  const { isRedirected, presumedRedirect, fault, settings = {} } = router
  if (isRedirected !== true && presumedRedirect === undefined) return false
  // A router with access control is never treated as a pure redirect. Skep only infers the redirect
  // from the labels. With Traefik, the same router may actually have passed requests to the
  // service.
  if (hasGuard(settings) || fault !== undefined) return false
  if (router.entryPoints.length > 0) return schemesOf(router).join() === 'http'
  return !router.hasTls && hasTls
}

function namesHosts({ rule }: Router): boolean {
  return !(rule instanceof CodedError) && rule.matches.some(({ name }) => name !== undefined)
}

/**
 * Returns a placeholder that matches no requests. It exists only so that the user is told why the
 * router is not served.
 */
function emptyClaim(title: string, why: string): Claim {
  return { title, prefix: '/', schemes: [], priority: 0, handling: unserved(refusal(why), false) }
}

function claimsOfRouter(router: Router, redirectPriority: number): readonly Claim[] {
  const { title, rule, settings = {}, target, sslHost } = router
  const listened = schemesOf(router)
  const priority = priorityOf(router)
  const hasLogin = (settings.basicAuth ?? settings.forwardAuth) !== undefined
  // A login is also redirected if the redirect has a lower priority, unless the router explicitly
  // listens for HTTP.
  const isRedirected =
    redirectPriority >= priority ||
    (hasLogin && router.entryPoints.length === 0 && Number.isFinite(redirectPriority))
  const isHttpsOnly = router.isRedirected === true || (isRedirected && hasLogin)
  const matches = rule instanceof CodedError ? [] : rule.matches
  return (matches.length > 0 ? matches : [{ prefix: '/' }]).map((match: Match): Claim => {
    const needsTls = isHttpsOnly || isRedirected || !listened.includes('http')
    const handling = handlingOf(router, { ...match, needsTls })
    // If a router has access control and its entry point is unknown, the router is assumed to cover
    // both port 80 and port 443.
    const isUnsure = listened.length === 0 && handling.type === 'unserved' && handling.isGuarded
    const schemes: readonly Scheme[] =
      isHttpsOnly && handling.type === 'served' ? ['https'] : listened
    const hasSecureEntry = router.entryPoints.length > 0 && listened.includes('https')
    return {
      ...match,
      title,
      handling,
      schemes: isUnsure ? ['http', 'https'] : schemes,
      priority,
      isGlobal: Boolean(Number(router.priority)) && matches.length > 0,
      isRedirected,
      ...defined({ pool: target instanceof CodedError ? undefined : target.pool }),
      ignored: [
        ...(router.ignored ?? []),
        ...(target instanceof CodedError ? [] : target.ignored),
        ...(sslHost === undefined || sslHost.toLowerCase() === match.name ? [] : ['sslhost']),
        ...(match.name === undefined && hasSecureEntry ? ['its HTTPS entry point'] : []),
      ],
    }
  })
}

function handlingOf(router: Router, match: Match & { needsTls: boolean }): Handling {
  const { rule, target, settings = {} } = router
  const fault = router.fault ?? router.presumedRedirect
  if (fault !== undefined) return unserved(fault)
  if (target instanceof CodedError) return unserved(target)
  const isStripped = orRefusal(() => {
    if (schemesOf(router).length === 0) throw unknownEntryPoint(router.entryPoints.join())
    if (rule instanceof CodedError) throw rule
    if (rule.fault !== undefined) throw rule.fault
    if (rule.matches.length === 0) throw refusal('no request can match its rule')
    if (match.name === undefined && match.needsTls) {
      throw refusal('its rule has no host name, which HTTPS requires: add Host(`NAME`)')
    }
    return stripsAll(router.stripped ?? [], match.prefix)
  })
  if (isStripped instanceof CodedError) {
    return unserved(isStripped, lostProtection(settings, {}) !== undefined)
  }
  const { ignored: _ignored, pool: _pool, ...destination } = target
  return {
    type: 'served',
    ...destination,
    ...settings,
    ...(router.isLogged ? { isLogged: true } : {}),
    isStripped,
    isCaseless: false,
    isLocal: false,
  }
}

/**
 * Reports whether the route's whole prefix is stripped. Throws if the stripped prefix is shorter or
 * longer than the route's prefix.
 */
function stripsAll(stripped: readonly string[], prefix: string): boolean {
  const first = stripped
    .map(readPrefix)
    .find((each) => prefix.startsWith(each) || each.startsWith(prefix))
  if (first === undefined || first === '/') return false
  if (pathOfPrefix(first) === pathOfPrefix(prefix)) return true
  throw refusal(`it strips ${first}, but only its whole path ${prefix} can be stripped`)
}
