// Makes one attempt to deliver a message to an alert target. core/alert decides what to send and
// when to retry.

import { failureOf, requestOf } from '../../core/alert/request.ts'
import { hasCode, reasonOf } from '../../core/base/error.ts'
import { limits } from '../../core/base/limits.ts'
import type { Log } from '../../core/base/log-record.ts'
import { sanitizeText } from '../../core/base/text.ts'
import { type AlertMessage, alertLabel, type DeliveryFailure } from '../../core/object/alert.ts'
import type { SecretSpec } from '../../core/object/secret.ts'
import { urlOfTarget } from '../../core/spec/alert-target.ts'
import { registryOptions } from './docker-settings.ts'
import { OutboundHttp, type OutboundHttpOptions } from './outbound-http.ts'
import { hostAndPortOf } from './proxy-rules.ts'
import { retryAfterMsOf } from './retry-after.ts'

export interface NotifierOptions extends Omit<OutboundHttpOptions, 'proxies'> {
  readonly log: Log
  /** By default, the proxies for image pulls are used. */
  readonly proxies?: OutboundHttpOptions['proxies']
}

/** The timeout allows for a slow connection and one DNS retry. */
const answerMsMax = 20_000
const reasonCharactersMax = 160

export class Notifier {
  readonly #http: OutboundHttp
  readonly #closing = new AbortController()

  constructor(options: NotifierOptions) {
    const { log } = options
    const { proxies = {} } =
      options.proxies === undefined
        ? registryOptions({ insecure: [], mirrors: [] }, { env: process.env, log })
        : options
    const bounds = { answerMsMax, answerBytesMax: 0, hostsMax: limits.alertTargetsMax }
    this.#http = new OutboundHttp({ ...options, proxies }, bounds)
  }

  /**
   * Sends an alert, or a heartbeat if `message` is undefined. Returns the failure, or undefined on
   * success. It never throws.
   */
  async deliver(
    target: SecretSpec,
    message: AlertMessage | undefined,
  ): Promise<DeliveryFailure | undefined> {
    const url = URL.parse(urlOfTarget(target))
    if (url === null) return { reason: 'its URL is invalid', isRefusal: true }
    try {
      const request = requestOf(target.labels[alertLabel] ?? '', message)
      const response = await this.#http.send(url, { ...request, signal: this.#closing.signal })
      return failureOf(response.status, retryAfterMsOf(response.headers))
    } catch (error) {
      const reason = sanitizeText(withoutHost(reasonOf(error), url), reasonCharactersMax)
      // A template can fail for one message only.
      return hasCode(error, 'invalid-argument')
        ? { reason, isRefusal: true, mayBeContent: true }
        : { reason, isRefusal: false }
    }
  }

  close(): void {
    this.#closing.abort()
    this.#http.close()
  }
}

/**
 * Removes the URL's host name from an error message, because some alert services use a secret host
 * name. Error messages never contain other parts of the URL.
 */
function withoutHost(reason: string, url: URL): string {
  const { host, port } = hostAndPortOf(url)
  const letters = host.replaceAll('.', '\\.')
  const name = new RegExp(`(?<![\\w.-])\\[?${letters}\\]?(:${port})?(?![\\w-]|[.:]\\w)`, 'g')
  return reason.replace(name, (_, withPort) => (withPort === undefined ? 'HOST' : 'HOST:PORT'))
}
