// Sends HTTP and HTTPS requests to ACME servers and alert targets. They use the same CA
// certificates and proxies as image pulls, but the server's certificate is always verified.
// Responses are limited in size and time, and redirects are not followed.
//
// To trust a private CA, install its root certificate on each manager in one of these places:
//
//   - the machine's trust store (update-ca-certificates, update-ca-trust, SSL_CERT_FILE) or the file that
//     NODE_EXTRA_CA_CERTS names. Both are read once, so the agent must be restarted.
//   - /etc/docker/certs.d/HOST[:PORT]/ca.crt, which takes effect at the next attempt.
//
// Proxies come from the agent's HTTPS_PROXY, HTTP_PROXY and NO_PROXY, or from "proxies" in
// /etc/docker/daemon.json.

import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { formatTime } from '../../core/base/time.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { readText } from '../../net/base/streams.ts'
import type { Clock } from '../base/clock.ts'
import { version } from '../base/version.ts'
import { ConnectionPool, type ConnectionSettings, sendRequest } from './connections.ts'
import { proxyFor } from './proxy-rules.ts'
import { isUnknownSigner } from './registry-errors.ts'
import { certificatesDirectory } from './registry-hosts.ts'

export interface OutboundRequest {
  readonly method: 'GET' | 'HEAD' | 'POST' | 'DELETE'
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: string
  readonly signal: AbortSignal
}

export interface OutboundResponse {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly body: string
}

export interface OutboundHttpOptions extends ConnectionSettings {
  readonly clock: Pick<Clock, 'after' | 'nowMs'>
  /** The remedy for a server whose CA is unknown, if there is an easier one than a file. */
  readonly trustAdvice?: string
}

export interface OutboundLimits {
  /** The time limit for a request, from the DNS lookup to the last byte of the response. */
  readonly answerMsMax: number
  /**
   * The size limit for the response body. If it is 0, only the headers are read, and then the
   * connection is closed.
   */
  readonly answerBytesMax: number
  /**
   * The maximum number of hosts to keep connections to. Each host uses memory for its own copy of
   * the trusted root certificates.
   */
  readonly hostsMax: number
}

export class OutboundHttp {
  readonly #options: OutboundHttpOptions
  readonly #limits: OutboundLimits
  readonly #connections: ConnectionPool

  constructor(options: OutboundHttpOptions, limits: OutboundLimits) {
    this.#limits = limits
    this.#options = options
    this.#connections = new ConnectionPool(options, {
      isKeptAlive: limits.answerBytesMax > 0,
      idleMsMax: limits.answerMsMax,
      originsMax: limits.hostsMax,
    })
  }

  /**
   * Returns the response, whatever its status. If there is no response, throws `unavailable` with a
   * short explanation. If the signal aborts, throws the signal's reason.
   */
  async send(url: URL, request: OutboundRequest): Promise<OutboundResponse> {
    const { answerMsMax, answerBytesMax } = this.#limits
    const { clock } = this.#options
    // ACME requires a User-Agent (RFC 8555, 6.1).
    const headers = { 'User-Agent': `skep/${version}`, ...request.headers }
    return await withDeadline({ clock, timeoutMs: answerMsMax }, async (deadline) => {
      const signal = AbortSignal.any([request.signal, deadline])
      try {
        const connection = await this.#connections.get(url, signal)
        const response = await sendRequest(connection, url, { ...request, headers, signal })
        return await readAnswer(response, answerBytesMax)
      } catch (cause) {
        request.signal.throwIfAborted()
        // The cached certificates may have caused the failure, so read them again for the next
        // request.
        this.#connections.forget(url)
        throw new CodedError(
          'unavailable',
          deadline.aborted
            ? 'timeout'
            : explainRequestFailure(cause, url, this.#options, 'manager'),
        )
      }
    })
  }

  close(): void {
    this.#connections.close()
  }
}

/**
 * Returns a short reason for a failed request. The reason does not name the server or this
 * machine, because the caller's message already names both.
 */
export function explainRequestFailure(
  error: unknown,
  url: URL,
  options: OutboundHttpOptions,
  machine: 'manager' | 'node',
): string {
  if (error instanceof CodedError) return error.message
  const code = codeOf(error)
  if (isUnknownSigner(code)) {
    const byFile = `copy its CA certificate to ${certificatesDirectory}/${url.host}/ca.crt`
    return `its certificate is not trusted; ${options.trustAdvice ?? byFile}`
  }
  if (code === 'CERT_HAS_EXPIRED' || code === 'CERT_NOT_YET_VALID') {
    const today = formatTime(options.clock.nowMs()).slice(0, 'YYYY-MM-DD'.length)
    return `its certificate is not valid on ${today}, the current date on this ${machine}`
  }
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID')
    return 'its certificate is not valid for this host name'
  if (code === 'EPROTO' || code.startsWith('ERR_SSL_')) return 'the TLS handshake failed'
  const proxy = proxyFor(url, options.proxies)
  if (code === 'ERR_PROXY_TUNNEL') return `the proxy ${proxy?.host} did not connect to it`
  const reason = code === 'ETIMEDOUT' ? 'timeout' : shortReasonOf(error)
  return proxy === undefined ? reason : `proxy ${proxy.host}: ${reason}`
}

async function readAnswer(
  answer: IncomingMessage,
  answerBytesMax: number,
): Promise<OutboundResponse> {
  const { statusCode: status = 0, headers } = answer
  if (answerBytesMax === 0) {
    answer.destroy()
    return { status, headers, body: '' }
  }
  const body = await readText(answer, {
    sizeMax: answerBytesMax,
    error: () =>
      new CodedError('too-large', `its response is larger than ${answerBytesMax / 1024} kB`),
  })
  return { status, headers, body }
}
