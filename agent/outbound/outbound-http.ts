// HTTP and HTTPS to a server outside of the cluster, with the trust and the proxies that pulls of images have, but
// never without checking its certificate. Answers of bounded size, in bounded time; no redirects.
//
// A private authority is trusted on each manager in one of the usual ways:
//   - its root among the machine's (update-ca-certificates, update-ca-trust, SSL_CERT_FILE), or in the file that
//     NODE_EXTRA_CA_CERTS names; both are read once, so the agent is restarted then
//   - its root in /etc/docker/certs.d/HOST[:PORT]/ca.crt, which counts from the next try on
// Proxies: HTTPS_PROXY, HTTP_PROXY and NO_PROXY of the agent, or "proxies" in /etc/docker/daemon.json.

import { Agent, type IncomingHttpHeaders, type IncomingMessage, request } from 'node:http'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { formatTime } from '../../core/base/time.ts'
import { untilAborted } from '../../net/base/semaphore.ts'
import { ignoreErrors } from '../../net/linux/sockets/tcp-socket.ts'
import type { Clock } from '../base/clock.ts'
import { version } from '../base/version.ts'
import { type ProxySettings, proxyFor } from './proxy-rules.ts'
import { isUnknownSigner } from './registry-faults.ts'
import { certificatesFolder, secureContextFor } from './registry-hosts.ts'
import { connectBySocks } from './socks.ts'

export interface OutboundRequest {
  readonly method: 'GET' | 'HEAD' | 'POST'
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: string
  readonly signal: AbortSignal
}

export interface OutboundAnswer {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly body: string
}

export interface OutboundHttpOptions {
  readonly proxies: ProxySettings
  readonly clock: Pick<Clock, 'after' | 'nowMs'>
  /** Absent: Docker's. */
  readonly certificatesFolder?: string
}

export interface OutboundLimits {
  /** From the first look at the name to the last byte. */
  readonly answerMsMax: number
  /** 0: only the head is waited for, and the connection is closed behind it. */
  readonly answerBytesMax: number
  /** Each host costs a list of trusted roots. */
  readonly hostsMax: number
}

export class OutboundHttp {
  readonly #options: OutboundHttpOptions
  readonly #limits: OutboundLimits
  readonly #agents = new Map<string, Promise<Agent>>()

  constructor(options: OutboundHttpOptions, limits: OutboundLimits) {
    this.#limits = limits
    this.#options = options
  }

  /** Any answer, whatever its status. Throws unavailable, with a few words, without one; or the signal's reason. */
  async send(url: URL, asked: OutboundRequest): Promise<OutboundAnswer> {
    const { answerMsMax, answerBytesMax } = this.#limits
    const late = new AbortController()
    const cancel = this.#options.clock.after(answerMsMax, () => late.abort())
    const signal = AbortSignal.any([asked.signal, late.signal])
    try {
      const agent = await untilAborted(this.#agentFor(url), signal)
      return await readAnswer(await exchange(url, agent, { ...asked, signal }), answerBytesMax)
    } catch (cause) {
      asked.signal.throwIfAborted()
      // What was read of files may be why. Its other connections end when they are idle.
      this.#agents.delete(url.origin)
      const reason = late.signal.aborted ? 'timeout' : this.#reasonOf(cause, url)
      throw new CodedError('unavailable', reason)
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
    if (this.#agents.size >= this.#limits.hostsMax) this.#agents.clear()
    const making = this.#makeAgent(url)
    this.#agents.set(url.origin, making)
    return making
  }

  async #makeAgent(url: URL): Promise<Agent> {
    const { proxies, certificatesFolder: folder = certificatesFolder } = this.#options
    const proxy = proxyFor(url, proxies)
    const isSocks = proxy?.protocol.startsWith('socks') === true
    const { answerMsMax, answerBytesMax } = this.#limits
    const settings = {
      keepAlive: answerBytesMax > 0,
      maxSockets: 8,
      timeout: answerMsMax,
      ...(proxy === undefined || isSocks
        ? {}
        : { proxyEnv: { HTTP_PROXY: proxy.href, HTTPS_PROXY: proxy.href } }),
    }
    const agent =
      url.protocol === 'http:'
        ? new Agent(settings)
        : new (await import('node:https')).Agent({
            ...settings,
            rejectUnauthorized: true,
            secureContext: await secureContextFor(url, { folder, isInsecure: false }),
          })
    if (proxy !== undefined && isSocks) connectBySocks(agent, proxy)
    return agent
  }

  /** A few words, for a sentence that has named the server and this manager. */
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

async function exchange(url: URL, agent: Agent, asked: OutboundRequest): Promise<IncomingMessage> {
  const { method, body, signal } = asked
  const call = request(url, {
    method,
    agent,
    signal,
    // ACME asks for it (RFC 8555, 6.1).
    headers: { 'User-Agent': `skep/${version}`, ...asked.headers },
  })
  const answered = new Promise<IncomingMessage>((resolve, reject) => {
    call.on('socket', ignoreErrors).on('response', resolve).on('error', reject).end(body)
  })
  try {
    // A request that waits for its connection does not hear the signal.
    return await untilAborted(answered, signal)
  } catch (error) {
    answered.catch(() => undefined)
    // It was closed while it lay idle, which says nothing of the server.
    if (call.reusedSocket && codeOf(error) === 'ECONNRESET')
      return await exchange(url, agent, asked)
    throw error
  }
}

async function readAnswer(
  answer: IncomingMessage,
  answerBytesMax: number,
): Promise<OutboundAnswer> {
  const { statusCode: status = 0, headers } = answer
  if (answerBytesMax === 0) {
    answer.destroy()
    return { status, headers, body: '' }
  }
  const pieces: Buffer[] = []
  let size = 0
  for await (const piece of answer as AsyncIterable<Buffer>) {
    size += piece.length
    if (size > answerBytesMax) {
      throw new CodedError('too-large', `it answers with over ${answerBytesMax / 1024} kB`)
    }
    pieces.push(piece)
  }
  return { status, headers, body: Buffer.concat(pieces).toString() }
}
