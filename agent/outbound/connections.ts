// HTTP and HTTPS connections to servers outside the cluster: registries, ACME servers and the targets of alerts. This
// file keeps one HTTP agent for each origin, chooses the proxy and builds the TLS context. Redirects, limits on the
// response and the wording of errors are left to the callers.

import type {
  Agent,
  ClientRequest,
  ClientRequestArgs,
  IncomingMessage,
  OutgoingHttpHeaders,
} from 'node:http'
import type { Duplex } from 'node:stream'
import { assert } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { untilAborted, withDeadline } from '../../net/base/abort.ts'
import { createSemaphore, type Semaphore } from '../../net/base/semaphore.ts'
import { ignoreErrors, isTcp } from '../../net/linux/sockets/tcp-socket.ts'
import { systemClock } from '../base/clock.ts'
import { dialRoute, isSocksProxy } from './dial-route.ts'
import { type ProxySettings, proxyFor } from './proxy-rules.ts'
import type { RequestRoute } from './registry-errors.ts'
import { certificatesDirectory, type HostTrust, secureContextFor } from './registry-hosts.ts'

/** The settings of this machine that apply to all outbound connections. */
export interface ConnectionSettings {
  readonly proxies: ProxySettings
  /**
   * The directory of per-host certificates. The default is Docker's directory, /etc/docker/certs.d.
   */
  readonly certificatesDirectory?: string
  /** Root certificates in PEM format that are trusted in addition to those of this machine. */
  readonly trustedRoots?: string
}

/** The connection settings that each creator of a connection pool chooses for itself. */
export interface ConnectionPolicy {
  readonly isKeptAlive: boolean
  /**
   * A socket is closed after it has been idle for this long, because a router may have silently
   * dropped it. Opening a socket has the same limit.
   */
  readonly idleMsMax: number
  /**
   * The maximum number of origins in the connection pool. If one more origin is needed, the pool is
   * emptied first.
   */
  readonly originsMax?: number
  /** The maximum number of sockets for each origin. The default is `socketsPerOriginMax`. */
  readonly socketsMax?: number
  /**
   * Decides whether connections to a host are allowed without a valid certificate. By default, a
   * valid certificate is always required.
   */
  readonly trustOf?: (way: RequestRoute) => Promise<HostTrust>
}

/** The connection to one origin. Its HTTP agent opens and reuses the sockets. */
export interface Connection extends RequestRoute {
  readonly agent: Agent
  readonly isInsecure: boolean
  /** Limits the concurrent requests, because the agent does not count the sockets that are being opened. */
  readonly slots: Semaphore
}

export interface ConnectionRequest {
  readonly method: 'GET' | 'HEAD' | 'POST' | 'PUT' | 'DELETE'
  readonly headers: OutgoingHttpHeaders
  /** A function returns the pieces of the body for each attempt. A response ends their transfer. */
  readonly body?: string | (() => Iterable<Uint8Array>) | undefined
  /** The request fails if no byte arrives for this long, in the headers or in the body. */
  readonly silenceMsMax?: number
  readonly signal: AbortSignal
}

/** Node passes a request's options on to `createConnection`, except for `signal`. */
interface DialOptions extends ClientRequestArgs {
  readonly dialSignal?: AbortSignal
}

const socketsPerOriginMax = 8

export class ConnectionPool {
  readonly #settings: ConnectionSettings
  readonly #policy: ConnectionPolicy
  readonly #byOrigin = new Map<string, Promise<Connection>>()

  constructor(settings: ConnectionSettings, policy: ConnectionPolicy) {
    this.#settings = settings
    this.#policy = policy
  }

  /**
   * Returns the connection to the URL's origin. Throws `invalid-argument` for an unusable proxy or certificate, the error
   * of `trustOf`, or the signal's reason.
   */
  async get(url: URL, signal: AbortSignal): Promise<Connection> {
    let opening = this.#byOrigin.get(url.origin)
    if (opening === undefined) {
      const { originsMax = Number.POSITIVE_INFINITY } = this.#policy
      if (this.#byOrigin.size >= originsMax) this.#byOrigin.clear()
      opening = this.#open(url)
      this.#byOrigin.set(url.origin, opening)
      opening.catch(() => this.forget(url))
    }
    return await untilAborted(opening, signal)
  }

  /**
   * Makes the next request to this origin resolve the address and read the certificates again. The
   * existing sockets stay open until their idle timeout.
   */
  forget(url: URL): void {
    this.#byOrigin.delete(url.origin)
  }

  close(): void {
    for (const opening of this.#byOrigin.values()) {
      opening.then(({ agent }) => agent.destroy()).catch(() => undefined)
    }
    this.#byOrigin.clear()
  }

  async #open(url: URL): Promise<Connection> {
    const { proxies, certificatesDirectory: directory = certificatesDirectory } = this.#settings
    const { isKeptAlive, idleMsMax, trustOf } = this.#policy
    const proxy = proxyFor(url, proxies)
    const { isInsecure, addresses } = (await trustOf?.({ url, proxy })) ?? { isInsecure: false }
    const { socketsMax = socketsPerOriginMax } = this.#policy
    const isForwarded = proxy !== undefined && !isSocksProxy(proxy) && url.protocol === 'http:'
    const options = {
      keepAlive: isKeptAlive,
      maxSockets: socketsMax,
      timeout: idleMsMax,
      // With this option, Node writes the request in the form that a proxy expects.
      ...(isForwarded ? { proxyEnv: { HTTP_PROXY: proxy.href } } : {}),
    }
    const agent =
      url.protocol === 'http:'
        ? new (await import('node:http')).Agent(options)
        : new (await import('node:https')).Agent({
            ...options,
            rejectUnauthorized: !isInsecure,
            // Pass a shared TLS context instead of a list of CA certificates. Given a list, Node
            // would build a new context for each socket, which blocks the event loop.
            secureContext: await secureContextFor(url, {
              directory,
              isInsecure,
              ...defined({ trustedRoots: this.#settings.trustedRoots }),
            }),
          })
    useOwnSockets(agent, { url, proxy }, { addresses, idleMsMax })
    return { url, proxy, agent, isInsecure, slots: createSemaphore(socketsMax) }
  }
}

/** Makes the agent get its sockets from `dialRoute`. The agent still performs the TLS handshake. */
function useOwnSockets(
  agent: Agent,
  route: RequestRoute,
  limits: { readonly addresses: readonly string[] | undefined; readonly idleMsMax: number },
): void {
  const { addresses, idleMsMax: timeoutMs } = limits
  const secure = agent.createConnection.bind(agent)
  const open = async (options: DialOptions): Promise<Duplex> => {
    const reason = Object.assign(new Error('the connection timed out'), { code: 'ETIMEDOUT' })
    const socket = await withDeadline({ clock: systemClock, timeoutMs, reason }, (deadline) => {
      const signal = AbortSignal.any([deadline, options.dialSignal ?? deadline])
      return dialRoute(route, { addresses, signal })
    })
    socket.setNoDelay(true)
    const tlsOptions = { ...options, socket }
    const stream = route.url.protocol === 'https:' ? secure(tlsOptions) : socket
    assert(stream !== null && stream !== undefined && isTcp(stream), 'the agent returns a socket')
    return ignoreErrors(stream).setTimeout(timeoutMs)
  }
  agent.createConnection = (options, done) => {
    open(options).then(
      (stream) => done?.(null, stream),
      (error: Error) => done?.(error, undefined as unknown as Duplex),
    )
    return undefined
  }
}

/** Sends a request, and resolves when the response's headers arrive. Throws Node's error or the signal's reason. */
export async function sendRequest(
  connection: Connection,
  url: URL,
  options: ConnectionRequest,
): Promise<IncomingMessage> {
  const { method, headers, body, silenceMsMax, signal } = options
  const { request } = await (url.protocol === 'http:' ? import('node:http') : import('node:https'))
  const started = Promise.withResolvers<ClientRequest>()
  const holdSlot = async (): Promise<void> => {
    const { agent } = connection
    const settings: DialOptions = { method, headers, agent, signal, dialSignal: signal }
    const call = request(url, settings).on('error', () => undefined)
    started.resolve(call)
    await new Promise((resolve) => call.once('close', resolve))
  }
  connection.slots.run(holdSlot, signal).catch(started.reject)
  const call = await started.promise
  if (silenceMsMax !== undefined) {
    call.setTimeout(silenceMsMax, () =>
      call.destroy(new Error(`no data received for ${silenceMsMax / 1000} seconds`)),
    )
  }
  const response = new Promise<IncomingMessage>((resolve, reject) => {
    // Add an error listener to the socket. While Node returns a socket to the HTTP agent's pool,
    // the socket briefly has no listener, and an error would crash the process.
    call.on('socket', ignoreErrors).on('response', resolve).on('error', reject)
    if (typeof body !== 'function') call.end(body)
    else sendPieces(call, body()).catch((error: Error) => call.destroy(error))
  })
  try {
    // Watch the signal here too, because Node ignores the signal while the request is waiting for a
    // socket.
    return await untilAborted(response, signal)
  } catch (error) {
    // A server may close an idle socket at any time, so the request is retried if a reused socket
    // was reset.
    if (call.reusedSocket && codeOf(error) === 'ECONNRESET')
      return await sendRequest(connection, url, options)
    throw error
  }
}

async function sendPieces(call: ClientRequest, pieces: Iterable<Uint8Array>): Promise<void> {
  let hasResponse = false
  call.once('response', (response) => {
    hasResponse = true
    // The socket of an incomplete request cannot be used again.
    response.once('close', () => call.writableEnded || call.destroy())
  })
  for (const piece of pieces) {
    if (hasResponse || call.destroyed) return
    await new Promise((resolve) => call.write(piece, resolve))
  }
  call.end()
}
