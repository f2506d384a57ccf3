// HTTPS to an ACME authority. How a private one is trusted, and proxies: agent/outbound/outbound-http.ts.

import { reasonOf } from '../../core/base/error.ts'
import {
  type OutboundAnswer,
  OutboundHttp,
  type OutboundHttpOptions,
  type OutboundLimits,
  type OutboundRequest,
} from '../outbound/outbound-http.ts'
import { unanswered } from './order-failure.ts'

/** Its body is a JWS. */
export type AuthorityRequest = Omit<OutboundRequest, 'headers'>
export type AuthorityAnswer = OutboundAnswer
export type AuthorityHttpOptions = OutboundHttpOptions

const limits: OutboundLimits = {
  // The largest is a chain, of 3 to 6 kB.
  answerBytesMax: 64 * 1024,
  // Let's Encrypt may take some seconds to finalise.
  answerMsMax: 30_000,
  // An authority names what hosts it likes.
  hostsMax: 4,
}

export class AuthorityHttp {
  readonly #http: OutboundHttp

  constructor(options: AuthorityHttpOptions) {
    this.#http = new OutboundHttp(options, limits)
  }

  /** Any answer, whatever its status. Throws OrderFailure `unreachable` without one, or the signal's reason. */
  async send(url: URL, asked: AuthorityRequest): Promise<AuthorityAnswer> {
    // RFC 8555, 6.1.
    if (url.protocol !== 'https:') throw unanswered('it names a URL without HTTPS')
    const headers = asked.body === undefined ? {} : { 'Content-Type': 'application/jose+json' }
    try {
      return await this.#http.send(url, { ...asked, headers })
    } catch (error) {
      asked.signal.throwIfAborted()
      throw unanswered(reasonOf(error))
    }
  }

  close(): void {
    this.#http.close()
  }
}
