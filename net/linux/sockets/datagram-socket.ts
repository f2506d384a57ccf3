// A UDP socket in Node's event loop. This is the only file that imports node:dgram.
//
//   bound descriptor (socket.ts) --> DatagramSocket --onMessage, onError--> its user
//
// node:dgram may throw an error, emit it, pass it to a callback or ignore it, and an unhandled
// error terminates the process. This wrapper has simpler rules: the constructor can throw, `send`
// never throws, and all later errors go to `onError`.

import { createSocket, type Socket } from 'node:dgram'
import { isIP } from 'node:net'
import { CodedError } from '../../../core/base/error.ts'
import { closeFd, systemError } from '../../native/ffi.ts'
import { localAddress } from './socket.ts'
import type { SocketAddress } from './socket-address.ts'

export interface DatagramSocketOptions {
  /** A descriptor from `openUdpSocket`. The socket object takes ownership of the descriptor. */
  readonly fd: number
  /**
   * The only address with which the socket exchanges datagrams. The host may include a zone
   * ("fe80::1%eth0").
   */
  readonly peer?: SocketAddress
  readonly onMessage: (data: Buffer, from: SocketAddress) => void
  /**
   * Reports that a datagram could not be sent (no route, a firewall, no memory) or that the
   * destination port is closed. The socket stays usable. This is never called during `send` or
   * after `close`.
   */
  readonly onError: (error: CodedError) => void
}

export class DatagramSocket {
  readonly #socket: Socket
  readonly #onError: (error: CodedError) => void
  #isOpen = true

  /**
   * Throws with the errno if the peer is unreachable (ENETUNREACH, EHOSTUNREACH), and throws
   * `invalid-argument` if its address is invalid. The descriptor is closed in both cases.
   */
  constructor({ fd, peer, onMessage, onError }: DatagramSocketOptions) {
    this.#onError = onError
    this.#socket = adopt(fd)
    this.#socket.on('error', (error) => this.#fail('UDP', error))
    this.#socket.on('message', (data, { address, port }) => {
      if (this.#isOpen) onMessage(data, { host: address, port })
    })
    if (peer === undefined) return
    try {
      connect(this.#socket, peer)
    } catch (error) {
      this.close()
      throw error
    }
  }

  /** Sends a datagram to the connected peer, or to `to` if the socket has no peer. */
  send(data: Uint8Array, to?: SocketAddress): void {
    // A datagram can arrive from port 0, but a reply cannot be sent to that port.
    if (!this.#isOpen || to?.port === 0) return
    const done = (error: Error | null): void => {
      if (error !== null) this.#fail('send by UDP', error)
    }
    if (to === undefined) this.#socket.send(data, done)
    else this.#socket.send(data, to.port, to.host, done)
  }

  /** Closes the socket. It is safe to call this twice. */
  close(): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    this.#socket.close()
  }

  #fail(what: string, error: Error): void {
    if (this.#isOpen) this.#onError(asSystemError(what, error))
  }
}

function adopt(fd: number): Socket {
  let socket: Socket | undefined
  try {
    const version = localAddress(fd).host.includes(':') ? 6 : 4
    socket = createSocket({
      type: `udp${version}`,
      // The host is always an IP address and never a name, so this replacement for the DNS lookup
      // can return it synchronously.
      lookup: (host, _options, tell) => tell(null, host, version),
    })
    return socket.bind({ fd })
  } catch (error) {
    socket?.close()
    closeFd(fd)
    throw asSystemError(`UDP with descriptor ${fd}`, error)
  }
}

function connect(socket: Socket, { host, port }: SocketAddress): void {
  if (isIP(host) === 0 || !Number.isInteger(port) || port < 1 || port > 65_535) {
    throw new CodedError('invalid-argument', `${host} port ${port} is not a valid UDP address`)
  }
  try {
    socket.connectSync(port, host)
  } catch (error) {
    throw asSystemError(`UDP to ${host} port ${port}`, error)
  }
}

/** Converts a kernel error to a CodedError. Any other error is a bug and is rethrown. */
function asSystemError(what: string, error: unknown): CodedError {
  if (error instanceof CodedError) return error
  const errno: unknown = error instanceof Error && 'errno' in error ? error.errno : undefined
  if (typeof errno !== 'number') throw error
  return systemError(what, -errno)
}
