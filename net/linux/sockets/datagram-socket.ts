// UDP in Node's event loop: the one door to node:dgram.
//
//   bound descriptor (socket.ts) --> DatagramSocket --onMessage, onError--> its user
//
// node:dgram tells of errors in four ways: it throws, emits 'error', gives them to a callback, or
// keeps them to itself. What is thrown in a callback, or emitted to nobody, ends the process. Here
// opening throws, sending never does, and all that goes wrong later comes to onError.

import { createSocket, type Socket } from 'node:dgram'
import { isIP } from 'node:net'
import { CodedError } from '../../../core/base/error.ts'
import { closeFd, systemError } from '../../native/ffi.ts'
import { localAddress } from './socket.ts'
import type { SocketAddress } from './socket-address.ts'

export interface DatagramSocketOptions {
  /** Of openUdpSocket; the socket's from now on. */
  readonly fd: number
  /** The only one that it speaks with and hears. Its host may have a zone ("fe80::1%eth0"). */
  readonly peer?: SocketAddress
  readonly onMessage: (data: Buffer, from: SocketAddress) => void
  /**
   * Something that was sent did not leave (no route, a firewall, no memory), or came back: nobody
   * listens there. The socket goes on. Never called while it is sent, nor after close.
   */
  readonly onError: (error: CodedError) => void
}

export class DatagramSocket {
  readonly #socket: Socket
  readonly #onError: (error: CodedError) => void
  #isOpen = true

  /**
   * Throws with the errno where the peer cannot be reached at all (ENETUNREACH, EHOSTUNREACH),
   * invalid-argument where it is no address; the descriptor is closed then.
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

  /** To its peer; without one to somebody who has spoken. */
  send(data: Uint8Array, to?: SocketAddress): void {
    // From port 0 a datagram can come, and none can go there.
    if (!this.#isOpen || to?.port === 0) return
    const done = (error: Error | null): void => {
      if (error !== null) this.#fail('send by UDP', error)
    }
    if (to === undefined) this.#socket.send(data, done)
    else this.#socket.send(data, to.port, to.host, done)
  }

  /** Safe to call twice. */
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
      // Only addresses come here: nothing is to be looked up, and nothing waits for it.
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
    throw new CodedError('invalid-argument', `${host} port ${port}: no address for UDP`)
  }
  try {
    socket.connectSync(port, host)
  } catch (error) {
    throw asSystemError(`UDP to ${host} port ${port}`, error)
  }
}

/** An error of the kernel's in our words; any other is a bug, and stays as it is. */
function asSystemError(what: string, error: unknown): CodedError {
  if (error instanceof CodedError) return error
  const errno: unknown = error instanceof Error && 'errno' in error ? error.errno : undefined
  if (typeof errno !== 'number') throw error
  return systemError(what, -errno)
}
