// Negotiates the Docker Engine API version with clients, and translates the version for the engine.
//
//   client requests v1.47 -> agent supports 1.24 .. newest -> engine supports 1.41 -> path becomes v1.41
//
// Clients read the version from `/_ping`, and hide the flags that need a newer one, including those
// of services. The agent therefore offers its newest version with every engine.
// ../proxy/older-engines.ts makes up for what an older engine lacks.

import { CodedError } from '../../../core/base/error.ts'
import {
  apiVersionDefault,
  apiVersionMin,
  apiVersionNewest,
  isOlder,
} from '../../base/api-version.ts'

/** Returns the version for a request without one. `dockerVersion` is undefined without Docker. */
export function defaultVersion(dockerVersion = apiVersionDefault): string {
  if (isOlder(dockerVersion, apiVersionDefault)) return apiVersionDefault
  return isOlder(apiVersionNewest, dockerVersion) ? apiVersionNewest : dockerVersion
}

/** Throws `bad-request` with Docker's message if the requested version is not supported. */
export function checkVersion(asked: string): void {
  if (isOlder(asked, apiVersionMin)) {
    throw new CodedError(
      'bad-request',
      `client version ${asked} is too old. Minimum supported API version is ${apiVersionMin}, please upgrade your client to a newer version`,
    )
  }
  if (isOlder(apiVersionNewest, asked)) {
    throw new CodedError(
      'bad-request',
      `client version ${asked} is too new. Maximum supported API version is ${apiVersionNewest}`,
    )
  }
}

/** Splits a URL such as `/v1.47/containers/json?all=1` into its optional version and the rest. */
export function splitVersion(url: string): { readonly version?: string; readonly rest: string } {
  const match = /^\/v(\d+(?:\.\d+)*)(?=\/)/.exec(url)
  const version = match?.[1]
  if (match === null || version === undefined) return { rest: url }
  return { version, rest: url.slice(match[0].length) }
}

/** Returns a URL's path without the query. */
export function pathOf(url: string): string {
  const at = url.indexOf('?')
  return at < 0 ? url : url.slice(0, at)
}

/**
 * Lists query parameters, each with the API version that introduced it. An engine with an older API
 * version ignores the parameter.
 */
const parameterVersions = [
  { route: /^\/containers\/[^/]+\/(stop|restart)$/, name: 'signal', version: '1.42' },
  { route: /^\/images\/.+\/push$/, name: 'platform', version: '1.46' },
  { route: /^\/images\/load$/, name: 'platform', version: '1.48' },
  { route: /^\/build\/prune$/, name: 'max-used-space', version: '1.48' },
  { route: /^\/build\/prune$/, name: 'min-free-space', version: '1.48' },
  { route: /^\/images\/.+$/, name: 'platforms', version: '1.50' },
] as const

/** Throws `not-supported` if the request uses a parameter that the engine would silently ignore. */
export function requireParameters(url: string, engineVersion: string): void {
  const { version: asked, rest } = splitVersion(url)
  const query = new URLSearchParams(rest.slice(pathOf(rest).length))
  for (const { route, name, version } of parameterVersions) {
    const isMeant = asked === undefined || !isOlder(asked, version)
    if (!isMeant || !isOlder(engineVersion, version) || !query.has(name)) continue
    if (!route.test(pathOf(rest))) continue
    throw new CodedError(
      'not-supported',
      `${name} requires API ${version}, but this node's engine supports only ${engineVersion}: upgrade the engine, or omit ${name}`,
    )
  }
}

/** Replaces the version in a URL with the nearest version that the engine supports. */
export function pathForEngine(
  url: string,
  engine: { readonly min: string; readonly max: string } | undefined,
): string {
  const { version, rest } = splitVersion(url)
  if (version === undefined || engine === undefined) return url
  if (isOlder(engine.max, version)) return `/v${engine.max}${rest}`
  if (isOlder(version, engine.min)) return `/v${engine.min}${rest}`
  return url
}
