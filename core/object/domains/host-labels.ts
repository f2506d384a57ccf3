// Parses a service's `skep.host*` labels into routes. Parsing and validation use the same table of
// labels. A label with an empty value is treated as absent. labels/host-middleware.ts parses the
// labels for guards, headers and similar features.
//
//   skep.host           NAME[:PORT][/PATH], ...
//   skep.host.https     auto | acme | local | off | secret:NAME | dns:NAME
//   skep.host.http      redirect | serve
//   skep.host.strip     false | true
//   skep.host.protocol  http | h2c | https
//   skep.host.nodes     all | node.labels.site==berlin, ...

import { parseIp } from '../../base/address.ts'
import { CodedError } from '../../base/error.ts'
import { limits } from '../../base/limits.ts'
import type { Labels } from '../meta.ts'
import { hostAuthLabel, middlewareReaders } from './host-middleware.ts'
import { readHostName, readHostPath } from './host-name.ts'
import type { HostRoute, HttpsMode } from './host-route.ts'

export { coversName, isPrivateName } from './host-name.ts'

export const hostLabel = 'skep.host'
export const hostHttpsLabel = 'skep.host.https'

type Target = Pick<HostRoute, 'name' | 'port' | 'path'>
type Options = Omit<HostRoute, keyof Target>

const defaults: Options = {
  https: { type: 'auto' },
  http: 'redirect',
  isStripped: false,
  protocol: 'http',
  nodes: [],
}

/**
 * Maps each option label to its parser. The parsed option applies to all routes of the service. The
 * parsers throw `invalid-argument`.
 */
export const hostOptionReaders: Readonly<
  Record<string, (text: string, before?: Options) => Partial<Options>>
> = {
  [hostHttpsLabel]: (text) => ({ https: readHttps(text) }),
  'skep.host.http': (text) => ({ http: readWord(text, ['redirect', 'serve']) }),
  'skep.host.strip': (text) => ({ isStripped: readWord(text, ['true', 'false']) === 'true' }),
  'skep.host.protocol': (text) => ({ protocol: readWord(text, ['http', 'h2c', 'https']) }),
  'skep.host.nodes': (text) => ({
    nodes: text === 'all' ? [] : text.split(',').map((item) => item.trim()),
  }),
  ...middlewareReaders,
}

const noRoutes: readonly HostRoute[] = []
const routesOfLabels = new WeakMap<Labels, readonly HostRoute[]>()

/**
 * Returns the routes that the `skep.host*` labels define. The result is cached for each `labels`
 * object. Returns no routes if any label is invalid.
 */
export function hostRoutesOf(labels: Labels): readonly HostRoute[] {
  if (!hasHostLabel(labels)) return noRoutes
  const routes = routesOfLabels.get(labels) ?? unlessInvalid(() => readRoutes(labels)) ?? noRoutes
  routesOfLabels.set(labels, routes)
  return routes
}

/** Maps each label of the form `secret:NAME` or `dns:NAME` to the name of its secret. */
export function hostSecretsOf(labels: Labels): Readonly<Record<string, string>> {
  const { https, authSecret } = hostRoutesOf(labels)[0] ?? {}
  return {
    ...(https !== undefined && 'name' in https ? { [hostHttpsLabel]: https.name } : {}),
    ...(authSecret === undefined ? {} : { [hostAuthLabel]: authSecret }),
  }
}

export function hasHostLabel(labels: Labels): boolean {
  return (labels[hostLabel] ?? '') !== ''
}

/** Reports whether the label is `skep.host` or starts with `skep.host.`. */
export function isHostLabel(label: string): boolean {
  return label === hostLabel || label.startsWith(`${hostLabel}.`)
}

/**
 * Converts a host name, wildcard or IP address to the normal form that `HostRoute.name` uses.
 * Returns undefined if the text is invalid.
 */
export function parseHostName(text: string): string | undefined {
  return unlessInvalid(() => readHostName(text))
}

/**
 * Formats a route's host name and path, such as "shop.example/api". Only one service can own this
 * combination.
 */
export function formatRoute({ name, path }: Pick<HostRoute, 'name' | 'path'>): string {
  return (name.includes(':') ? `[${name}]` : name) + path
}

/** Works like `formatRoute`, but omits a final slash, as messages and lists do. */
export function routeName(route: Pick<HostRoute, 'name' | 'path'>): string {
  return formatRoute(route).replace(/\/$/, '')
}

function readRoutes(labels: Labels): readonly HostRoute[] {
  let options = defaults
  for (const [label, read] of Object.entries(hostOptionReaders)) {
    const text = labels[label] ?? ''
    if (text !== '') options = { ...options, ...read(text, options) }
  }
  return readHostTargets(labels[hostLabel] ?? '').map((target) => ({ ...target, ...options }))
}

/**
 * Parses the value of `skep.host`. Throws an `invalid-argument` error that names the invalid item.
 */
export function readHostTargets(text: string): readonly Target[] {
  const items = text.split(',').map((item) => item.trim())
  if (items.length > limits.hostRoutesMax) {
    throw invalid(
      `${items.length} names and paths are listed, but the limit is ${limits.hostRoutesMax}`,
    )
  }
  const targets = new Map<string, Target>()
  for (const item of items) {
    const target = readItem(item)
    const route = formatRoute(target)
    if (targets.has(route)) throw invalid(`${route} is listed twice`)
    targets.set(route, target)
  }
  return [...targets.values()]
}

function readItem(item: string): Target {
  try {
    return readTarget(item)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw invalid(`"${item}" is not NAME[:PORT][/PATH]: ${error.message}`)
  }
}

function readTarget(item: string): Target {
  const [scheme] = /^[a-z]+:\/\//i.exec(item) ?? []
  if (scheme !== undefined) throw invalid(`remove ${scheme}`)
  const slash = item.includes('/') ? item.indexOf('/') : item.length
  const place = item.slice(0, slash)
  const [, host = place, port] =
    parseIp(place) === undefined ? (/^(\[.*\]|[^:]*):([^:]*)$/.exec(place) ?? []) : []
  return {
    name: readHostName(host),
    path: readHostPath(item.slice(slash)),
    ...(port === undefined ? {} : { port: readPort(port) }),
  }
}

function readPort(text: string): number {
  const port = /^\d{1,5}$/.test(text) ? Number(text) : 0
  if (port >= 1 && port <= limits.portMax) return port
  throw invalid(`the container's port must be a number from 1 to ${limits.portMax}, not "${text}"`)
}

function readHttps(text: string): HttpsMode {
  const [, type, name] = /^(secret|dns):(.+)$/.exec(text) ?? []
  if (name !== undefined) return { type: type === 'dns' ? 'dns' : 'secret', name }
  if (text === 'auto' || text === 'acme' || text === 'local' || text === 'off')
    return { type: text }
  throw invalid(`"${text}" is not one of auto, acme, local, off, secret:NAME or dns:NAME`)
}

function readWord<const Word extends string>(text: string, words: readonly Word[]): Word {
  const word = words.find((each) => each === text)
  if (word === undefined) throw invalid(`"${text}" is neither ${words.join(' nor ')}`)
  return word
}

function unlessInvalid<Value>(read: () => Value): Value | undefined {
  try {
    return read()
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}

/** Matches the labels of Traefik and Caddy that define access control or attach it to a route. */
export const foreignGuard =
  /^(traefik\.|caddy[._]).*(basic_?auth|forward_?auth|auth\.(basic|forward)|(allow|white)list|(remote|client)_ip|\.(middlewares|(\d+_)?import(_\d+)?|not)$)/i
