// The listening socket of a published TCP port. Clients are accepted in callbacks of the poller.
// Accepting pauses while the process has no free file descriptors. The socket can be lent to the
// web thread, which then accepts the clients instead.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import { copyDescriptor, listen, openTcpListener } from '../linux/sockets/socket.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { exhaustedResults } from '../linux/sockets/socket-calls.ts'
import { closeFd } from '../native/ffi.ts'
import { type ListenAddress, openPortSocket } from './listen.ts'
import type { RelayTools } from './relay-tools.ts'

const backlog = 4_096
/** The maximum number of clients that one port accepts before other descriptors are served. */
const acceptsPerTurn = 64
/**
 * How long the listener stops accepting clients when no descriptor is free. Clients wait in the
 * kernel's queue meanwhile.
 */
const pauseMs = 250

export interface TcpListenerOptions extends ListenAddress {
  readonly tools: RelayTools
  /** Takes ownership of an accepted client's descriptor. */
  readonly onClient: (fd: number, peer: SocketAddress) => void
  /**
   * Called when the listener stops accepting clients because no file descriptor is free, and again
   * when it resumes.
   */
  readonly onExhausted: (isExhausted: boolean) => void
}

export class TcpListener {
  readonly #options: TcpListenerOptions
  /** Undefined after `close`. */
  #fd: number | undefined
  #paused: NodeJS.Timeout | undefined
  #isExhausted = false
  #isLent = false

  /** Starts listening. Throws with the errno (EADDRINUSE, EACCES), and leaves nothing open in that case. */
  constructor(options: TcpListenerOptions) {
    this.#options = options
    const fd = openPortSocket(options, openTcpListener)
    try {
      options.tools.calls.tuneListener(fd)
      listen(fd, backlog)
      if (!this.#watch(fd))
        throw new CodedError('unavailable', 'the kernel cannot watch any more sockets')
    } catch (error) {
      closeFd(fd)
      throw error
    }
    this.#fd = fd
  }

  /** Stops listening. Clients that were already accepted are not affected. */
  close(): void {
    const fd = this.#fd
    if (fd === undefined) return
    this.#unwatch(fd)
    this.#fd = undefined
    closeFd(fd)
  }

  /**
   * Lends the listening socket to another thread. Stops accepting clients here, and returns a
   * duplicate of the descriptor, which the caller must close. Returns undefined and changes nothing
   * if the listener is closed or already lent, or if no descriptor is free.
   */
  lend(): number | undefined {
    if (this.#fd === undefined || this.#isLent) return undefined
    try {
      const copy = copyDescriptor(this.#fd)
      this.#unwatch(this.#fd)
      this.#isLent = true
      return copy
    } catch (error) {
      if (hasCode(error, 'unavailable')) return undefined
      throw error
    }
  }

  /** Resumes accepting after `lend`. */
  reclaim(): void {
    const fd = this.#fd
    if (fd === undefined || !this.#isLent) return
    this.#isLent = false
    if (!this.#watch(fd)) this.#resumeLater(fd)
  }

  #watch(listener: number): boolean {
    const onReady = (): void => this.#acceptAll(listener)
    return this.#options.tools.poller.add(listener, EPOLLIN, { onReady })
  }

  #unwatch(listener: number): void {
    if (this.#paused === undefined && !this.#isLent) this.#options.tools.poller.remove(listener)
    clearTimeout(this.#paused)
    this.#paused = undefined
  }

  #acceptAll(listener: number): void {
    const { tools, onClient } = this.#options
    for (let count = 0; count < acceptsPerTurn && this.#fd === listener; count++) {
      const fd = tools.calls.accept(listener)
      if (fd < 0 && exhaustedResults.has(fd)) return this.#pause(listener)
      if (this.#isExhausted) this.#setExhausted(false)
      if (fd === -EAGAIN) return
      // Any other error concerns a single client that has already disconnected.
      if (fd >= 0) onClient(fd, tools.calls.peer())
    }
  }

  /**
   * Removes the socket from the poller for a while, because epoll would keep reporting clients that
   * cannot be accepted.
   */
  #pause(listener: number): void {
    if (this.#paused !== undefined) return
    this.#options.tools.poller.remove(listener)
    this.#setExhausted(true)
    this.#resumeLater(listener)
  }

  #setExhausted(isExhausted: boolean): void {
    this.#isExhausted = isExhausted
    this.#options.onExhausted(isExhausted)
  }

  #resumeLater(listener: number): void {
    this.#paused = setTimeout(() => {
      if (!this.#watch(listener)) return this.#resumeLater(listener)
      this.#paused = undefined
      this.#acceptAll(listener)
    }, pauseMs)
    this.#paused.unref()
  }
}
