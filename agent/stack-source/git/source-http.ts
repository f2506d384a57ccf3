// Sends the HTTP requests for one poll or download of a stack's source. The proxies and CA
// certificates are those of agent/outbound, and the server's certificate is always verified.

import type { IncomingMessage } from 'node:http'
import { containsIp, parseCidr, parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { withDeadline } from '../../../net/base/abort.ts'
import { readBytes } from '../../../net/base/streams.ts'
import { version } from '../../base/version.ts'
import { ConnectionPool, sendRequest } from '../../outbound/connections.ts'
import { explainRequestFailure } from '../../outbound/outbound-http.ts'
import { hostAndPortOf } from '../../outbound/proxy-rules.ts'
import type { SourceContext } from './contracts.ts'

export interface SourceRequest {
  readonly headers: Readonly<Record<string, string>>
  /** A request with a body is a POST, which is never redirected. */
  readonly body?: string
  readonly responseBytesMax: number
}

export interface SourceResponse {
  /** The URL that responded, after all redirects. */
  readonly url: URL
  readonly isNotModified: boolean
  readonly etag: string | undefined
  readonly body: Buffer
}

export type SendRequest = (url: URL, request: SourceRequest) => Promise<SourceResponse>

export interface SourceSession {
  /** The source's own URL. Only its origin receives the credentials. */
  readonly url: URL
  readonly authorization: string | undefined
  /** The time limit for all requests together. */
  readonly timeoutMs: number
}

const redirectsMax = 5
const silenceMsMax = 60_000
/** GitHub and Bitbucket serve the protocol only to a user agent that starts with "git/". */
const userAgent = `git/2.0 (skep/${version})`

/**
 * Runs `work` with a function that sends requests, and closes the connections afterwards. That
 * function throws a CodedError unless the status is 200 or 304.
 */
export async function withSourceHttp<T>(
  { url: source, authorization, timeoutMs }: SourceSession,
  { settings, clock, signal: given }: SourceContext,
  work: (send: SendRequest) => Promise<T>,
): Promise<T> {
  const pool = new ConnectionPool(settings, { isKeptAlive: true, idleMsMax: silenceMsMax })
  const send = async (
    first: URL,
    request: SourceRequest,
    deadline: AbortSignal,
  ): Promise<SourceResponse> => {
    const { body, responseBytesMax: sizeMax } = request
    const signal = AbortSignal.any([given, deadline])
    const method = body === undefined ? 'GET' : 'POST'
    let url = first
    try {
      for (let redirects = 0; ; redirects++) {
        const hasLogin = authorization !== undefined && url.origin === source.origin
        const login = hasLogin ? { Authorization: authorization } : {}
        const headers = { 'User-Agent': userAgent, ...request.headers, ...login }
        const options = { method, headers, body, silenceMsMax, signal } as const
        const response = await sendRequest(await pool.get(url, signal), url, options)
        const { statusCode: status = 0, headers: received } = response
        if (status === 200 || status === 304) {
          const text = `the response of ${url.host} is larger than ${sizeMax / 2 ** 20} MiB`
          const error = (): Error => new CodedError('too-large', text)
          const bytes = await readBytes(response, { sizeMax, error })
          return { url, isNotModified: status === 304, etag: received.etag, body: bytes }
        }
        response.destroy()
        const isRedirect = method === 'GET' && [301, 302, 303, 307, 308].includes(status)
        if (!isRedirect) throw statusError(url, status, hasLogin)
        url = redirectTarget(url, response, redirects)
      }
    } catch (error) {
      given.throwIfAborted()
      if (error instanceof CodedError) throw error
      const reason = deadline.aborted
        ? `no complete response within ${timeoutMs / 1000} seconds`
        : explainRequestFailure(error, url, { ...settings, clock }, 'manager')
      throw new CodedError('unavailable', `cannot reach ${url.host}: ${reason}`)
    }
  }
  return await withDeadline({ clock, timeoutMs }, (deadline) =>
    work((url, request) => send(url, request, deadline)),
  ).finally(() => pool.close())
}

const privateSubnets = '127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 ::1/128 fc00::/7'

/**
 * Parses the URL of a source, or throws `invalid-argument`. Whoever can alter the responses can
 * deploy to the stack, so plain HTTP is accepted only for localhost and private IP addresses.
 */
export function checkSourceUrl(text: string): URL {
  const invalid = (message: string): CodedError => new CodedError('invalid-argument', message)
  const url = URL.parse(text)
  if (url === null || !['https:', 'http:'].includes(url.protocol)) {
    throw invalid('the URL must start with https://; SSH and local paths are not supported')
  }
  if (url.username !== '' || url.password !== '') {
    throw invalid(
      'the URL contains credentials, which other users could read; store them in a secret and pass its name with --auth-secret',
    )
  }
  const ip = parseIp(hostAndPortOf(url).host)
  const subnets = privateSubnets.split(' ').flatMap((subnet) => parseCidr(subnet) ?? [])
  const isPrivate = ip !== undefined && subnets.some((subnet) => containsIp(subnet, ip))
  if (url.protocol === 'https:' || isPrivate || url.hostname === 'localhost') return url
  throw invalid(
    `${url.origin} is not encrypted, so others could alter the stack's files; use https://, or http:// with a private IP address`,
  )
}

/**
 * Returns the Authorization header for `USER:PASSWORD` or a token. Git servers expect a token as
 * a password, whereas the URLs of raw files expect a bearer token.
 */
export function authorizationOf(
  auth: string | undefined,
  url: URL,
  use: 'git' | 'file',
): string | undefined {
  const text = auth?.trim()
  if (text === undefined) return undefined
  const isToken = !text.includes(':')
  if (!(isToken ? /^[!-~]+$/ : /^.+$/).test(text)) {
    const message = 'the secret for the URL must be one line with a token or with USER:PASSWORD'
    throw new CodedError('unauthenticated', message)
  }
  if (isToken && use === 'file') return `Bearer ${text}`
  const user = url.hostname === 'bitbucket.org' ? 'x-token-auth' : 'x-access-token'
  return `Basic ${Buffer.from(isToken ? `${user}:${text}` : text).toString('base64')}`
}

function redirectTarget(from: URL, { headers }: IncomingMessage, redirects: number): URL {
  const fail = (how: string): Error =>
    new CodedError('unavailable', `${from.host} redirects ${how}; check the URL`)
  if (redirects === redirectsMax) throw fail(`more than ${redirectsMax} times`)
  const target = URL.parse(headers.location ?? '', from.href)
  if (target === null) throw fail('to an invalid URL')
  if (from.protocol === 'https:' && target.protocol !== 'https:') throw fail('away from HTTPS')
  return checkSourceUrl(target.href)
}

function statusError(url: URL, status: number, hasLogin: boolean): CodedError {
  const problem = `${url.host} responded with status ${status}`
  const remedy = hasLogin
    ? 'check that the credentials in the secret may read it, and store them as USER:TOKEN if the server needs a user name'
    : 'pass credentials with --auth-secret if it is private'
  if (![401, 403, 404].includes(status)) return new CodedError('unavailable', problem)
  const code = status === 404 ? 'not-found' : 'unauthenticated'
  return new CodedError(code, `${problem}; check the URL, and ${remedy}`)
}
