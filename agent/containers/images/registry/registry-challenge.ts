// Parses authentication challenges. A registry responds with status 401 and one of these headers:
//
//   WWW-Authenticate: Basic realm="..."                        send user and password with each request
//   WWW-Authenticate: Bearer realm="https://auth",service="s"  fetch a token from the realm's URL

import type { RegistryLogin } from '../../../../core/spec/registry-login.ts'

export interface Challenge {
  readonly scheme: 'basic' | 'bearer'
  readonly fields: Readonly<Record<string, string>>
}

/**
 * Parses a WWW-Authenticate header, preferring Bearer to Basic. Returns undefined if neither scheme
 * is offered.
 */
export function parseChallenge(header: string | undefined): Challenge | undefined {
  const found = ['bearer', 'basic'] as const
  for (const scheme of found) {
    const at = new RegExp(`(?:^|,\\s*)${scheme}\\s+`, 'i').exec(header ?? '')
    if (at === null) continue
    const rest = (header ?? '').slice(at.index + at[0].length)
    const fields: Record<string, string> = {}
    for (const [, key = '', quoted, plain] of rest.matchAll(
      /([\w-]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,"]+))/g,
    )) {
      fields[key.toLowerCase()] ??= quoted?.replaceAll(/\\(.)/g, '$1') ?? plain ?? ''
    }
    return { scheme, fields }
  }
  return undefined
}

/** Returns a Basic authorization header, or undefined if the user or password is missing. */
export function basicHeader(login: RegistryLogin | undefined): string | undefined {
  if (login === undefined || login.user === '' || login.password === '') return undefined
  return `Basic ${Buffer.from(`${login.user}:${login.password}`).toString('base64')}`
}
