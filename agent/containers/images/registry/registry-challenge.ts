// How one proves to a registry who one is. It answers 401 and says what it wants:
//
//   WWW-Authenticate: Basic realm="..."                       user and password with each request
//   WWW-Authenticate: Bearer realm="https://auth",service="s" a token, which is fetched from there

import type { RegistryLogin } from '../../../../core/spec/registry-login.ts'

export interface Challenge {
  readonly scheme: 'basic' | 'bearer'
  readonly fields: Readonly<Record<string, string>>
}

/** The best of what a registry offers, Bearer before Basic; undefined if we know none of it. */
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

/** Undefined without a user and a password. */
export function basicHeader(login: RegistryLogin | undefined): string | undefined {
  if (login === undefined || login.user === '' || login.password === '') return undefined
  return `Basic ${Buffer.from(`${login.user}:${login.password}`).toString('base64')}`
}
