// TCP sockets and pipes in Node's event loop. This is the only file that imports node:net.
//
// An 'error' event without a listener terminates the process, so every socket and server gets a
// listener when it is created. An error closes only the affected connection. The code that uses the
// connection receives 'close', and may also listen for 'error'. A server reports its errors and
// keeps running.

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

/**
 * Creates an unconnected socket, or wraps the descriptor of a socket or pipe. Throws for any other
 * kind of descriptor.
 */
export function openSocket(options: SocketConstructorOpts): Socket {
  return ignoreErrors(new Socket(options))
}

/**
 * Starts connecting to an IP address. For a host name, use host-dial.ts. Throws `invalid-argument` for
 * an invalid port.
 */
export function dialTcp(
  { host, port }: SocketAddress,
  options: SocketConstructorOpts = {},
): Socket {
  if (Number.isInteger(port) && port > 0 && port < 65_536)
    return openSocket(options).connect({ host, port })
  throw new CodedError('invalid-argument', `${host}: ${port} is not a valid port; use 1 to 65535`)
}

export interface TcpServerOptions extends ServerOpts {
  readonly onConnection: (socket: Socket) => void
  /**
   * Reports that the server cannot listen, or could not accept a connection for lack of descriptors
   * or memory.
   */
  readonly onError: (error: NodeJS.ErrnoException) => void
}

/** Creates a server that is not listening yet. */
export function makeTcpServer({ onConnection, onError, ...options }: TcpServerOptions): Server {
  return createServer(options, (socket) => onConnection(ignoreErrors(socket))).on('error', onError)
}

/** Reports whether the stream is a net.Socket. */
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
