// Opens the socket for an HTTP request, directly or through a proxy. Node's HTTP agents could do this
// themselves, but they give up on a slow address too early (net/linux/sockets/host-dial.ts).
//
//   direct         server <-- [TLS] request
//   HTTP proxy     proxy  <-- [TLS] request for an http:// URL, or CONNECT, and then TLS to the server
//   SOCKS proxy    proxy  <-- socks.ts, and then [TLS] request

import { once } from 'node:events'
import type { Socket } from 'node:net'
import { isIP } from 'node:net'
import { reasonOf } from '../../core/base/error.ts'
import { dialHost, type HostDialOptions } from '../../net/linux/sockets/host-dial.ts'
import { ignoreErrors } from '../../net/linux/sockets/tcp-socket.ts'
import { systemClock as clock } from '../base/clock.ts'
import { hostAndPortOf } from './proxy-rules.ts'
import type { RequestRoute } from './registry-errors.ts'
import { readExactly, tunnelBySocks } from './socks.ts'

const socksPort = 1080
/** The size limit of a proxy's response to CONNECT. */
const headBytesMax = 16 * 1024

/** An HTTP proxy has not opened a tunnel. The code and the field are those of Node's own error. */
class TunnelError extends Error {
  readonly code = 'ERR_PROXY_TUNNEL'
  readonly statusCode: number | undefined

  constructor(reason: string, statusCode?: number) {
    super(`the proxy did not open a tunnel: ${reason}`)
    this.statusCode = statusCode
  }
}

export function isSocksProxy(proxy: URL | undefined): boolean {
  return proxy?.protocol.startsWith('socks') === true
}

/**
 * Returns the socket on which the request, or the TLS handshake with the server, can start.
 * `addresses` are the only addresses that a direct connection may use. Throws the system's error, the
 * proxy's refusal or the signal's reason.
 */
export async function dialRoute(
  { url, proxy }: RequestRoute,
  options: Pick<HostDialOptions, 'addresses' | 'avoided'> & { readonly signal: AbortSignal },
): Promise<Socket> {
  const { signal } = options
  if (proxy === undefined) return await dialHost(addressOf(url), { clock, ...options })
  const plain = await dialHost(addressOf(proxy), { clock, signal })
  let socket = plain
  const giveUp = (): void => void socket.destroy(signal.reason)
  signal.addEventListener('abort', giveUp, { once: true })
  try {
    if (isSocksProxy(proxy)) await tunnelBySocks(socket, proxy, addressOf(url))
    if (proxy.protocol === 'https:') {
      const { host } = addressOf(proxy)
      const { connect } = await import('node:tls')
      const names = isIP(host) === 0 ? { host, servername: host } : { host }
      socket = ignoreErrors(connect({ ...names, socket: plain }))
      await once(socket, 'secureConnect', { signal })
    }
    if (!isSocksProxy(proxy) && url.protocol === 'https:') await tunnelByHttp(socket, proxy, url)
    signal.throwIfAborted()
    return socket
  } catch (error) {
    socket.destroy()
    throw error
  } finally {
    signal.removeEventListener('abort', giveUp)
  }
}

/** Asks an HTTP proxy for a tunnel (RFC 9110, 9.3.6). */
async function tunnelByHttp(socket: Socket, { username, password }: URL, url: URL): Promise<void> {
  const target = `${url.hostname}:${addressOf(url).port}`
  const login = Buffer.from([username, password].map(decodeURIComponent).join(':'))
  const hasLogin = username !== '' || password !== ''
  const fields = hasLogin ? [`Proxy-Authorization: Basic ${login.toString('base64')}`] : []
  socket.write([`CONNECT ${target} HTTP/1.1`, `Host: ${target}`, ...fields, '', ''].join('\r\n'))
  let head = ''
  try {
    while (!head.endsWith('\r\n\r\n')) {
      if (head.length >= headBytesMax) throw new Error('its response is too long')
      head += (await readExactly(socket, 1)).toString('latin1')
    }
  } catch (error) {
    throw new TunnelError(reasonOf(error))
  }
  const status = Number(/^HTTP\/\S+ (\d{3})/.exec(head)?.[1] ?? 0)
  if (status < 200 || status > 299) throw new TunnelError(`status ${status}`, status)
}

function addressOf(url: URL): { readonly host: string; readonly port: number } {
  const { host, port } = hostAndPortOf(url)
  return { host, port: Number(port || socksPort) }
}
