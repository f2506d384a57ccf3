// Sends HTTP requests to registries, which are not trusted. This file follows redirects and decides
// which hosts are allowed to use plain HTTP. It also makes sure that each host receives only its
// own credentials.

import type { IncomingMessage } from 'node:http'
import { defined } from '../../../../core/base/defined.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { Clock } from '../../../base/clock.ts'
import { type Connection, ConnectionPool, sendRequest } from '../../../outbound/connections.ts'
import type { RegistryHttpOptions } from '../../../outbound/docker-settings.ts'
import { describeRequestError, type RequestRoute } from '../../../outbound/registry-errors.ts'
import { type HostTrust, trustOf } from '../../../outbound/registry-hosts.ts'
import { retryPauseMs } from './registry-retries.ts'

export interface RegistryRequest {
  /** Sends HEAD instead of GET. */
  readonly isHead?: boolean
  /** True if another server can be asked, so that a server error is not retried. */
  readonly hasAlternative?: boolean
  readonly headers?: Readonly<Record<string, string>>
  /** Returns the `Authorization` header for a URL. It is called again for the target of each redirect. */
  readonly authorizationFor?: (url: URL) => string | undefined
  /**
   * The form data to send with a POST. The form must not be sent to another host after a redirect.
   */
  readonly form?: URLSearchParams | undefined
  readonly signal: AbortSignal
}

export interface RegistryResponse {
  readonly answer: IncomingMessage
  /** The URL that responded, after all redirects. */
  readonly url: URL
}

/** The base URL of a registry's API. If the URL is plain HTTP, `fault` says why TLS failed. */
interface Root {
  readonly url: URL
  readonly fault?: string
}

export const redirectsMax = 5
/** A connection counts as dead when no byte has arrived for this long. */
const silenceMsMax = 30_000
/**
 * The TLS probe needs a time limit, because a firewall may drop packets to the HTTPS port of a
 * registry that uses plain HTTP. A successful probe takes up to five round trips.
 */
const probeMsMax = 15_000
const redirects = new Set([301, 302, 303, 307, 308])
/** These redirects preserve the method and the body. */
const repeated = new Set([307, 308])

export class RegistryHttp {
  readonly #connections: ConnectionPool
  readonly #roots = new Map<string, Root>()
  readonly #clock: Pick<Clock, 'sleep'>

  constructor(options: RegistryHttpOptions & { readonly clock: Pick<Clock, 'sleep'> }) {
    this.#clock = options.clock
    this.#connections = new ConnectionPool(options, {
      isKeptAlive: true,
      idleMsMax: silenceMsMax,
      trustOf: (way) => registryTrustOf(way, options),
    })
  }

  /**
   * Sends a request, follows redirects and retries brief refusals. Throws `unavailable` if there is no
   * response, `forbidden` if a redirect leads to a host that is not allowed, and `invalid-argument`
   * for an unusable proxy or certificate.
   */
  async get(first: URL, request: RegistryRequest): Promise<RegistryResponse> {
    let { form } = request
    let url = first
    for (let hops = 0; hops <= redirectsMax; hops++) {
      const connection = await this.#connections.get(url, request.signal)
      checkTarget(connection, { first, hasForm: form !== undefined && !isSameRegistry(url, first) })
      const answer = await this.#sendWithRetries(connection, url, { ...request, form })
      const status = answer.statusCode ?? 0
      // If a plain HTTP request gets an error status, forget that the registry uses plain HTTP, so
      // that the next request tries TLS again. Plain HTTP may have been chosen only because of a
      // temporary TLS failure. Almost any error status can result from that wrong choice: a TLS
      // port responds with 400, a proxy with 5xx, and port 80 with any status.
      if (url.protocol === 'http:' && status >= 400 && status !== 401) this.#forgetRoots(url)
      // Once plain HTTP has worked, the failure of TLS no longer explains a later error.
      for (const [host, root] of this.#roots)
        if (root.url.origin === url.origin) this.#roots.set(host, { url: root.url })
      if (!redirects.has(status)) return { answer, url }
      answer.destroy()
      url = targetOf(answer, url)
      // Redirects other than 307 and 308 are followed with a GET, without the form data (RFC 9110,
      // 15.4).
      if (!repeated.has(status)) form = undefined
    }
    throw tooManyRedirects(first)
  }

  /**
   * Returns the base URL of a registry's API. It uses HTTPS unless the registry is listed as insecure and does not
   * support TLS. Throws `bad-request` for an invalid host.
   */
  async rootOf(host: string, signal: AbortSignal): Promise<URL> {
    const known = this.#roots.get(host)
    if (known !== undefined) return known.url
    const url = URL.parse(`https://${host}/v2/`)
    if (url === null) {
      const text = `invalid registry ${JSON.stringify(host)}: expected HOST or HOST:PORT, with a port of at most 65535`
      throw new CodedError('bad-request', text)
    }
    const connection = await this.#connections.get(url, signal)
    const fault = connection.isInsecure ? await this.#probe(connection, signal) : undefined
    const root = fault === undefined ? { url } : { url: new URL(`http://${host}/v2/`), fault }
    this.#roots.set(host, root)
    return root.url
  }

  close(): void {
    this.#connections.close()
  }

  /** Returns the reason why a TLS request to the host fails, or undefined if it succeeds. */
  async #probe(connection: Connection, signal: AbortSignal): Promise<string | undefined> {
    const limit = AbortSignal.timeout(probeMsMax)
    try {
      const answer = await this.#send(connection, connection.url, {
        signal: AbortSignal.any([signal, limit]),
      })
      answer.destroy()
      return undefined
    } catch (error) {
      signal.throwIfAborted()
      return error instanceof CodedError
        ? error.message
        : `no response within ${probeMsMax / 1000} seconds`
    }
  }

  async #sendWithRetries(
    connection: Connection,
    url: URL,
    request: RegistryRequest,
  ): Promise<IncomingMessage> {
    const pausesMs: number[] = []
    for (;;) {
      const answer = await this.#send(connection, url, request)
      const { statusCode: status = 0, headers } = answer
      const pauseMs = retryPauseMs({ status, headers }, pausesMs)
      if (pauseMs === undefined || (status >= 500 && request.hasAlternative === true)) return answer
      answer.destroy()
      pausesMs.push(pauseMs)
      await this.#clock.sleep(pauseMs, request.signal)
    }
  }

  async #send(
    connection: Connection,
    url: URL,
    options: RegistryRequest,
  ): Promise<IncomingMessage> {
    const { form, isHead, signal } = options
    const body = form?.toString()
    const method = body === undefined ? (isHead === true ? 'HEAD' : 'GET') : 'POST'
    const headers = {
      'User-Agent': 'skep',
      ...options.headers,
      ...defined({
        Authorization: options.authorizationFor?.(url),
        'Content-Type': form && 'application/x-www-form-urlencoded',
      }),
    }
    try {
      return await sendRequest(connection, url, { method, headers, body, silenceMsMax, signal })
    } catch (cause) {
      signal.throwIfAborted()
      throw this.#forget({ ...connection, url }, cause)
    }
  }

  /**
   * Returns an error that describes the failure. Also drops the host's cached address, certificates
   * and scheme, because they may have caused the failure.
   */
  #forget({ url, proxy }: RequestRoute, cause: unknown): CodedError {
    this.#connections.forget(url)
    const roots = this.#forgetRoots(url)
    const fault = describeRequestError(cause, { url, proxy })
    const others = roots.flatMap((root) => root.fault ?? []).filter((each) => each !== fault)
    const text = [fault, ...others.map((each) => `over TLS: ${each}`)]
    return new CodedError('unavailable', text.join('; '), { cause })
  }

  #forgetRoots({ origin }: URL): readonly Root[] {
    const found = [...this.#roots].filter(([, root]) => root.url.origin === origin)
    for (const [host] of found) this.#roots.delete(host)
    return found.map(([, root]) => root)
  }
}

export function tooManyRedirects({ host }: URL): CodedError {
  return new CodedError('unavailable', `${host} redirected more than ${redirectsMax} times`)
}

/**
 * Looks up a host in the list of insecure registries. Throws `unavailable` if the host name cannot
 * be resolved.
 */
async function registryTrustOf(
  way: RequestRoute,
  { insecure, mirrors }: RegistryHttpOptions,
): Promise<HostTrust> {
  // A mirror that is configured with http:// counts as an insecure registry.
  const plainMirrors = mirrors
    .filter((mirror) => mirror.startsWith('http:'))
    .map((mirror) => new URL(mirror).host)
  try {
    return await trustOf(way.url, {
      insecure: [...insecure, ...plainMirrors],
      isDialled: way.proxy === undefined,
    })
  } catch (cause) {
    throw new CodedError('unavailable', describeRequestError(cause, way), { cause })
  }
}

/**
 * Reports whether the credentials for `first` may also be sent to `url`. The host must be the same,
 * and HTTPS must not be downgraded to HTTP.
 */
export function isSameRegistry(url: URL, first: URL): boolean {
  return url.host === first.host && (url.protocol === first.protocol || url.protocol === 'https:')
}

/**
 * Checks that a request is allowed to go to a host. Throws `forbidden` if the host uses plain HTTP
 * but is not listed as an insecure registry. Also throws `forbidden` if the host would receive
 * another host's credentials.
 */
function checkTarget(
  { url: { protocol, host }, isInsecure }: Connection,
  { first, hasForm }: { readonly first: URL; readonly hasForm: boolean },
): void {
  if (protocol !== 'https:' && !isInsecure) {
    // A host other than the registry is either the target of a redirect or a token service that the
    // registry has named.
    const what =
      host === first.host
        ? `${protocol}//${host} is not encrypted`
        : `${first.host} refers to ${protocol}//${host}, which is not encrypted`
    throw new CodedError('forbidden', `${what}; to allow it, use --insecure-registry ${host}`)
  }
  if (hasForm) {
    throw new CodedError(
      'forbidden',
      `${first.host} redirects the login to ${protocol}//${host}, which must not receive these credentials; log in to that host instead`,
    )
  }
}

/** Returns the target of a redirect. Throws `unavailable` if it is not an HTTP or HTTPS URL. */
function targetOf({ headers, statusCode }: IncomingMessage, from: URL): URL {
  const { location = '' } = headers
  const place = location === '' ? null : URL.parse(location, from)
  if (place?.protocol === 'https:' || place?.protocol === 'http:') return place
  const target = JSON.stringify(location)
  throw new CodedError(
    'unavailable',
    `${from.host} responded with status ${statusCode} and the invalid redirect target ${target}`,
  )
}
