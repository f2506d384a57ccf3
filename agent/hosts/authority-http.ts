// HTTPS to an ACME authority, with the trust and the proxies that pulls of images have, but never without checking
// its certificate. Whole answers of bounded size, in bounded time; no redirects.
//
// A private authority is trusted on each manager in one of the usual ways:
//   - its root among the machine's (update-ca-certificates, update-ca-trust, SSL_CERT_FILE), or in the file that
//     NODE_EXTRA_CA_CERTS names; both are read once, so the agent is restarted then
//   - its root in /etc/docker/certs.d/HOST[:PORT]/ca.crt, which counts from the next try on
// Proxies: HTTPS_PROXY and NO_PROXY of the agent, or "proxies" in /etc/docker/daemon.json.

import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import { Agent, request } from 'node:https'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { formatTime } from '../../core/base/time.ts'
import { heeded } from '../../net/linux/tcp-socket.ts'
import type { Clock } from '../base/clock.ts'
import { version } from '../base/version.ts'
import { type ProxySettings, proxyFor } from '../containers/images/proxy-rules.ts'
import { isUnknownSigner } from '../containers/images/registry-faults.ts'
import { certificatesFolder, secureContextFor } from '../containers/images/registry-hosts.ts'
import { connectBySocks } from '../containers/images/socks.ts'
import { untilAborted } from '../containers/semaphore.ts'
import { unanswered } from './order-failure.ts'

export interface AuthorityRequest {
  readonly method: 'GET' | 'HEAD' | 'POST'
  /** A JWS. */
  readonly body?: string
  readonly signal: AbortSignal
}

export interface AuthorityAnswer {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly body: string
}

export interface AuthorityHttpOptions {
  readonly proxies: ProxySettings
  readonly clock: Pick<Clock, 'after' | 'nowMs'>
  /** Absent: Docker's. */
  readonly certificatesFolder?: string
}

/** The largest is a chain, of 3 to 6 kB. */
const answerBytesMax = 64 * 1024
/** Let's Encrypt may take some seconds to finalise. */
const answerMsMax = 30_000
/** Each host costs a list of trusted roots, and an authority names what hosts it likes. */
const hostsMax = 4

export class AuthorityHttp {
  readonly #options: AuthorityHttpOptions
  readonly #agents = new Map<string, Promise<Agent>>()

  constructor(options: AuthorityHttpOptions) {
    this.#options = options
  }

  /** Any answer, whatever its status. Throws OrderFailure `unreachable` without one, or the signal's reason. */
  async send(url: URL, asked: AuthorityRequest): Promise<AuthorityAnswer> {
    const late = new AbortController()
    const cancel = this.#options.clock.after(answerMsMax, () => late.abort())
    const signal = AbortSignal.any([asked.signal, late.signal])
    try {
      const agent = await untilAborted(this.#agentFor(url), signal)
      return await readAnswer(await exchange(url, agent, { ...asked, signal }))
    } catch (cause) {
      asked.signal.throwIfAborted()
      // What was read of files may be why. Its other connections end when they are idle.
      this.#agents.delete(url.origin)
      throw unanswered(late.signal.aborted ? 'timeout' : this.#reasonOf(cause, url))
    } finally {
      cancel()
    }
  }

  close(): void {
    for (const making of this.#agents.values()) {
      making.then((agent) => agent.destroy()).catch(() => undefined)
    }
    this.#agents.clear()
  }

  #agentFor(url: URL): Promise<Agent> {
    const known = this.#agents.get(url.origin)
    if (known !== undefined) return known
    if (this.#agents.size >= hostsMax) this.#agents.clear()
    const making = this.#makeAgent(url)
    this.#agents.set(url.origin, making)
    return making
  }

  async #makeAgent(url: URL): Promise<Agent> {
    const { proxies, certificatesFolder: folder = certificatesFolder } = this.#options
    const proxy = proxyFor(url, proxies)
    const isSocks = proxy?.protocol.startsWith('socks') === true
    const agent = new Agent({
      ...{ keepAlive: true, maxSockets: 8, timeout: answerMsMax, rejectUnauthorized: true },
      ...(proxy === undefined || isSocks ? {} : { proxyEnv: { HTTPS_PROXY: proxy.href } }),
      secureContext: await secureContextFor(url, { folder, isInsecure: false }),
    })
    if (proxy !== undefined && isSocks) connectBySocks(agent, proxy)
    return agent
  }

  /** A few words, for a sentence that has named the authority and this manager. */
  #reasonOf(error: unknown, url: URL): string {
    if (error instanceof CodedError) return error.message
    const code = codeOf(error)
    if (isUnknownSigner(code)) {
      return `its certificate is not trusted; put its root into ${certificatesFolder}/${url.host}/ca.crt`
    }
    if (code === 'CERT_HAS_EXPIRED' || code === 'CERT_NOT_YET_VALID') {
      const today = formatTime(this.#options.clock.nowMs()).slice(0, 'YYYY-MM-DD'.length)
      return `its certificate is not valid on ${today}, which this manager's clock says it is`
    }
    if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') return 'its certificate is for other names'
    if (code === 'EPROTO' || code.startsWith('ERR_SSL_')) return 'the TLS handshake fails'
    const proxy = proxyFor(url, this.#options.proxies)
    if (code === 'ERR_PROXY_TUNNEL') return `the proxy ${proxy?.host} does not lead there`
    const reason = code === 'ETIMEDOUT' ? 'timeout' : shortReasonOf(error)
    return proxy === undefined ? reason : `proxy ${proxy.host}: ${reason}`
  }
}

async function exchange(url: URL, agent: Agent, asked: AuthorityRequest): Promise<IncomingMessage> {
  const { method, body, signal } = asked
  const call = request(url, {
    ...{ method, agent, signal },
    headers: {
      // RFC 8555, 6.1.
      'User-Agent': `skep/${version}`,
      ...(body === undefined ? {} : { 'Content-Type': 'application/jose+json' }),
    },
  })
  const answered = new Promise<IncomingMessage>((resolve, reject) => {
    call.on('socket', heeded).on('response', resolve).on('error', reject).end(body)
  })
  try {
    // A request that waits for its connection does not hear the signal.
    return await untilAborted(answered, signal)
  } catch (error) {
    answered.catch(() => undefined)
    // It was closed while it lay idle, which says nothing of the authority.
    if (call.reusedSocket && codeOf(error) === 'ECONNRESET')
      return await exchange(url, agent, asked)
    throw error
  }
}

async function readAnswer(answer: IncomingMessage): Promise<AuthorityAnswer> {
  const pieces: Buffer[] = []
  let size = 0
  for await (const piece of answer as AsyncIterable<Buffer>) {
    size += piece.length
    if (size > answerBytesMax) {
      throw new CodedError('too-large', `it answers with over ${answerBytesMax / 1024} kB`)
    }
    pieces.push(piece)
  }
  const { statusCode: status = 0, headers } = answer
  return { status, headers, body: Buffer.concat(pieces).toString() }
}
