// Carries a connection between a worker and a manager in a WebSocket (RFC 6455), for networks that allow only HTTPS.
//
//   worker --[proxy]--> TLS to the web proxy of a manager --stream--> its agent --> net/cluster/listener.ts
//
// The Noise handshake inside identifies both ends, so the certificate is not verified. A firewall that
// inspects TLS may therefore replace it, and sees only encrypted records.

import { createServer } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { connect, createSecureContext, type SecureContext } from 'node:tls'
import { createWebSocketStream, WebSocket, WebSocketServer } from 'ws'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { ignoreErrors } from '../../net/linux/sockets/tcp-socket.ts'
import { formatViaProxy } from '../base/error-texts.ts'
import { dialRoute } from './dial-route.ts'

/** A message holds one record of at most 64 KiB, or the records that were corked together. */
const settings = { perMessageDeflate: false, maxPayload: 256 * 1024 }
/** Without a list of CAs, Node would load its 140 root certificates. */
let context: SecureContext | undefined

/** The addresses that have accepted a connection but no WebSocket, as a manager without its agent does. */
let avoided: readonly string[] = []
const avoidedMax = 16

/** Throws `unavailable`. `socket` is the TCP connection beneath, which leads to the proxy if there is one. */
export async function dialWebSocket(
  url: URL,
  { proxy, signal }: { readonly proxy: URL | undefined; readonly signal: AbortSignal },
): Promise<{ readonly link: Duplex; readonly socket: Socket }> {
  let socket: Socket | undefined
  let address: string | undefined
  try {
    socket = await dialRoute({ url, proxy }, { avoided, signal })
    address = socket.remoteAddress
    context ??= createSecureContext({ ca: [] })
    const names = { servername: url.hostname, ALPNProtocols: ['http/1.1'] }
    const secure = ignoreErrors(
      connect({ ...names, socket, secureContext: context, rejectUnauthorized: false }),
    )
    const client = new WebSocket(url, { ...settings, createConnection: () => secure })
    const link = streamOf(client)
    const opened = new Promise((resolve, reject) => client.on('open', resolve).on('error', reject))
    await untilAborted(opened, signal)
    return { link, socket }
  } catch (error) {
    socket?.destroy()
    if (address)
      avoided = [...avoided.filter((each) => each !== address), address].slice(-avoidedMax)
    const by = formatViaProxy(proxy)
    const text = `cannot connect to ${url.origin}${by}: ${explain(error, proxy)}`
    throw new CodedError('unavailable', text, {
      cause: error,
      detail: { isOfProxy: proxy !== undefined },
    })
  }
}

function explain(error: unknown, proxy: URL | undefined): string {
  const reason = shortReasonOf(error)
  if (codeOf(error) === 'ERR_PROXY_TUNNEL' && Reflect.get(Object(error), 'statusCode') === 407) {
    return proxy?.username
      ? 'the proxy has rejected the user name or password'
      : 'the proxy requires a password, so use --proxy http://USER:PASSWORD@HOST:PORT'
  }
  const status = /^Unexpected server response: (\d+)/.exec(reason)?.[1]
  if (status === '404' || codeOf(error) === 'ERR_SSL_TLSV1_UNRECOGNIZED_NAME')
    return 'no manager accepts nodes at that name, which "agent swarm update --node-domain NAME" sets'
  if (status === undefined) return reason
  return `the response has the status ${status}, so the manager is unavailable, or a proxy does not allow WebSocket connections`
}

/** Returns a function that serves one HTTP connection, and calls `onLink` if it becomes a WebSocket. */
export function createWebSocketServer(): (
  connection: Duplex,
  onLink: (link: Duplex, url: string) => void,
) => void {
  const sockets = new WebSocketServer({ ...settings, noServer: true, clientTracking: false })
  const takers = new WeakMap<Duplex, (link: Duplex, url: string) => void>()
  const server = createServer((_request, response) => {
    response.writeHead(426, { Connection: 'close', 'Content-Type': 'text/plain' })
    response.end('This address accepts only the nodes of a Skep cluster.\n')
  })
  server.on('upgrade', (request, socket, head) =>
    sockets.handleUpgrade(request, socket, head, (client) =>
      takers.get(socket)?.(streamOf(client), request.url ?? ''),
    ),
  )
  return (connection, onLink) => {
    takers.set(connection, onLink)
    server.emit('connection', connection)
  }
}

function streamOf(client: WebSocket): Duplex {
  return createWebSocketStream(client).on('error', () => undefined)
}
