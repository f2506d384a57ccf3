// TCP in Node's event loop, and pipes, which are sockets to it: the one door to node:net.
//
// An error that nobody listens for ends the process. So each of them is born with a listener here:
// an error of a connection is the end of that connection, whose user gets its 'close', and the
// reason too if he listens for it; an error of a server is reported, and the server goes on.

import {
  createServer,
  type Server,
  type ServerOpts,
  Socket,
  type SocketConstructorOpts,
} from 'node:net'
import type { Duplex } from 'node:stream'
import { CodedError } from '../../../core/base/error.ts'
import type { SocketAddress } from './socket-address.ts'

/** One that is not connected yet, or for a descriptor of a socket or pipe. Throws for any other. */
export function openSocket(options: SocketConstructorOpts): Socket {
  return ignoreErrors(new Socket(options))
}

/** Begins to connect; the host may be a name. Throws invalid-argument for a port that is none. */
export function dialTcp({ host, port }: SocketAddress): Socket {
  if (Number.isInteger(port) && port > 0 && port < 65_536)
    return openSocket({}).connect({ host, port })
  throw new CodedError('invalid-argument', `${host}: ${port} is no port, these are 1 to 65535`)
}

export interface TcpServerOptions extends ServerOpts {
  readonly onConnection: (socket: Socket) => void
  /** It cannot listen, or could not take a connection: there are no descriptors, or no memory. */
  readonly onError: (error: NodeJS.ErrnoException) => void
}

/** A server that does not listen yet. */
export function makeTcpServer({ onConnection, onError, ...options }: TcpServerOptions): Server {
  return createServer(options, (socket) => onConnection(ignoreErrors(socket))).on('error', onError)
}

/** True for a socket of the system's, false for any other stream. */
export function isTcp(duplex: Duplex): duplex is Socket {
  return duplex instanceof Socket
}

/** Keeps an unhandled error of the stream from ending the process. Calling this twice has no further effect. */
export function ignoreErrors<Stream extends Pick<Socket, 'on' | 'listeners'>>(
  stream: Stream,
): Stream {
  if (!stream.listeners('error').includes(ignore)) stream.on('error', ignore)
  return stream
}

function ignore(): void {}
