// A DNS server on a UDP socket and a TCP socket that the caller has opened, in any network
// namespace. The server only transports messages, and the responder computes the answers.
//
//   datagram ----> respond(bytes, 'udp') ----> datagram back
//   connection --> length, bytes, length, bytes ...   one at a time, in order
//
// The responder decides whether a malformed message gets a response. Idle connections are closed.
// At the connection limit, the client with the most connections loses one of them.

import type { Socket as Connection, Server } from 'node:net'
import { pipeline } from 'node:stream/promises'
import { FairShare } from '../../core/base/fair-share.ts'
import type { Log } from '../../core/base/log-record.ts'
import { FrameReader, withLength } from '../base/length-prefix.ts'
import { MSG_DONTWAIT } from '../linux/constants.ts'
import { DatagramSocket } from '../linux/sockets/datagram-socket.ts'
import { forgetSocket } from '../linux/sockets/kept-sockets.ts'
import { copyDescriptor } from '../linux/sockets/socket.ts'
import { encodeSocketAddress, type SocketAddress } from '../linux/sockets/socket-address.ts'
import { makeTcpServer } from '../linux/sockets/tcp-socket.ts'
import { closeFd, fastLibc } from '../native/ffi.ts'
import type { DnsTransport } from './message.ts'

/** The maximum number of TCP connections per server. A resolver needs only one at a time. */
const connectionsMax = 64
/** RFC 7766 section 6.2.3 recommends an idle timeout of a few seconds. */
const idleMs = 10_000
/** The queue holds the connections that arrive while no process serves the socket. */
export const dnsBacklog = 4_096
/** A retired server gives connected clients this long to send their queries. */
const connectionsMs = 500

/** The source address and the transport of a query. */
export interface DnsClient {
  readonly address: string
  readonly transport: DnsTransport
}

/**
 * Returns the response to a message, or undefined to send no response. It must not throw or reject.
 */
export type Respond = (
  query: Uint8Array,
  client: DnsClient,
) => Uint8Array | undefined | Promise<Uint8Array | undefined>

export interface DnsServer {
  /** Closes both sockets and all connections immediately. It is safe to call this twice. */
  readonly close: () => void
  /** Stops reading, and closes the server when the queries that it has read are answered. */
  readonly retire: (onClosed: () => void) => void
}

export interface DnsServerOptions {
  /** A bound, non-blocking IPv4 UDP socket. The server closes it. */
  readonly datagramFd: number
  /** A bound, non-blocking IPv4 TCP socket. The server listens on it and closes it. */
  readonly streamFd: number
  readonly respond: Respond
  readonly log: Log
}

/** Serves DNS on the sockets until the server is closed. On failure, closes both sockets and throws with the errno. */
export function serveDns(options: DnsServerOptions): DnsServer {
  const { datagramFd, streamFd, log } = options
  const connections = new FairShare<Connection>(connectionsMax)
  let readers: { readonly close: () => void }[] = []
  let pendingCount = 0
  let isClosed = false
  const respond: Respond = (query, client) => {
    const answer = options.respond(query, client)
    if (!(answer instanceof Promise)) return answer
    pendingCount += 1
    return answer.finally(() => {
      pendingCount -= 1
    })
  }
  const send = (answer: Uint8Array | undefined, to: SocketAddress): void => {
    // A response that cannot be delivered affects only that client, so errors are ignored.
    if (answer === undefined || isClosed) return
    const name = encodeSocketAddress(to)
    fastLibc().sendto(datagramFd, answer, answer.length, MSG_DONTWAIT, name, name.length)
  }
  const onMessage = (query: Uint8Array, from: SocketAddress): void => {
    const answer = respond(query, { address: from.host, transport: 'udp' })
    if (answer instanceof Promise) void answer.then((found) => send(found, from))
    else send(answer, from)
  }
  const onError = (error: Error): void =>
    log('debug', 'dns.datagram-failed', { reason: error.message })
  // Node can stop reading only by closing a descriptor, so it receives duplicates.
  const start = (): void => {
    readers.push(new DatagramSocket({ fd: copyDescriptor(datagramFd), onMessage, onError }))
    readers.push(
      serveConnections({ streamFd: copyDescriptor(streamFd), respond, log }, connections),
    )
  }
  const stop = (): void => {
    for (const reader of readers) reader.close()
    readers = []
  }
  const close = (): void => {
    if (isClosed) return
    isClosed = true
    stop()
    for (const fd of [datagramFd, streamFd]) {
      forgetSocket(fd)
      closeFd(fd)
    }
    for (const connection of connections.all()) connection.destroy()
  }
  try {
    start()
  } catch (error) {
    close()
    throw error
  }
  const retire = (onClosed: () => void): void => {
    stop()
    // The sockets belong to the successor from now on.
    for (const fd of [datagramFd, streamFd]) forgetSocket(fd)
    const check = (mayWait: boolean): void => {
      if (pendingCount > 0 || (mayWait && connections.size > 0)) {
        return void setTimeout(check, connectionsMs, false).unref()
      }
      close()
      onClosed()
    }
    check(true)
  }
  return { close, retire }
}

function serveConnections(
  { streamFd, respond, log }: Omit<DnsServerOptions, 'datagramFd'>,
  connections: FairShare<Connection>,
): Server {
  const server = makeTcpServer({
    onConnection: (connection) => {
      const address = connection.remoteAddress ?? ''
      connections.add(address, connection)?.destroy()
      connection.on('close', () => connections.delete(address, connection))
      connection.setTimeout(idleMs, () => connection.destroy())
      pipeline(answerAll(connection, { respond, address }), connection).catch((error: Error) => {
        // An error with a code means that the client has disconnected or timed out. Any other error
        // is a bug.
        if (!('code' in error)) throw error
      })
    },
    onError: (error) => log('warn', 'dns.listen-failed', { reason: error.message }),
  })
  return server.listen({ fd: streamFd }, dnsBacklog)
}

/**
 * Yields a response for each query. Stops when the client closes the connection or sends a message
 * that gets no response.
 */
async function* answerAll(
  connection: Connection,
  { respond, address }: { readonly respond: Respond; readonly address: string },
): AsyncGenerator<Uint8Array, void, void> {
  const frames = new FrameReader()
  for await (const data of connection) {
    frames.push(data)
    for (let query = frames.next(); query !== undefined; query = frames.next()) {
      const answer = await respond(query, { address, transport: 'tcp' })
      if (answer === undefined) return
      yield withLength(answer)
    }
  }
}
