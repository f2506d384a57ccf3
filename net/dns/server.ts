// A DNS server on two sockets that somebody else has opened, in whichever namespace: a datagram
// socket and a listening one. It carries messages; what to answer is the responder's business.
//
//   datagram ----> respond(bytes, 'udp') ----> datagram back
//   connection --> length, bytes, length, bytes ...   one at a time, in order
//
// Who sends nonsense gets nothing, or the answer of the responder; an open connection on which nothing is
// sent, or nothing read, is closed. Where there are too many connections, whoever has the most
// makes room.

import type { Socket as Connection, Server } from 'node:net'
import { pipeline } from 'node:stream/promises'
import { FairShare } from '../../core/base/fair-share.ts'
import type { Log } from '../../core/base/log-record.ts'
import { FrameReader, withLength } from '../base/length-prefix.ts'
import { DatagramSocket } from '../linux/sockets/datagram-socket.ts'
import { makeTcpServer } from '../linux/sockets/tcp-socket.ts'
import { closeFd } from '../native/ffi.ts'
import type { DnsTransport } from './message.ts'

/** Connections of one server; a resolver needs one at a time. */
const connectionsMax = 64
/** RFC 7766 section 6.2.3 asks for some seconds. */
const idleMs = 10_000

/** The client, as the socket sees it. */
export interface DnsClient {
  readonly address: string
  readonly transport: DnsTransport
}

/** The answer to the bytes of a message; undefined: none. Must neither throw nor reject. */
export type Respond = (
  query: Uint8Array,
  client: DnsClient,
) => Uint8Array | undefined | Promise<Uint8Array | undefined>

export interface DnsServer {
  /** Closes both sockets and all connections, at once. Safe to call twice. */
  readonly close: () => void
}

export interface DnsServerOptions {
  /** Bound, IPv4, not blocking; the server closes it. */
  readonly datagramFd: number
  /** Bound, IPv4, not blocking; the server listens on it and closes it. */
  readonly streamFd: number
  readonly respond: Respond
  readonly log: Log
}

/** Serves on the sockets until it is closed. Throws with the errno; both are closed then. */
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
      // An answer that cannot go where the question came from is the asker's loss.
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
        // Reset, gone or silent: there is nobody to answer. All else is a bug.
        if (!('code' in error)) throw error
      })
    },
    onError: (error) => log('warn', 'dns.listen-failed', { reason: error.message }),
  })
  return server.listen({ fd: streamFd })
}

/** Ends with the client's end of the connection, or with the first message that is none. */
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
