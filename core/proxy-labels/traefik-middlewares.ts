// Computes the combined effect of a Traefik router's middlewares. Four kinds are supported:
// basicauth, stripprefix, redirectscheme to https, and chain. A middleware may be defined in the
// labels of any service.

import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import type { BasicAuth } from '../object/host-route.ts'
import { orRefusal, readBasicAuth, refusal, shown } from './claim.ts'
import { allowOnly, parseBoolean, type Settings, type TraefikLabels } from './traefik-labels.ts'
import { splitList } from './traefik-rule.ts'

export interface Effects {
  readonly isRedirected?: boolean
  readonly basicAuth?: BasicAuth
  /** The prefixes to strip. The first matching prefix is removed from the path. */
  readonly stripped?: readonly string[]
  /** The error for the first unsupported middleware. */
  readonly fault?: CodedError
}

/** Maps each middleware name to its effects, or to the names in its chain. */
export type Middlewares = ReadonlyMap<string, Effects & { readonly chain?: readonly string[] }>

/**
 * The maximum number of middlewares per router, including those in chains. The limit also prevents
 * an endless loop if a chain includes itself.
 */
const middlewaresMax = 50
/** A redirect middleware with one of these words in its name might lead to a login page. */
const guardWords = /auth|sso|log-?in|sign-?in|oidc|openid|saml|ldap|keycloak|allow|whitelist/

/**
 * Collects the middlewares of all services. As in Traefik, a name with two different definitions is
 * invalid.
 */
export function collectMiddlewares(services: readonly TraefikLabels[]): Middlewares {
  const texts = new Map<string, unknown>()
  const middlewares = new Map<string, Effects>()
  for (const [name, settings] of services.flatMap((labels) => [...labels.middlewares])) {
    const text = Object.fromEntries(settings)
    const owner = `middleware ${shown(name)}`
    if (!texts.has(name)) {
      const read = orRefusal(() => readMiddleware(settings, owner))
      texts.set(name, text)
      middlewares.set(name, read instanceof CodedError ? { fault: read } : read)
    } else if (!equal(texts.get(name), text)) {
      middlewares.set(name, { fault: refusal(`two services define ${owner} differently`) })
    }
  }
  return middlewares
}

function readMiddleware(
  settings: Settings,
  owner: string,
): Effects & { chain?: readonly string[] } {
  const [kind = ''] = [...settings.keys()].map((key) => key.replace(/\..*/s, ''))
  switch (kind) {
    case 'chain':
      allowOnly(settings, /^chain\.middlewares$/, owner)
      return { chain: splitList(settings.get('chain.middlewares')) }
    case 'stripprefix':
      allowOnly(settings, /^stripprefix\.(prefixes|forceslash)$/, owner)
      return { stripped: splitList(settings.get('stripprefix.prefixes')) }
    case 'redirectscheme': {
      allowOnly(settings, /^redirectscheme\.(scheme|permanent|port)$/, owner)
      const port = settings.get('redirectscheme.port') || '443'
      if (settings.get('redirectscheme.scheme') === 'https' && port === '443') {
        return { isRedirected: true }
      }
      throw refusal(`${owner} redirects to something other than https on port 443`)
    }
    case 'basicauth':
      allowOnly(settings, /^basicauth\.(users|realm|removeheader)$/, owner)
      return {
        basicAuth: readBasicAuth({
          realm: settings.get('basicauth.realm') || 'traefik',
          users: splitList(settings.get('basicauth.users')),
          isRemoved: parseBoolean(settings.get('basicauth.removeheader')) === true,
        }),
      }
    default:
      throw refusal(`${owner} is ${shown(kind)}, which is not supported`)
  }
}

/** Returns the combined effects of the middlewares listed in a router's `middlewares` label. */
export function effectsOf(list: string | undefined, middlewares: Middlewares): Effects {
  let all: Effects = {}
  let waiting = splitList(list)
  for (let count = 0; waiting[0] !== undefined; count++) {
    if (count === middlewaresMax) {
      return { fault: refusal(`it has more than ${middlewaresMax} middlewares`), ...all }
    }
    const { chain = [], ...effects } = lookUp(waiting[0], middlewares)
    waiting = [...chain, ...waiting.slice(1)]
    all = { ...effects, ...clash(all, effects), ...all }
  }
  return all
}

function lookUp(
  reference: string,
  middlewares: Middlewares,
): Effects & { chain?: readonly string[] } {
  const name = reference.toLowerCase().replace(/@(docker|swarm)$/, '')
  const defined = middlewares.get(name)
  if (defined !== undefined) return defined
  // If no label defines the middleware and its name contains "redirect", assume that it redirects
  // to HTTPS. Do not assume this if the name also suggests access control.
  if (name.includes('redirect') && !guardWords.test(name)) return { isRedirected: true }
  return {
    fault: refusal(`middleware ${shown(reference)} is not defined in the labels of any service`),
  }
}

function clash(before: Effects, next: Effects): Effects {
  if (before.stripped && next.stripped)
    return { fault: refusal('it strips prefixes more than once') }
  if (before.basicAuth && next.basicAuth && !equal(before.basicAuth, next.basicAuth)) {
    return { fault: refusal('it uses basicauth more than once') }
  }
  return {}
}
