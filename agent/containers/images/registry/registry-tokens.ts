// Who may read what in a registry: a challenge is answered with the login, or with a token that is fetched from
// where it says, and kept for as long as it lasts. Each answer is for the host that has asked, and for no other.

import type { IncomingMessage } from 'node:http'
import { CodedError } from '../../../../core/base/error.ts'
import { number, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import type { RegistryLogin } from '../../../../core/spec/registry-login.ts'
import type { Clock } from '../../../base/clock.ts'
import { type Repository, readAll, refusal } from './registry-answers.ts'
import { basicHeader, parseChallenge } from './registry-challenge.ts'
import { isSameRegistry, type RegistryAnswer, type RegistryHttp } from './registry-http.ts'

export interface Access {
  readonly credentials: RegistryLogin | undefined
  readonly signal: AbortSignal
}

/** An `Authorization` header. */
interface Authorization {
  readonly header: string
  readonly untilMs: number
  /** What may be kept in place of the password; '' if there is none. */
  readonly identityToken?: string
}

/** The same user and password answer as long as they are asked for; old ones are forgotten. */
const basicMs = 3_600_000
/** A token that does not say how long it lasts may be used that long (the registry's API says so). */
const tokenSeconds = 60

export class RegistryTokens {
  readonly #http: RegistryHttp
  readonly #clock: Pick<Clock, 'steadyMs'>
  readonly #known = new Map<string, Authorization>()

  constructor(http: RegistryHttp, clock: Pick<Clock, 'steadyMs'>) {
    this.#http = http
    this.#clock = clock
  }

  /** The header that this place has taken before, while it is valid. */
  find(url: URL, credentials: RegistryLogin | undefined): string | undefined {
    const known = this.#known.get(keyOf(url, credentials))
    return known !== undefined && known.untilMs > this.#clock.steadyMs() ? known.header : undefined
  }

  /** What the token service has given for later logins; '' if it gives nothing, or was not asked. */
  identityToken(url: URL, credentials: RegistryLogin | undefined): string {
    return this.#known.get(keyOf(url, credentials))?.identityToken ?? ''
  }

  /**
   * Gets what answers a challenge, for `find`; false if we have nothing to answer with. Throws unavailable,
   * forbidden, and what the token service refuses by.
   */
  async fetch(from: Repository, { answer, url }: RegistryAnswer, access: Access): Promise<boolean> {
    const header = answer.headers['www-authenticate']
    const authorization = await this.#answer(header, { from, url }, access)
    if (authorization === undefined) return false
    const nowMs = this.#clock.steadyMs()
    for (const [key, { untilMs }] of this.#known) if (untilMs <= nowMs) this.#known.delete(key)
    this.#known.set(keyOf(url, access.credentials), authorization)
    return true
  }

  async #answer(
    header: string | undefined,
    { from, url }: { readonly from: Repository; readonly url: URL },
    { credentials, signal }: Access,
  ): Promise<Authorization | undefined> {
    const challenge = parseChallenge(header)
    if (credentials?.registryToken) return this.#bearer(credentials.registryToken, tokenSeconds)
    if (challenge?.scheme !== 'bearer') {
      const basic = challenge === undefined ? undefined : basicHeader(credentials)
      const untilMs = this.#clock.steadyMs() + basicMs
      return basic === undefined ? undefined : { header: basic, untilMs }
    }
    const { realm = '', service = '' } = challenge.fields
    const place = URL.parse(realm)
    if (place === null) throw new CodedError('unavailable', `${url.host} names no token service`)
    const scope = scopeOf(url, challenge.fields['scope'])
    const asked = new URLSearchParams({ service, scope })
    // Whoever only logs in wants to keep something that can be taken back.
    if (url.pathname.endsWith('/v2/') && credentials !== undefined)
      asked.set('offline_token', 'true')
    const answer = await this.#ask(place, asked, { credentials, signal })
    const bytes = await readAll(answer, place.host)
    if (answer.statusCode !== 200) {
      const host = place.host === url.host ? url.host : `${place.host}, which ${url.host} names,`
      const login = credentials === undefined ? 'none' : 'refused'
      throw refusal(from, '', { answer, bytes, host, login })
    }
    const body = record(parseJson(bytes.toString('utf8')))
    const token = text(body['token']) || text(body['access_token'])
    if (token === '') throw new CodedError('unavailable', `${place.host} gives no token`)
    const authorization = this.#bearer(token, number(body['expires_in']) || tokenSeconds)
    return { ...authorization, identityToken: text(body['refresh_token']) }
  }

  /** An identity token is exchanged by a POST, all else is a GET. */
  async #ask(
    url: URL,
    fields: URLSearchParams,
    { credentials, signal }: Access,
  ): Promise<IncomingMessage> {
    if (credentials !== undefined) fields.set('client_id', 'skep')
    if (credentials?.identityToken) {
      fields.set('grant_type', 'refresh_token')
      fields.set('refresh_token', credentials.identityToken)
      return (await this.#http.get(url, { form: fields, signal })).answer
    }
    const basic = basicHeader(credentials)
    if (basic !== undefined) fields.set('account', credentials?.user ?? '')
    for (const [name, value] of fields) if (value !== '') url.searchParams.set(name, value)
    const authorizationFor = (at: URL): string | undefined =>
      isSameRegistry(at, url) ? basic : undefined
    return (await this.#http.get(url, { authorizationFor, signal })).answer
  }

  /** Used for nine tenths of its life. Throws unavailable for a token that no header can hold. */
  #bearer(token: string, seconds: number): Authorization {
    if (!/^[\x21-\x7e]+$/.test(token)) {
      throw new CodedError('unavailable', 'the token for the registry is malformed: log in again')
    }
    return { header: `Bearer ${token}`, untilMs: this.#clock.steadyMs() + seconds * 900 }
  }
}

function keyOf(url: URL, credentials: RegistryLogin | undefined): string {
  return JSON.stringify([url.origin, repositoryIn(url), credentials])
}

/** The repository that a path of the registry's API is about; undefined for any other path. */
function repositoryIn({ pathname }: URL): string | undefined {
  return /^.*?\/v2\/(.+)\/(?:manifests|blobs)\/[^/]+$/.exec(pathname)?.[1]
}

/**
 * What is asked for, in our own words, as dockerd does it: a registry may name a placeholder
 * ("repository:user/image:pull"). Of a registry as a whole there is none.
 */
function scopeOf(url: URL, named = ''): string {
  const repository = repositoryIn(url)
  if (repository !== undefined) return `repository:${repository}:pull`
  return url.pathname.endsWith('/v2/') ? '' : named
}
