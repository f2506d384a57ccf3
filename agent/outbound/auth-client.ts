// Sends the requests of forward authentication to servers outside the cluster. The server's
// certificate is verified as for ACME (outbound-http.ts). The requests carry the clients' cookies,
// so they never go through the HTTP proxy that is configured for image pulls.

import type { IncomingMessage } from 'node:http'
import { shortReasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import type { AskOutside, AuthHead, AuthQuestion } from '../../net/balance/web/outside-calls.ts'
import { ConnectionPool, type ConnectionSettings, sendRequest } from './connections.ts'
import { isUnknownSigner } from './registry-errors.ts'
import { certificatesDirectory } from './registry-hosts.ts'

/** Further requests wait for a socket, until the time limit of the web proxy ends them. */
const policy = { isKeptAlive: true, idleMsMax: 30_000, originsMax: 16, socketsMax: 128 }
/** A failure makes the next request read the CA certificates again, but at most this often. */
const rereadMs = 5_000
const hopByHop = ['connection', 'keep-alive', 'proxy-connection', 'transfer-encoding', 'upgrade']

export class AuthClient {
  readonly #pool: ConnectionPool
  readonly #nowMs: () => number
  #rereadAtMs = Number.NEGATIVE_INFINITY

  constructor(nowMs: () => number, settings: Omit<ConnectionSettings, 'proxies'> = {}) {
    this.#nowMs = nowMs
    this.#pool = new ConnectionPool({ ...settings, proxies: {} }, policy)
  }

  readonly ask: AskOutside = (question, sink) => {
    const controller = new AbortController()
    const { signal } = controller
    let resume: (() => void) | undefined
    const relay = async (): Promise<void> => {
      const response = await this.#send(question, signal)
      sink.head(headOf(response))
      for await (const bytes of response) {
        if (sink.data(bytes) || signal.aborted) continue
        await new Promise<void>((resolve) => {
          resume = resolve
        })
      }
      sink.end()
    }
    relay().catch((error: unknown) => {
      if (!signal.aborted) sink.fail({ status: 502, reason: this.#explain(error, question) })
    })
    return {
      resume: () => resume?.(),
      abort: () => {
        controller.abort()
        resume?.()
      },
    }
  }

  close(): void {
    this.#pool.close()
  }

  async #send({ url: text, fields }: AuthQuestion, signal: AbortSignal): Promise<IncomingMessage> {
    const url = new URL(text)
    const values = new Map<string, string[]>()
    for (let at = 0; at < fields.length; at += 2) {
      const name = fields[at]?.toLowerCase() ?? ''
      values.set(name, [...(values.get(name) ?? []), fields[at + 1] ?? ''])
    }
    const connection = await this.#pool.get(url, signal)
    const headers = Object.fromEntries(values)
    return await sendRequest(connection, url, { method: 'GET', headers, signal })
  }

  #explain(error: unknown, question: AuthQuestion): string {
    const url = new URL(question.url)
    if (!isUnknownSigner(codeOf(error))) return shortReasonOf(error)
    if (this.#nowMs() - this.#rereadAtMs >= rereadMs) {
      this.#rereadAtMs = this.#nowMs()
      this.#pool.forget(url)
    }
    return `its certificate is not trusted; copy its CA certificate to ${certificatesDirectory}/${url.host}/ca.crt`
  }
}

function headOf({ statusCode, statusMessage, headers, rawHeaders }: IncomingMessage): AuthHead {
  const status = statusCode ?? 502
  const named = (headers.connection ?? '').toLowerCase().split(/\s*,\s*/)
  const dropped = new Set([...hopByHop, ...named, 'content-length'])
  const fields = rawHeaders.filter(
    (_, at) => !dropped.has(rawHeaders[at - (at % 2)]?.toLowerCase() ?? ''),
  )
  const stated = status === 204 || status === 304 ? '0' : headers['content-length']
  if (stated !== undefined && status !== 304) fields.push('Content-Length', stated)
  const reason = /^[ -~]*$/.test(statusMessage ?? '') ? (statusMessage ?? '') : ''
  return { status, reason, fields, length: stated === undefined ? -1 : Number(stated) }
}
