// Sends one request to a registry. It tries the mirrors first, follows redirects and responds to
// authentication challenges. Credentials go only to the registry that they belong to, and other
// hosts are accessed anonymously.
//
//   mirror -> registry -> redirect -> 401 -> token -> repeat the request

import { CodedError, hasCode } from '../../../../core/base/error.ts'
import type { RegistryLogin } from '../../../../core/spec/registry-login.ts'
import type { Clock } from '../../../base/clock.ts'
import type { RegistryHttpOptions } from '../../../outbound/docker-settings.ts'
import { parseChallenge } from './registry-challenge.ts'
import {
  isSameRegistry,
  RegistryHttp,
  type RegistryRequest,
  type RegistryResponse,
  redirectsMax,
  tooManyRedirects,
} from './registry-http.ts'
import { RegistryMirrors } from './registry-mirrors.ts'
import { errorOfResponse, type Repository, readAll } from './registry-responses.ts'
import { type Access, RegistryTokens } from './registry-tokens.ts'

interface Request extends Access, Pick<RegistryRequest, 'headers' | 'isHead' | 'hasAlternative'> {
  /** True if the mirrors must not be asked. */
  readonly isDirect?: boolean
}

export class RegistryRequests {
  readonly mirrors: RegistryMirrors
  readonly #http: RegistryHttp
  readonly #tokens: RegistryTokens

  constructor(
    options: RegistryHttpOptions & { readonly clock: Pick<Clock, 'sleep' | 'steadyMs'> },
  ) {
    this.mirrors = new RegistryMirrors(options.mirrors, options.clock)
    this.#http = new RegistryHttp(options)
    this.#tokens = new RegistryTokens(this.#http, options.clock)
  }

  /**
   * Requests a path relative to the repository, or to the API root if the repository path is empty.
   * For a status other than 200 or 206, throws the error from `refusalOf`. Also throws
   * `unavailable` or `forbidden`.
   */
  async get(from: Repository, path: string, request: Request): Promise<RegistryResponse> {
    const misses: string[] = []
    for (const mirror of request.isDirect ? [] : this.mirrors.of(from)) {
      const found = await this.#askMirror(mirror, { from, path, request })
      if (typeof found === 'object') return found
      if (found !== undefined) misses.push(found)
    }
    try {
      const root = await this.#http.rootOf(hostOf(from), request.signal)
      const url = new URL(from.path === '' ? path : `${from.path}/${path}`, root)
      return await this.#ask(from, url, request)
    } catch (error) {
      if (misses.length === 0 || !hasCode(error, 'unavailable')) throw error
      const text = [...misses, error.message].join('; ')
      throw new CodedError('unavailable', text, { cause: error })
    }
  }

  /**
   * Verifies credentials with a registry. Returns an identity token, or an empty string if there is
   * none. Throws the same errors as `get`.
   */
  async logIn(domain: string, access: Access): Promise<string> {
    const { answer, url } = await this.get({ domain, path: '' }, '', access)
    answer.destroy()
    return this.#tokens.identityToken(url, access.credentials)
  }

  close(): void {
    this.#http.close()
  }

  /**
   * Returns a mirror's response, or undefined if the mirror lacks the image. If the request fails,
   * suspends the use of the mirror and returns the reason for the failure.
   */
  async #askMirror(
    mirror: URL,
    { from, path, request }: { from: Repository; path: string; request: Request },
  ): Promise<RegistryResponse | string | undefined> {
    const url = new URL(`v2/${from.path}/${path}`, mirror)
    try {
      return await this.#ask(from, url, {
        ...request,
        credentials: undefined,
        hasAlternative: true,
      })
    } catch (error) {
      request.signal.throwIfAborted()
      if (!(error instanceof CodedError)) throw error
      if (error.code === 'not-found') return undefined
      if (request.isHead === true && error.detail['status'] !== undefined) {
        // Some mirrors do not support HEAD. A GET request returns the same headers, and shows
        // whether the mirror is really broken.
        const whole = { ...request, isHead: false }
        const found = await this.#askMirror(mirror, { from, path, request: whole })
        if (typeof found === 'object') found.answer.destroy()
        return found
      }
      this.mirrors.suspend(mirror)
      return `mirror ${mirror.host}: ${error.message}`
    }
  }

  async #ask(
    from: Repository,
    first: URL,
    { credentials, ...request }: Request,
  ): Promise<RegistryResponse> {
    const loginFor = (url: URL): RegistryLogin | undefined =>
      isSameRegistry(url, first) ? credentials : undefined
    const authorizationFor = (url: URL): string | undefined => this.#tokens.find(url, loginFor(url))
    const answered = new Set<string>()
    for (let place = first; ; ) {
      const got = await this.#http.get(place, { ...request, authorizationFor })
      const { answer, url } = got
      if (answer.statusCode === 200 || answer.statusCode === 206) return got
      const access = { credentials: loginFor(url), signal: request.signal }
      try {
        const isNew = answer.statusCode === 401 && !answered.has(url.origin)
        if (!isNew || !(await this.#tokens.fetch(from, got, access))) {
          throw await refusalOf(from, first, { got, credentials })
        }
        // Reading the whole body lets the next request reuse the connection.
        await readAll(answer, url.host)
      } finally {
        answer.destroy()
      }
      // Limit the number of hosts that send an authentication challenge. The limit on redirects is
      // used for this, because each host after the first was reached through a redirect.
      if (answered.size > redirectsMax) throw tooManyRedirects(first)
      answered.add(url.origin)
      place = url
    }
  }
}

function hostOf({ domain }: Repository): string {
  return domain === 'docker.io' ? 'registry-1.docker.io' : domain
}

/** Reads an error response and converts it to an error. */
async function refusalOf(
  from: Repository,
  first: URL,
  refused: { readonly got: RegistryResponse; readonly credentials: RegistryLogin | undefined },
): Promise<CodedError> {
  const { answer, url } = refused.got
  const hasLogin = refused.credentials !== undefined
  const isElsewhere = !isSameRegistry(url, first)
  const { scheme, fields } = parseChallenge(answer.headers['www-authenticate']) ?? {}
  const isRefused = scheme === 'basic' || fields?.['error'] === 'invalid_token'
  const error = errorOfResponse(from, first.pathname.replace(/^.*\//, ''), {
    answer,
    bytes: await readAll(answer, url.host),
    host: url.host === hostOf(from) ? from.domain : url.host,
    login: hasLogin && !isElsewhere ? (isRefused ? 'refused' : 'given') : 'none',
  })
  const isDenied = answer.statusCode === 401 || answer.statusCode === 403
  if (!hasLogin || !isElsewhere || !isDenied) return error
  const text = `${first.host} redirects to ${url.host}, which must not receive these credentials; log in to that host and use it in the image name`
  return new CodedError(error.code, `${error.message}; ${text}`)
}
