// Claim: the requests that one router of Traefik, or one directive of Caddy, takes of one name and path, and what it
// does with them. Readers make claims of labels (traefik.ts, caddy.ts); foreign-routes.ts says which become routes.
//
// What we cannot carry out makes a claim too, as wide as it might be: its requests must not go to a laxer route.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { shownText } from '../base/text.ts'
import { readHostName, readHostPath } from '../object/host-name.ts'
import type { BasicAuth, HostRoute } from '../object/host-route.ts'
import { parsePasswordHash } from '../object/password-hash.ts'

export type Scheme = 'http' | 'https'

export interface Match {
  /** Absent: any name. */
  readonly name?: string
  /** The `text` of a PlainPrefix. */
  readonly prefix: string
}

export interface Claim extends Match {
  /** What sentences call it: "router shop", "site shop.example". */
  readonly title: string
  /** None: it listened elsewhere than on ports 80 and 443. */
  readonly schemes: readonly Scheme[]
  /** Of two that match a request, the higher one got it. */
  readonly priority: number
  /** Without a name it is meant for other services' names too. */
  readonly isGlobal?: boolean
  readonly handling: Handling
}

export type Handling = Served | Unserved

export interface Served extends Pick<HostRoute, 'port' | 'protocol' | 'isStripped' | 'basicAuth'> {
  readonly type: 'served'
  readonly isCaseless: boolean
  /** The certificate is to be of the cluster's own root. */
  readonly isLocal: boolean
}

export interface Unserved {
  readonly type: 'unserved'
  /** Follows "router shop is not served: ". */
  readonly why: string
  /** It keeps somebody out, or may. */
  readonly isGuarded: boolean
}

/** What readers throw at what we do not carry out. */
export function refusal(why: string): CodedError {
  return new CodedError('invalid-argument', why)
}

/** The value, or the refusal that was thrown. */
export function orRefusal<Value>(read: () => Value): Value | CodedError {
  try {
    return read()
  } catch (error) {
    if (error instanceof CodedError) return error
    throw error
  }
}

export function unserved({ message }: CodedError, isGuarded = true): Unserved {
  return { type: 'unserved', why: message, isGuarded }
}

/** A user's text inside a sentence. */
export function shown(text: string): string {
  return shownText(text, 80)
}

export function readName(text: string): string {
  const name = orRefusal(() => readHostName(text))
  if (typeof name === 'string') return name
  throw refusal(`"${shown(text)}" is no host name: ${shownText(name.message, 200)}`)
}

export function readPrefix(text: string): string {
  if (!text.startsWith('/')) throw refusal(`path "${shown(text)}" does not begin with a slash`)
  const path = orRefusal(() => readHostPath(text))
  if (typeof path !== 'string') throw refusal(`path "${shown(text)}": ${shown(path.message)}`)
  return path !== '/' && text.endsWith('/') ? `${path}/` : path
}

/** The `path` of a route with this prefix. */
export function pathOfPrefix(prefix: string): string {
  return prefix.replace(/(?<=.)\/$/, '')
}

export function readPort(text: string): number {
  const port = /^\d{1,5}$/.test(text) ? Number(text) : 0
  if (port >= 1 && port <= limits.portMax) return port
  throw refusal(`the port is a number from 1 to ${limits.portMax}, not "${shown(text)}"`)
}

export function readProtocol(text: string): HostRoute['protocol'] {
  if (text === 'http' || text === 'https' || text === 'h2c') return text
  throw refusal(`the scheme is http, https or h2c, not "${shown(text)}"`)
}

/** No refusal shows a hash, nor what may be a password. */
export function readBasicAuth({ realm, users, isRemoved }: BasicAuth): BasicAuth {
  if (users.length === 0 || users.length > limits.basicAuthUsersMax) {
    throw refusal(
      `basicauth has ${users.length} users, and 1 to ${limits.basicAuthUsersMax} may be`,
    )
  }
  for (const line of users) {
    const [, name, hash = ''] = /^([^:]+):(.*)$/.exec(line) ?? []
    if (name === undefined) throw refusal('a user of basicauth is not NAME:HASH')
    if (parsePasswordHash(hash) !== undefined) continue
    throw refusal(
      `the hash of user "${shown(name)}" is none of bcrypt (cost ${limits.bcryptCostMax} at most), $apr1$ and {SHA}; in a stack file each $ is written $$`,
    )
  }
  // It goes into a header, between quotes.
  return { realm: realm.replace(/[^ -~]|["\\]/g, '_').slice(0, 100), users, isRemoved }
}
