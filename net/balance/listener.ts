// The listening socket of a published TCP port. Clients are accepted in callbacks of the poller.
// Accepting pauses while the process has no free file descriptors.

import { CodedError } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import { forgetSocket } from '../linux/sockets/kept-sockets.ts'
import { listen, openTcpListener } from '../linux/sockets/socket.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { exhaustedResults } from '../linux/sockets/socket-calls.ts'
import { closeFd } from '../native/ffi.ts'
import { type ListenAddress, openPortSocket } from './listen.ts'
import type { RelayTools } from './relay-tools.ts'
import { workOffBacklog } from './restart/backlog.ts'

const backlog = 4_096
/** The maximum number of clients that one port accepts before other descriptors are served. */
const acceptsPerTurn = 64
const acceptsPerBacklogStep = 4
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
  /** True if many clients may be waiting in an inherited socket. */
  readonly hasBacklog: boolean
}

export class TcpListener {
  readonly #options: TcpListenerOptions
  /** Undefined after `close`. */
  #fd: number | undefined
  #paused: NodeJS.Timeout | undefined
  #isWatched = false
  #isExhausted = false
  #cancelBacklog: (() => void) | undefined

  /** Starts listening. Throws with the errno (EADDRINUSE, EACCES), and leaves nothing open in that case. */
  constructor(options: TcpListenerOptions) {
    this.#options = options
    const fd = openPortSocket(options, 'tcp', openTcpListener)
    try {
      options.tools.calls.tuneListener(fd)
      listen(fd, backlog)
      if (!options.hasBacklog && !this.#watch(fd))
        throw new CodedError('unavailable', 'the kernel cannot watch any more sockets')
    } catch (error) {
      forgetSocket(fd)
      closeFd(fd)
      throw error
    }
    this.#fd = fd
    if (options.hasBacklog) this.#startLate(fd)
  }

  /** Stops listening. Clients that were already accepted are not affected. */
  close(): void {
    const fd = this.#fd
    if (fd === undefined) return
    this.#unwatch(fd)
    this.#fd = undefined
    forgetSocket(fd)
    closeFd(fd)
  }

  #startLate(listener: number): void {
    this.#cancelBacklog = workOffBacklog(
      () => this.#accept(listener, acceptsPerBacklogStep) !== 'more',
      () => this.#resume(listener),
    )
  }

  #resume(listener: number): void {
    if (!this.#watch(listener)) this.#resumeLater(listener)
  }

  #watch(listener: number): boolean {
    const onReady = (): void => this.#acceptAll(listener)
    this.#isWatched = this.#options.tools.poller.add(listener, EPOLLIN, { onReady })
    return this.#isWatched
  }

  #unwatch(listener: number): void {
    if (this.#isWatched) this.#options.tools.poller.remove(listener)
    this.#isWatched = false
    this.#cancelBacklog?.()
    clearTimeout(this.#paused)
    this.#paused = undefined
  }

  #acceptAll(listener: number): void {
    if (this.#accept(listener, acceptsPerTurn) === 'exhausted') this.#pause(listener)
  }

  #accept(listener: number, countMax: number): 'empty' | 'more' | 'exhausted' {
    const { tools, onClient } = this.#options
    for (let count = 0; count < countMax && this.#fd === listener; count++) {
      const fd = tools.calls.accept(listener)
      if (fd < 0 && exhaustedResults.has(fd)) return 'exhausted'
      if (this.#isExhausted) this.#setExhausted(false)
      if (fd === -EAGAIN) return 'empty'
      // Any other error concerns a single client that has already disconnected.
      if (fd >= 0) onClient(fd, tools.calls.peer())
    }
    return 'more'
  }

  /**
   * Removes the socket from the poller for a while, because epoll would keep reporting clients that
   * cannot be accepted.
   */
  #pause(listener: number): void {
    if (this.#paused !== undefined) return
    this.#unwatch(listener)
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
