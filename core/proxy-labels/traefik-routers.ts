// Reads one service's Traefik routers (v2, v3) and frontends (v1) into a common form. Each setting
// is either supported, or known not to restrict access, or recorded as the router's fault.
//
// See "Routers" at doc.traefik.io, and "Docker Provider" for version 1.7.

import { CodedError } from '../base/error.ts'
import { orRefusal, refusal, type Scheme, shown } from './claim.ts'
import type { Effects } from './middleware.ts'
import { type StaticConfiguration, schemeOfEntryPoint } from './traefik-arguments.ts'
import {
  allowOnly,
  parseBoolean,
  type Settings,
  settingsBelow,
  type TraefikLabels,
} from './traefik-labels.ts'
import { effectsOf, followedBy, type Middlewares, readMiddleware } from './traefik-middlewares.ts'
import { parseFrontendRule, parseRule, type Rule, splitList } from './traefik-rule.ts'
import { readBackend, readService, type Target } from './traefik-target.ts'

export interface Router extends Effects {
  readonly title: string
  readonly rule: Rule | CodedError
  readonly ruleLength: number
  readonly priority: string | undefined
  readonly entryPoints: readonly string[]
  readonly hasTls: boolean
  readonly isLogged: boolean
  /** Where requests go, or the error for an unsupported setting of the router or its service. */
  readonly target: Target | CodedError
}

export interface Surroundings {
  readonly serviceName: string
  readonly labels: TraefikLabels
  readonly middlewares: Middlewares
  readonly configuration: StaticConfiguration
}

export const noRule = "it has no rule, and Traefik's default rule cannot be read from labels"

export function routersOf(around: Surroundings): readonly Router[] {
  return [
    ...[...around.labels.routers].map(([name, settings]) => readRouter(name, settings, around)),
    ...frontendsOf(around),
  ]
}

export function schemesOf(router: Pick<Router, 'entryPoints' | 'hasTls'>): readonly Scheme[] {
  const named = router.entryPoints.map(schemeOfEntryPoint)
  const all = (['http', 'https'] as const).filter(
    (one) => named.length === 0 || named.includes(one),
  )
  return router.hasTls && all.length > 0 ? ['https'] : all
}

export function unknownEntryPoint(name: string): CodedError {
  return refusal(
    `entry point ${shown(name)} may not be public: only web, websecure, http and https are served`,
  )
}

/** Returns the effects that Traefik's entry points add in front of the router's own middlewares. */
function entryEffects(schemes: readonly Scheme[], around: Surroundings): Effects {
  return around.configuration.entryPoints
    .filter(({ scheme }) => schemes.includes(scheme))
    .map(({ middlewares = [], isCompressed, fault }): Effects => {
      if (fault !== undefined) return { fault }
      if (isCompressed === true) return { settings: { isCompressed } }
      return effectsOf(middlewares, around.middlewares)
    })
    .reduce(followedBy, {})
}

const routerKeys =
  /^(rule|rulesyntax|entrypoints|middlewares|service|priority|observability\..*|tls(\.(certresolver|options|domains\[.*))?)$/

function readRouter(name: string, settings: Settings, around: Surroundings): Router {
  const text = settings.get('rule') ?? ''
  const entryPoints = splitList(settings.get('entrypoints'))
  const hasTls = [...settings].some(
    ([key, value]) => key.startsWith('tls.') || (key === 'tls' && parseBoolean(value) !== false),
  )
  const ignored = [...settingsBelow(settings, 'observability')]
    .filter(([key, value]) => key !== 'accesslogs' && parseBoolean(value) !== false)
    .map(([key]) => `observability.${key}`)
  return {
    title: `router ${shown(name)}`,
    rule: text === '' ? refusal(noRule) : orRefusal(() => parseRule(text)),
    ruleLength: text.length,
    priority: settings.get('priority'),
    entryPoints,
    hasTls,
    isLogged:
      parseBoolean(settings.get('observability.accesslogs')) ?? around.configuration.isLogged,
    ...[
      entryEffects(schemesOf({ entryPoints, hasTls }), around),
      effectsOf(splitList(settings.get('middlewares')), around.middlewares),
    ].reduce(followedBy, { ignored }),
    target: orRefusal(() => {
      allowOnly(settings, routerKeys, 'it')
      const options = settings.get('tls.options') || 'default'
      if (options !== 'default') {
        throw refusal(`its TLS options "${shown(options)}" may require client certificates`)
      }
      return readService(settings.get('service') ?? '', around.labels.services)
    }),
  }
}

/**
 * Returns the frontends that Traefik v1 labels define. Labels without a segment name provide the
 * defaults for the named segments. If there are no named segments, these labels define a frontend
 * of their own.
 */
function frontendsOf(around: Surroundings): readonly Router[] {
  const { segments } = around.labels
  const shared = segments.get('') ?? []
  const fallback = defaultRule(around)
  return [...segments]
    .filter(([name]) => name !== '' || segments.size === 1)
    .map(([name, own]) => ({
      name,
      settings: new Map([...(name === '' ? fallback : []), ...shared, ...own]),
    }))
    .filter(({ settings }) => settingsBelow(settings, 'frontend').size > 0)
    .map(({ name, settings }) => readFrontend(name, settings, around))
}

/** Traefik v1 serves a service without a rule at SERVICE.DOMAIN. */
function defaultRule({ serviceName, labels, configuration }: Surroundings): Settings {
  const { domain, isExposedByDefault } = configuration
  if (!domain || labels.routers.size > 0 || !(isExposedByDefault || labels.isEnabled))
    return new Map()
  const rule = `Host:${serviceName.replaceAll('_', '-')}.${labels.domain || domain}`
  return new Map([['frontend.rule', rule]])
}

/** Traefik has no option `frontend.port`, and ignores that label. */
const frontendKeys =
  /^(port|protocol|backend\.(loadbalancer|healthcheck|circuitbreaker)\..*|frontend\.(rule|port|entrypoints|priority|passhostheader|redirect\.(entrypoint|permanent)|(headers|whitelist|auth\.forward)\..*|whitelistsourcerange|auth\.basic(\..*)?))$/

/** Maps the v1 labels to the middlewares that replaced them, in the order in which v1 runs them. */
const frontendMiddlewares = [
  [[/^whitelist(?:\.|(?=sourcerange))/, 'ipwhitelist.']],
  [[/^headers\./, 'headers.']],
  [
    [/^auth\.basic$/, 'basicauth.users'],
    [/^auth\.basic\./, 'basicauth.'],
  ],
  [[/^auth\.forward\./, 'forwardauth.']],
] as const

function readFrontend(name: string, settings: Settings, around: Surroundings): Router {
  const text = settings.get('frontend.rule') ?? ''
  const rule = text === '' ? refusal(noRule) : orRefusal(() => parseFrontendRule(text))
  const leadsTo = settings.get('frontend.redirect.entrypoint') ?? ''
  const entryPoints = splitList(settings.get('frontend.entrypoints'))
  const { secrets, isLogged } = around.configuration
  const context = { owner: 'it', secrets }
  const own = frontendMiddlewares.map((spellings) => {
    const options = [...settingsBelow(settings, 'frontend')].flatMap(([key, value]) =>
      spellings
        .filter(([old]) => old.test(key))
        .map(([old, current]) => [key.replace(old, current), value] as const),
    )
    return options.length === 0 ? {} : readMiddleware(new Map(options), context)
  })
  const { stripped = [], added = [] } = rule instanceof CodedError ? {} : rule
  return {
    title: `frontend ${shown(name)}`.trim(),
    rule,
    ruleLength: text.length,
    priority: settings.get('frontend.priority'),
    entryPoints,
    hasTls: false,
    isLogged,
    ...[
      leadsTo === '' ? {} : { isRedirected: true },
      stripped.length === 0 ? {} : { stripped },
      ...added.map((prefix) => readMiddleware(new Map([['addprefix.prefix', prefix]]), context)),
      ...own,
    ].reduce(followedBy, entryEffects(schemesOf({ entryPoints, hasTls: false }), around)),
    target: orRefusal(() => {
      allowOnly(settings, frontendKeys, 'it')
      if (leadsTo !== '' && schemeOfEntryPoint(leadsTo) !== 'https')
        throw unknownEntryPoint(leadsTo)
      return readBackend(settings, around.serviceName + name)
    }),
  }
}
