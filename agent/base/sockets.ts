// Opens streams to daemons and pipes, and listens on loopback, using the socket wrappers in net/.

import { once } from 'node:events'
import type { IpcNetConnectOpts, Server, Socket } from 'node:net'
import { dialHost } from '../../net/linux/sockets/host-dial.ts'
import { makeTcpServer, openSocket } from '../../net/linux/sockets/tcp-socket.ts'
import { systemClock } from './clock.ts'

/**
 * Starts connecting to a unix socket. With `allowHalfOpen`, the socket stays writable after the peer has closed its
 * side.
 */
export function dial(options: IpcNetConnectOpts): Socket {
  return openSocket(options).connect(options)
}

/** Connects to a TCP server by its name or address. Rejects with the system's error or the signal's reason. */
export function dialServer(
  address: { readonly host: string; readonly port: number },
  {
    allowHalfOpen,
    signal,
  }: { readonly allowHalfOpen: boolean; readonly signal: AbortSignal | undefined },
): Promise<Socket> {
  return dialHost(address, { clock: systemClock, signal, socket: { allowHalfOpen } })
}

/**
 * Listens on 127.0.0.1, and allows half-closed connections. Port 0 selects a free port. Rejects with
 * the system's error.
 */
export async function listenOnLoopback(
  port: number,
  onConnection: (socket: Socket) => void,
): Promise<Server> {
  // A later error only means that one connection could not be accepted.
  const onError = (): void => undefined
  const server = makeTcpServer({ allowHalfOpen: true, noDelay: true, onConnection, onError })
  await once(server.listen({ host: '127.0.0.1', port }), 'listening')
  return server
}

/** Returns the TCP port of a listening server. */
export function portOf(server: Server): number {
  const address = server.address()
  return typeof address === 'object' ? (address?.port ?? 0) : 0
}

/**
 * Reports whether a process listens on a unix socket. The result is false only if connecting fails
 * with one of the `notListeningCodes`. Any other error means that a daemon is listening, but is
 * busy or denies access.
 */
export function isListening(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = dial({ path })
    const end = (isThere: boolean): void => {
      socket.destroy()
      resolve(isThere)
    }
    socket.once('connect', () => end(true))
    socket.once('error', ({ code = '' }: NodeJS.ErrnoException) =>
      end(!notListeningCodes.includes(code)),
    )
  })
}

const notListeningCodes = ['ENOENT', 'ENOTDIR', 'ECONNREFUSED']

/** Wraps the write end of a pipe. The socket takes ownership of the descriptor. */
export function writePipe(fd: number): Socket {
  return openSocket({ fd, readable: false })
}

/** Wraps the read end of a pipe. The socket takes ownership of the descriptor. */
export function readPipe(fd: number): Socket {
  return openSocket({ fd, writable: false })
}
