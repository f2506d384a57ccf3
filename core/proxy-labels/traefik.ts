// Converts Traefik routers (v2, v3) and frontends (v1) into claims. A router is served only if each
// of its settings is either supported or known not to restrict access.
//
// See "Traefik & Docker Swarm" and "Routers" at doc.traefik.io, and "Docker Provider" for version
// 1.7.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import type { Labels } from '../object/meta.ts'
import {
  type Claim,
  type Handling,
  type Match,
  orRefusal,
  pathOfPrefix,
  readBasicAuth,
  readPort,
  readPrefix,
  readProtocol,
  refusal,
  type Scheme,
  type Served,
  shown,
  unserved,
} from './claim.ts'
import {
  allowOnly,
  parseBoolean,
  type Settings,
  sortTraefikLabels,
  type TraefikLabels,
} from './traefik-labels.ts'
import {
  collectMiddlewares,
  type Effects,
  effectsOf,
  type Middlewares,
} from './traefik-middlewares.ts'
import { parseFrontendRule, parseRule, type Rule, splitList } from './traefik-rule.ts'

/** A Traefik v2 or v3 router, or a v1 frontend. */
interface Router extends Effects {
  readonly title: string
  readonly rule: Rule | CodedError
  readonly ruleLength: number
  readonly priority: string | undefined
  readonly entryPoints: readonly string[]
  readonly hasTls: boolean
  /**
   * The port and protocol to forward to, or the error for an unsupported setting of the router or
   * its service.
   */
  readonly target: Pick<Served, 'port' | 'protocol'> | CodedError
}

const sortedLabels = new WeakMap<Labels, TraefikLabels | undefined>()
const noRule = "it has no rule, and Traefik's default rule cannot be read from labels"

/**
 * Returns each service's claims, in the order of `services`. A claim describes the requests that a
 * Traefik router matches, and how they are handled.
 */
export function traefikClaims(services: readonly Labels[]): readonly (readonly Claim[])[] {
  const sorted = services.map((labels) => {
    if (!sortedLabels.has(labels)) sortedLabels.set(labels, sortTraefikLabels(labels))
    return sortedLabels.get(labels)
  })
  const middlewares = collectMiddlewares(sorted.filter((labels) => labels !== undefined))
  return sorted.map((labels) => (labels === undefined ? [] : claimsOfService(labels, middlewares)))
}

function claimsOfService(labels: TraefikLabels, middlewares: Middlewares): readonly Claim[] {
  const routers = [
    ...[...labels.routers].map(([name, settings]) =>
      readRouter({ name, settings, labels, middlewares }),
    ),
    ...frontendsOf(labels),
  ]
  const others = [...labels.otherRouters].map((title) =>
    emptyClaim(title, 'only HTTP is routed by name: publish its port'),
  )
  if (routers.length + others.length + labels.middlewares.size === 0) {
    return [emptyClaim('its default router', labels.fault?.message ?? noRule)]
  }
  const hasTls = routers.some((router) => router.hasTls)
  const serving = routers.filter((router) => !onlyRedirects(router, hasTls))
  const idle = serving.length > 0 ? [] : routers.filter(({ rule }) => namesHosts(rule))
  return [
    ...serving.flatMap((router) => claimsOfRouter(router, labels.fault)),
    ...idle.map(({ title }) =>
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
  // A router with access control is never treated as a pure redirect. Skep only infers the redirect
  // from the labels. With Traefik, the same router may actually have passed requests to the
  // service.
  if (!router.isRedirected || (router.basicAuth ?? router.fault) !== undefined) return false
  if (router.entryPoints.length > 0) return schemesOf(router).join() === 'http'
  return hasTls && !router.hasTls
}

function namesHosts(rule: Rule | CodedError): boolean {
  return !(rule instanceof CodedError) && rule.matches.some(({ name }) => name !== undefined)
}

/**
 * Returns a placeholder that matches no requests. It exists only so that the user is told why the
 * router is not served.
 */
function emptyClaim(title: string, why: string): Claim {
  return { title, prefix: '/', schemes: [], priority: 0, handling: unserved(refusal(why), false) }
}

function readRouter(router: {
  name: string
  settings: Settings
  labels: TraefikLabels
  middlewares: Middlewares
}): Router {
  const { name, settings, labels, middlewares } = router
  const text = settings.get('rule') ?? ''
  return {
    title: `router ${shown(name)}`,
    rule: text === '' ? refusal(noRule) : orRefusal(() => parseRule(text)),
    ruleLength: text.length,
    priority: settings.get('priority'),
    entryPoints: splitList(settings.get('entrypoints')),
    hasTls: [...settings].some(
      ([key, value]) => key.startsWith('tls.') || (key === 'tls' && parseBoolean(value) !== false),
    ),
    ...effectsOf(settings.get('middlewares'), middlewares),
    target: orRefusal(() => readTarget(settings, labels.services)),
  }
}

const routerKeys =
  /^(rule|rulesyntax|entrypoints|middlewares|service|priority|observability\..*|tls(\.(certresolver|options|domains\[.*))?)$/
/**
 * The accepted keys of a Traefik service. Load balancing and health check options are ignored,
 * because the cluster handles both.
 */
const serviceKeys =
  /^loadbalancer\.(server\.(port|scheme|weight)|passhostheader|strategy|serverstransport|(sticky|healthcheck|passivehealthcheck|responseforwarding)(\..*)?)$/

function readTarget(router: Settings, services: TraefikLabels['services']): Router['target'] {
  allowOnly(router, routerKeys, 'it')
  const options = router.get('tls.options') || 'default'
  if (options !== 'default') {
    throw refusal(`its TLS options "${shown(options)}" may require client certificates`)
  }
  const reference = router.get('service') ?? ''
  if (reference === '' && services.size > 1) {
    throw refusal(`it does not specify which of ${services.size} services it routes to`)
  }
  const [only = ''] = services.keys()
  const name = reference.toLowerCase().replace(/@(docker|swarm)$/, '') || only
  const settings = name === '' ? new Map<string, string>() : services.get(name)
  if (settings === undefined) {
    throw refusal(`it routes to ${shown(reference)}, which this service's labels do not define`)
  }
  allowOnly(settings, serviceKeys, `its service ${shown(name)}`)
  const server = 'loadbalancer.server'
  return targetOf({
    port: settings.get(`${server}.port`),
    scheme: settings.get(`${server}.scheme`),
  })
}

function targetOf({
  port,
  scheme,
}: Record<'port' | 'scheme', string | undefined>): Router['target'] {
  return { ...(port ? { port: readPort(port) } : {}), protocol: readProtocol(scheme || 'http') }
}

/**
 * Returns the frontends that Traefik v1 labels define. Labels without a segment name provide the
 * defaults for the named segments. If there are no named segments, these labels define a frontend
 * of their own.
 */
function frontendsOf({ segments }: TraefikLabels): readonly Router[] {
  const shared = segments.get('') ?? []
  return [...segments]
    .filter(([name]) => name !== '' || segments.size === 1)
    .map(([name, own]) => ({ name, settings: new Map([...shared, ...own]) }))
    .filter(({ settings }) => [...settings.keys()].some((key) => key.startsWith('frontend.')))
    .map(({ name, settings }) => readFrontend(name, settings))
}

const frontendKeys =
  /^(port|protocol|backend\.(loadbalancer|healthcheck|circuitbreaker)\..*|frontend\.(rule|entrypoints|priority|passhostheader|redirect\.(entrypoint|permanent)|headers\.sslredirect|auth\.basic(\.users|\.removeheader)?))$/

function readFrontend(name: string, settings: Settings): Router {
  const text = settings.get('frontend.rule') ?? ''
  const rule = text === '' ? refusal(noRule) : orRefusal(() => parseFrontendRule(text))
  const auth = orRefusal(() => frontendAuth(settings))
  const leadsTo = settings.get('frontend.redirect.entrypoint') ?? ''
  return {
    title: `frontend ${shown(name)}`.trim(),
    rule,
    ruleLength: text.length,
    priority: settings.get('frontend.priority'),
    entryPoints: splitList(settings.get('frontend.entrypoints')),
    hasTls: false,
    isRedirected:
      leadsTo !== '' || parseBoolean(settings.get('frontend.headers.sslredirect')) === true,
    ...(rule instanceof CodedError ? {} : { stripped: rule.stripped }),
    ...(auth instanceof CodedError ? { fault: auth } : auth),
    target: orRefusal(() => {
      allowOnly(settings, frontendKeys, 'it')
      if (leadsTo !== '' && schemeOfEntryPoint(leadsTo) !== 'https')
        throw unknownEntryPoint(leadsTo)
      return targetOf({ port: settings.get('port'), scheme: settings.get('protocol') })
    }),
  }
}

function frontendAuth(settings: Settings): Effects {
  const basic = 'frontend.auth.basic'
  if (![...settings.keys()].some((key) => key.startsWith(basic))) return {}
  const users = splitList(settings.get(basic) ?? settings.get(`${basic}.users`))
  const isRemoved = parseBoolean(settings.get(`${basic}.removeheader`)) === true
  return { basicAuth: readBasicAuth({ realm: 'traefik', users, isRemoved }) }
}

/**
 * Infers the scheme (http or https) of a Traefik entry point from its name, because labels do not
 * include the port. Returns undefined for names that do not indicate a scheme, such as "internal"
 * or "vpn", because access to such an entry point might be restricted.
 */
function schemeOfEntryPoint(name: string): Scheme | undefined {
  if (/^(http|web|web[-_]?insecure)$/i.test(name)) return 'http'
  return /^(https|web[-_]?secured?)$/i.test(name) ? 'https' : undefined
}

function unknownEntryPoint(name: string): CodedError {
  return refusal(
    `entry point ${shown(name)} may not be public: only web, websecure, http and https are served`,
  )
}

function schemesOf({ entryPoints, hasTls }: Router): readonly Scheme[] {
  const named = entryPoints.map(schemeOfEntryPoint)
  const all = (['http', 'https'] as const).filter(
    (one) => named.length === 0 || named.includes(one),
  )
  return hasTls && all.length > 0 ? ['https'] : all
}

function claimsOfRouter(router: Router, fault: CodedError | undefined): readonly Claim[] {
  const { title, rule } = router
  const listened = schemesOf(router)
  const stated = Number(router.priority ?? 0) || undefined
  const matches = rule instanceof CodedError ? [] : rule.matches
  return (matches.length > 0 ? matches : [{ prefix: '/' }]).map((match): Claim => {
    const handling = handlingOf({ ...router, ...defined({ fault }) }, match)
    // If a router has access control and its entry point is unknown, the router is assumed to cover
    // both port 80 and port 443.
    const isUnsure = listened.length === 0 && handling.type === 'unserved' && handling.isGuarded
    const schemes =
      router.isRedirected && handling.type === 'served' ? (['https'] as const) : listened
    return {
      ...match,
      title,
      handling,
      schemes: isUnsure ? ['http', 'https'] : schemes,
      priority:
        rule instanceof CodedError ? Number.POSITIVE_INFINITY : (stated ?? router.ruleLength),
      isGlobal: stated !== undefined && matches.length > 0,
    }
  })
}

function handlingOf(router: Router, match: Match): Handling {
  const { rule, target, basicAuth, fault } = router
  if (fault !== undefined) return unserved(fault)
  if (target instanceof CodedError) return unserved(target)
  const isStripped = orRefusal(() => {
    if (schemesOf(router).length === 0) throw unknownEntryPoint(router.entryPoints.join())
    if (rule instanceof CodedError) throw rule
    if (rule.fault !== undefined) throw rule.fault
    if (rule.matches.length === 0) throw refusal('no request can match its rule')
    if (rule.matches.some(({ name }) => name === undefined)) {
      throw refusal('its rule has no host name: add Host(`NAME`)')
    }
    return stripsAll(router.stripped ?? [], match.prefix)
  })
  if (isStripped instanceof CodedError) return unserved(isStripped, basicAuth !== undefined)
  return {
    type: 'served',
    ...target,
    isStripped,
    isCaseless: false,
    isLocal: false,
    ...defined({ basicAuth }),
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
