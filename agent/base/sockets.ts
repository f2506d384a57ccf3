// Sockets: streams of the agent to daemons and pipes of this machine, as net opens them.

import type { NetConnectOpts, Socket } from 'node:net'
import { openSocket } from '../../net/linux/sockets/tcp-socket.ts'

/** Begins to connect. `allowHalfOpen`: it goes on when the other side has ended. */
export function dial(options: NetConnectOpts): Socket {
  return openSocket(options).connect(options)
}

/**
 * Whether somebody listens on a unix socket. Only the errors that mean nobody does count: one of another kind
 * is that of a daemon which is there, and busy, or not for us.
 */
export function isListening(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = dial({ path })
    const end = (isThere: boolean): void => {
      socket.destroy()
      resolve(isThere)
    }
    socket.once('connect', () => end(true))
    socket.once('error', ({ code = '' }: NodeJS.ErrnoException) => end(!nobody.includes(code)))
  })
}

const nobody = ['ENOENT', 'ENOTDIR', 'ECONNREFUSED']

/** The end of a pipe that we write into; the descriptor is the socket's from now on. */
export function writePipe(fd: number): Socket {
  return openSocket({ fd, readable: false })
}

/** The other one. */
export function readPipe(fd: number): Socket {
  return openSocket({ fd, writable: false })
}
