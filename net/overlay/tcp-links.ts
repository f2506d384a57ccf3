// The TCP connections of the data plane: dialing, accepting, their queues, their end. Which peer uses one,
// and for what, is left to path-manager.ts.

import { EPOLLIN, EPOLLOUT, type Epoll } from '../linux/sockets/epoll.ts'
import { remoteAddress } from '../linux/sockets/socket.ts'
import { connectError, dialStream, tuneStream } from '../linux/sockets/stream-socket.ts'
import { closeFd, hasErrno } from '../native/ffi.ts'
import type { Inbound } from './inbound.ts'
import type { OverlayPeer, PeerLink } from './peer.ts'
import { TcpLink } from './tcp-link.ts'
import { tcpGreeting } from './wire.ts'

/** Accepted connections that have not shown yet whose they are, and how long they may take. */
const unidentifiedMax = 64
const unidentifiedMsMax = 10_000
const idleMs = 60_000
const dialMs = 5_000
/** Reads of one connection before the others have their turn. */
const readsPerTurn = 4
/** How long a full connection may hold up all others: one that is its peer's path, one beside UDP. */
const congestedMsMax = 50
const bulkCongestedMsMax = 2

export interface TcpLinksOptions {
  readonly epoll: Epoll
  readonly inbound: () => Inbound
  /** A connection that we have dialed stands. */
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

  /** By its number, which never comes twice, as descriptors do. */
  get(number: number): PeerLink | undefined {
    return this.#byNumber.get(number)
  }

  /** A connection under way to the peer; undefined where it cannot be reached from here. */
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

  /** Takes a connection that the one port has accepted; `head` is what was read of it. */
  adopt(fd: number, head: Uint8Array, nowMs: number): void {
    tuneStream(fd)
    this.#expireUnidentified(nowMs)
    const link = this.#add(fd, { host: hostOf(fd), isOpening: false, nowMs })
    link.prepend(head)
    link.takeUnits((at, length) => this.#takeUnit(link, at, length))
  }

  /** Throws with the errno where it cannot be watched; it is closed then. */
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

  /** Serves a descriptor that epoll reports; one of somebody else is passed over. */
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

  /** Sends what waits on all of them. */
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

  /** True while a connection's queue is over its mark, but for those that have been so for long. */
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

  /** Ends those that are idle, or do not come to stand. */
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

/** Who is at the other end; nobody any more, perhaps. */
function hostOf(fd: number): string {
  try {
    return remoteAddress(fd).host
  } catch (error) {
    if (!hasErrno(error, 'ENOTCONN')) throw error
    return ''
  }
}
