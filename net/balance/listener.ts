// The listening socket of a published TCP port. Clients are accepted in callbacks of the poller.
// Accepting pauses while the process has no free file descriptors. The socket can be lent to the
// web thread, which then accepts the clients instead. Around a restart of the agent, the socket is
// open but no clients are accepted (kept-sockets.ts).

import { CodedError, hasCode } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import { addSocketUser, forgetSocket, servingPhase } from '../linux/sockets/kept-sockets.ts'
import { copyDescriptor, listen, openTcpListener } from '../linux/sockets/socket.ts'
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
  /** Called when the socket can be lent, if that was not possible from the start. */
  readonly onLendable: () => void
}

export class TcpListener {
  readonly #options: TcpListenerOptions
  /** Undefined after `close`. */
  #fd: number | undefined
  #paused: NodeJS.Timeout | undefined
  #isWatched = false
  #isExhausted = false
  #isLent = false
  #cancelBacklog: (() => void) | undefined
  readonly #removeUser: () => void

  /** Starts listening. Throws with the errno (EADDRINUSE, EACCES), and leaves nothing open in that case. */
  constructor(options: TcpListenerOptions) {
    this.#options = options
    const fd = openPortSocket(options, 'tcp', openTcpListener)
    try {
      options.tools.calls.tuneListener(fd)
      listen(fd, backlog)
      if (servingPhase() === 'serving' && !this.#watch(fd))
        throw new CodedError('unavailable', 'the kernel cannot watch any more sockets')
    } catch (error) {
      forgetSocket(fd)
      closeFd(fd)
      throw error
    }
    this.#fd = fd
    this.#removeUser = addSocketUser({
      start: (hasBacklog) => {
        if (hasBacklog) this.#startLate(fd)
      },
      stop: () => this.#unwatch(fd),
    })
  }

  /** Stops listening. Clients that were already accepted are not affected. */
  close(): void {
    const fd = this.#fd
    if (fd === undefined) return
    this.#unwatch(fd)
    this.#fd = undefined
    this.#removeUser()
    forgetSocket(fd)
    closeFd(fd)
  }

  /**
   * Lends the listening socket to another thread. Stops accepting clients here, and returns a
   * duplicate of the descriptor, which the caller must close. Returns undefined and changes nothing
   * if the listener is closed, already lent or not accepting, or if no descriptor is free.
   */
  lend(): number | undefined {
    if (this.#fd === undefined || this.#isLent || servingPhase() !== 'serving') return undefined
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
    if (servingPhase() === 'serving') this.#resume(fd)
  }

  #startLate(listener: number): void {
    this.#cancelBacklog = workOffBacklog(
      () => this.#accept(listener, acceptsPerBacklogStep) !== 'more',
      () => this.#resume(listener),
    )
    this.#options.onLendable()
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
