// Reads the htpasswd file that `skep.host.auth=secret:NAME` refers to. A fault names a line by its
// number and never quotes the file, because the line may hold a hash or even a password.

import { limits } from '../base/limits.ts'
import { decodeText } from '../base/text.ts'
import type { HostRoute } from '../object/domains/host-route.ts'
import { parsePasswordHash } from '../object/domains/password-hash.ts'
import type { Secret } from '../object/secret.ts'
import { currentSecret } from './hosts.ts'
import type { View } from './view.ts'

export type Passwords =
  | { readonly type: 'users'; readonly users: readonly string[] }
  | { readonly type: 'fault'; readonly fault: string }

const known = new WeakMap<Secret, Passwords>()

/** Returns the htpasswd lines in the secret, or the reason why the secret cannot be used. */
export function passwordsOf(view: View, name: string): Passwords {
  const secret = currentSecret(view, name)
  const remedy = (secretName: string): string =>
    `as in "htpasswd -nB USER | agent secret create ${secretName} -"`
  if (secret === undefined) {
    const fault = `secret not found: ${name}; create it from an htpasswd file, ${remedy(name)}`
    return { type: 'fault', fault }
  }
  const passwords = known.get(secret) ?? parseHtpasswd(secret.spec.data)
  known.set(secret, passwords)
  if (passwords.type === 'users') return passwords
  const fault = `secret ${name} is not a usable htpasswd file, because ${passwords.fault}; use a secret with a corrected file, ${remedy('NAME')}`
  return { type: 'fault', fault }
}

/** Returns a sentence that explains why the route rejects every request, if it does. */
export function blockReason(view: View, { authSecret, blockedBy }: HostRoute): string | undefined {
  const passwords = authSecret === undefined ? undefined : passwordsOf(view, authSecret)
  const reason = passwords?.type === 'fault' ? passwords.fault : blockedBy
  return reason === undefined ? undefined : `all requests are rejected: ${reason}`
}

/** Parses lines of the form NAME:HASH. Like Apache, it skips comments and a third field. */
export function parseHtpasswd(data: Uint8Array): Passwords {
  const refuse = (fault: string): Passwords => ({ type: 'fault', fault })
  const text = decodeText(data)
  if (text === undefined) return refuse('it is not UTF-8 text')
  const users: string[] = []
  for (const [at, line] of text.split('\n').entries()) {
    const [name = '', hash] = line.trim().split(':')
    if (name.startsWith('#') || (name === '' && hash === undefined)) continue
    if (name === '' || hash === undefined)
      return refuse(`line ${at + 1} is not in the form NAME:HASH`)
    if (parsePasswordHash(hash) === undefined) {
      return refuse(
        `the hash on line ${at + 1} is not bcrypt (cost ${limits.bcryptCostMax} at most), $apr1$ or {SHA}`,
      )
    }
    users.push(`${name}:${hash}`)
  }
  if (users.length === 0) return refuse('it lists no users')
  if (users.length > limits.basicAuthUsersMax)
    return refuse(`it lists ${users.length} users, and the limit is ${limits.basicAuthUsersMax}`)
  return { type: 'users', users }
}
