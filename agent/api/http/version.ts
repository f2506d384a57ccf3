// Version: which versions of the Docker Engine API we speak, and how a version is passed on.
//
//   client asks v1.47 -> our routes (1.24 .. newest) -> engine speaks 1.41 -> path becomes v1.41
//
// Clients take the version of `/_ping` and refuse servers that are too old for them (engine 29's
// client wants 1.44), so we never offer less than that, whatever the engine behind us speaks.

import { CodedError } from '../../../core/base/error.ts'
import {
  apiVersionFloor,
  apiVersionMin,
  apiVersionNewest,
  isOlder,
} from '../../base/api-version.ts'

/** The version we offer with an engine of that version behind us (undefined: none). */
export function offeredVersion(engineVersion: string | undefined): string {
  if (engineVersion === undefined || isOlder(engineVersion, apiVersionFloor)) return apiVersionFloor
  return isOlder(apiVersionNewest, engineVersion) ? apiVersionNewest : engineVersion
}

/** Throws bad-request, in Docker's words, for a version that we do not speak. */
export function checkVersion(asked: string, offered: string): void {
  if (isOlder(asked, apiVersionMin)) {
    throw new CodedError(
      'bad-request',
      `client version ${asked} is too old. Minimum supported API version is ${apiVersionMin}, please upgrade your client to a newer version`,
    )
  }
  if (isOlder(offered, asked)) {
    throw new CodedError(
      'bad-request',
      `client version ${asked} is too new. Maximum supported API version is ${offered}`,
    )
  }
}

/** `/v1.47/containers/json?all=1` -> version 1.47 and the rest; no version if there is none. */
export function splitVersion(url: string): { readonly version?: string; readonly rest: string } {
  const match = /^\/v(\d+(?:\.\d+)*)(?=\/)/.exec(url)
  const version = match?.[1]
  if (match === null || version === undefined) return { rest: url }
  return { version, rest: url.slice(match[0].length) }
}

/** A request's path without its query. */
export function pathOf(url: string): string {
  const at = url.indexOf('?')
  return at < 0 ? url : url.slice(0, at)
}

/** Parameters by the version that brought them: older engines ignore them. */
const parameterVersions = [
  { route: /^\/containers\/[^/]+\/(stop|restart)$/, name: 'signal', version: '1.42' },
  { route: /^\/images\/.+\/push$/, name: 'platform', version: '1.46' },
] as const

/** Throws not-supported for a parameter that a client relies on and an engine of that version would ignore. */
export function requireParameters(url: string, engineVersion: string): void {
  const { version: asked, rest } = splitVersion(url)
  const query = new URLSearchParams(rest.slice(pathOf(rest).length))
  for (const { route, name, version } of parameterVersions) {
    const isMeant = asked === undefined || !isOlder(asked, version)
    if (!isMeant || !isOlder(engineVersion, version) || !query.has(name)) continue
    if (!route.test(pathOf(rest))) continue
    throw new CodedError(
      'not-supported',
      `${name} needs API ${version}; this node's engine speaks ${engineVersion}: upgrade it, or leave ${name} out`,
    )
  }
}

/** The same path in the nearest version that an engine of these limits speaks. */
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
