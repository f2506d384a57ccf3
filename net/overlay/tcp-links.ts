// Dials, accepts, flushes and closes the data plane's TCP connections. path-manager.ts decides how
// each connection is used.

import { EPOLLIN, EPOLLOUT, type Epoll } from '../linux/sockets/epoll.ts'
import { remoteAddress } from '../linux/sockets/socket.ts'
import { connectError, dialStream, tuneStream } from '../linux/sockets/stream-socket.ts'
import { closeFd, hasErrno } from '../native/ffi.ts'
import type { Inbound } from './inbound.ts'
import type { OverlayPeer, PeerLink } from './peer.ts'
import { TcpLink } from './tcp-link.ts'
import { tcpGreeting } from './wire.ts'

/**
 * The maximum number of accepted connections that are not authenticated yet, and the time limit for
 * their authentication.
 */
const unidentifiedMax = 64
const unidentifiedMsMax = 10_000
const idleMs = 60_000
const dialMs = 5_000
/** The maximum number of reads from one connection before other descriptors are served. */
const readsPerTurn = 4
/**
 * How long a congested TCP connection is allowed to pause all other overlay traffic.
 * `congestedMsMax` applies if the connection is the main path to a peer. `bulkCongestedMsMax`
 * applies if it carries only bulk transfers.
 */
const congestedMsMax = 50
const bulkCongestedMsMax = 2

export interface TcpLinksOptions {
  readonly epoll: Epoll
  readonly inbound: () => Inbound
  /** Called when a dialed connection is established. */
  readonly onOpened: (link: PeerLink, nowMs: number) => void
  readonly onClosed: (link: PeerLink) => void
}

export class TcpLinks {
  readonly #options: TcpLinksOptions
  readonly #byFd = new Map<number, PeerLink>()
  readonly #byNumber = new Map<number, PeerLink>()
  #lastNumber = 0

  constructor(options: TcpLinksOptions) {
    this.#options = options
  }

  /**
   * Returns the TCP connection with this number. Unlike file descriptors, these numbers are never
   * reused.
   */
  get(number: number): PeerLink | undefined {
    return this.#byNumber.get(number)
  }

  /**
   * Starts connecting to the peer. Returns undefined if the address is unreachable from this node.
   */
  dial(
    peer: OverlayPeer,
    to: { readonly host: string; readonly port: number },
    nowMs: number,
  ): PeerLink | undefined {
    try {
      const link = this.#add(dialStream(to), { host: to.host, isOpening: true, nowMs })
      link.write(tcpGreeting)
      link.peer = peer
      return link
    } catch {
      return undefined
    }
  }

  /**
   * Takes over a connection that was accepted on the cluster port. `head` holds the bytes that were
   * already read.
   */
  adopt(fd: number, head: Uint8Array, nowMs: number): void {
    tuneStream(fd)
    this.#expireUnidentified(nowMs)
    const link = this.#add(fd, { host: hostOf(fd), isOpening: false, nowMs })
    link.prepend(head)
    link.takeUnits((at, length) => this.#takeUnit(link, at, length))
  }

  /**
   * Registers a socket with epoll. If that fails, closes the socket and throws the system error.
   */
  #add(
    fd: number,
    options: { readonly host: string; readonly isOpening: boolean; readonly nowMs: number },
  ): PeerLink {
    try {
      this.#options.epoll.add(fd, options.isOpening ? EPOLLIN | EPOLLOUT : EPOLLIN)
    } catch (error) {
      closeFd(fd)
      throw error
    }
    const link = new TcpLink<OverlayPeer>({ fd, number: ++this.#lastNumber, ...options })
    this.#byFd.set(fd, link)
    this.#byNumber.set(link.number, link)
    link.isBlocked = options.isOpening
    return link
  }

  /**
   * Handles the epoll events of a descriptor. A descriptor that is not one of the data plane's TCP
   * connections is ignored.
   */
  serve(fd: number, events: number, nowMs: number): void {
    const link = this.#byFd.get(fd)
    if (link === undefined) return
    if (link.isOpening) {
      if (connectError(fd) !== 0) return this.end(link)
      link.isOpening = false
      this.#options.onOpened(link, nowMs)
    }
    if ((events & ~EPOLLOUT) !== 0) {
      for (let turn = 0; turn < readsPerTurn; turn++) {
        if (!link.receive((at, length) => this.#takeUnit(link, at, length))) break
      }
      this.#options.inbound().flush()
    }
    if (link.peer !== undefined) link.receivedMs = nowMs
    this.#flush(link)
  }

  #takeUnit(link: PeerLink, at: number, length: number): void {
    const origin = { type: 'tcp', link } as const
    this.#options.inbound().take({ memory: link.memory, at, length, origin })
  }

  /** Sends the queued data of all links. */
  flush(): void {
    if (this.#byFd.size === 0) return
    for (const link of this.#byFd.values())
      if (link.waiting > 0 && !link.isBlocked) this.#flush(link)
  }

  #flush(link: PeerLink): void {
    const isEmpty = link.flush()
    if (link.isBroken) return this.end(link)
    if (isEmpty === !link.isBlocked) return
    link.isBlocked = !isEmpty
    this.#options.epoll.change(link.fd, isEmpty ? EPOLLIN : EPOLLIN | EPOLLOUT)
  }

  /**
   * Reports whether the send queue of any TCP connection is above its high-water mark. Connections
   * that have been congested for too long are ignored.
   */
  isCongested(nowMs: number): boolean {
    let isAny = false
    for (const link of this.#byFd.values()) {
      if (!link.isOverMark) link.congestedSinceMs = undefined
      else {
        link.congestedSinceMs ??= nowMs
        const isPath = link.peer?.path?.type === 'tcp'
        const msMax = isPath ? congestedMsMax : bulkCongestedMsMax
        if (nowMs - link.congestedSinceMs < msMax) isAny = true
      }
    }
    return isAny
  }

  /** Closes the links that are idle or that failed to connect in time. */
  expire(nowMs: number): void {
    for (const link of [...this.#byFd.values()]) {
      const isIdle = nowMs - link.receivedMs > idleMs && link.peer?.path?.type !== 'tcp'
      if (isIdle || (link.isOpening && nowMs - link.createdMs > dialMs)) this.end(link)
    }
    this.#expireUnidentified(nowMs)
  }

  #expireUnidentified(nowMs: number): void {
    const unidentified = [...this.#byFd.values()].filter((link) => link.peer === undefined)
    for (const [index, link] of unidentified.entries()) {
      const isTooMany = index < unidentified.length - unidentifiedMax
      if (isTooMany || nowMs - link.createdMs > unidentifiedMsMax) this.end(link)
    }
  }

  end(link: PeerLink): void {
    if (this.#byFd.get(link.fd) !== link) return
    this.#options.epoll.remove(link.fd)
    this.#byFd.delete(link.fd)
    this.#byNumber.delete(link.number)
    link.close()
    this.#options.onClosed(link)
  }

  close(): void {
    for (const link of [...this.#byFd.values()]) this.end(link)
  }
}

/** Returns the remote IP address, or an empty string if the socket is already disconnected. */
function hostOf(fd: number): string {
  try {
    return remoteAddress(fd).host
  } catch (error) {
    if (!hasErrno(error, 'ENOTCONN')) throw error
    return ''
  }
}
