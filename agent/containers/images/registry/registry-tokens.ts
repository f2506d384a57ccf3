// Responds to a registry's authentication challenges. The response contains either the user's
// credentials or a token from the service that the challenge names. Tokens are cached until they
// expire. An Authorization header is sent only to the host that requested it.

import type { IncomingMessage } from 'node:http'
import { CodedError } from '../../../../core/base/error.ts'
import { number, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import type { RegistryLogin } from '../../../../core/spec/registry-login.ts'
import type { Clock } from '../../../base/clock.ts'
import { basicHeader, parseChallenge } from './registry-challenge.ts'
import { isSameRegistry, type RegistryHttp, type RegistryResponse } from './registry-http.ts'
import { errorOfResponse, type Repository, readAll } from './registry-responses.ts'

export interface Access {
  readonly credentials: RegistryLogin | undefined
  readonly signal: AbortSignal
}

/** An `Authorization` header. */
interface Authorization {
  readonly header: string
  readonly untilMs: number
  /** A token that can be stored instead of the password, or an empty string if there is none. */
  readonly identityToken?: string
}

/**
 * How long a Basic authorization header is cached. The only purpose of the expiry is to remove
 * unused credentials from memory.
 */
const basicMs = 3_600_000
/**
 * The default lifetime of a token that has no `expires_in`. The registry API specifies this value.
 */
const tokenSeconds = 60

export class RegistryTokens {
  readonly #http: RegistryHttp
  readonly #clock: Pick<Clock, 'steadyMs'>
  readonly #known = new Map<string, Authorization>()

  constructor(http: RegistryHttp, clock: Pick<Clock, 'steadyMs'>) {
    this.#http = http
    this.#clock = clock
  }

  /** Returns the cached authorization header for a URL, unless it has expired. */
  find(url: URL, credentials: RegistryLogin | undefined): string | undefined {
    const known = this.#known.get(keyOf(url, credentials))
    return known !== undefined && known.untilMs > this.#clock.steadyMs() ? known.header : undefined
  }

  /**
   * Returns the identity token that the token service issued for later logins, or '' if there is
   * none.
   */
  identityToken(url: URL, credentials: RegistryLogin | undefined): string {
    return this.#known.get(keyOf(url, credentials))?.identityToken ?? ''
  }

  /**
   * Obtains an authorization for a challenge, and caches the authorization for `find`. Returns
   * false if no authorization can be obtained. Throws `unavailable`, `forbidden`, or the error from
   * the token service.
   */
  async fetch(
    from: Repository,
    { answer, url }: RegistryResponse,
    access: Access,
  ): Promise<boolean> {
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
    if (place === null)
      throw new CodedError('unavailable', `${url.host} did not specify a valid token service`)
    const scope = scopeOf(url, challenge.fields['scope'])
    const asked = new URLSearchParams({ service, scope })
    // A login requests a refresh token, which can be stored instead of the password and can be
    // revoked later.
    if (url.pathname.endsWith('/v2/') && credentials !== undefined)
      asked.set('offline_token', 'true')
    const answer = await this.#ask(place, asked, { credentials, signal })
    const bytes = await readAll(answer, place.host)
    if (answer.statusCode !== 200) {
      const host =
        place.host === url.host ? url.host : `${place.host} (the token service of ${url.host})`
      const login = credentials === undefined ? 'none' : 'refused'
      throw errorOfResponse(from, '', { answer, bytes, host, login })
    }
    const body = record(parseJson(bytes.toString('utf8')))
    const token = text(body['token']) || text(body['access_token'])
    if (token === '') throw new CodedError('unavailable', `${place.host} did not return a token`)
    const authorization = this.#bearer(token, number(body['expires_in']) || tokenSeconds)
    return { ...authorization, identityToken: text(body['refresh_token']) }
  }

  /**
   * Requests a token. An identity token is exchanged with a POST, and all other requests use GET.
   */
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

  /**
   * Builds a Bearer authorization that is used for 90% of the token's lifetime. Throws
   * `unavailable` if the token contains characters that are not allowed in an HTTP header.
   */
  #bearer(token: string, seconds: number): Authorization {
    if (!/^[\x21-\x7e]+$/.test(token)) {
      throw new CodedError('unavailable', 'the registry token is malformed; log in again')
    }
    return { header: `Bearer ${token}`, untilMs: this.#clock.steadyMs() + seconds * 900 }
  }
}

function keyOf(url: URL, credentials: RegistryLogin | undefined): string {
  return JSON.stringify([url.origin, repositoryIn(url), credentials])
}

/** Returns the repository in the URL of a manifest, blob or tag list, and otherwise undefined. */
function repositoryIn({ pathname }: URL): string | undefined {
  return /^.*?\/v2\/(.+)\/(?:manifests|blobs|tags)\/[^/]+$/.exec(pathname)?.[1]
}

/**
 * Returns the scope for a token request. As in dockerd, the scope is derived from the URL. The
 * scope in the registry's authentication challenge is unreliable, because it can be a placeholder
 * such as "repository:user/image:pull". A request for the API root has no scope.
 */
function scopeOf(url: URL, named = ''): string {
  const repository = repositoryIn(url)
  if (repository !== undefined) return `repository:${repository}:pull`
  return url.pathname.endsWith('/v2/') ? '' : named
}
