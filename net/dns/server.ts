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
import { DatagramSocket } from '../linux/sockets/datagram-socket.ts'
import { makeTcpServer } from '../linux/sockets/tcp-socket.ts'
import { closeFd } from '../native/ffi.ts'
import type { DnsTransport } from './message.ts'

/** The maximum number of TCP connections per server. A resolver needs only one at a time. */
const connectionsMax = 64
/** RFC 7766 section 6.2.3 recommends an idle timeout of a few seconds. */
const idleMs = 10_000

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
}

export interface DnsServerOptions {
  /** A bound, non-blocking IPv4 UDP socket. The server closes it. */
  readonly datagramFd: number
  /** A bound, non-blocking IPv4 TCP socket. The server listens on it and closes it. */
  readonly streamFd: number
  readonly respond: Respond
  readonly log: Log
}

/**
 * Serves DNS on the sockets until the server is closed. On failure, closes both sockets and throws
 * with the errno.
 */
export function serveDns(options: DnsServerOptions): DnsServer {
  const datagrams = serveDatagrams(options)
  const connections = new FairShare<Connection>(connectionsMax)
  const server = serveConnections(options, connections)
  let isClosed = false
  return {
    close: () => {
      if (isClosed) return
      isClosed = true
      datagrams.close()
      server.close()
      for (const connection of connections.all()) connection.destroy()
    },
  }
}

function serveDatagrams({ datagramFd, streamFd, respond, log }: DnsServerOptions): DatagramSocket {
  try {
    const socket: DatagramSocket = new DatagramSocket({
      fd: datagramFd,
      onMessage: (query, from) => {
        const answered = (answer: Uint8Array | undefined): void => {
          if (answer !== undefined) socket.send(answer, from)
        }
        const answer = respond(query, { address: from.host, transport: 'udp' })
        if (answer instanceof Promise) void answer.then(answered)
        else answered(answer)
      },
      // A response that cannot be delivered affects only that client, so the error is merely
      // logged.
      onError: (error) => log('debug', 'dns.datagram-failed', { reason: error.message }),
    })
    return socket
  } catch (error) {
    closeFd(streamFd)
    throw error
  }
}

function serveConnections(
  { streamFd, respond, log }: DnsServerOptions,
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
  return server.listen({ fd: streamFd })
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
