// A tunnel relay: one end of a client's connection whose task runs on another node. It joins a socket,
// here the client's, there the task's, with a stream of the tunnel between the two nodes.
//
//   socket ==read==> frame ..tunnel.. frame ==send==> socket        credit in the other direction
//                                     |
//                                     +--> backlog while the socket is full; no credit meanwhile
//
// What TCP says goes through as with a task of this node (fast-relay.ts): an end as an end, a reset as
// a reset. A draining task asks the client's side to end, which alone knows whether the client has
// just spoken.

import { EAGAIN } from '../../linux/constants.ts'
import {
  EPOLLERR,
  EPOLLET,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
} from '../../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../../linux/sockets/poller.ts'
import { bufferBytes } from '../../linux/sockets/socket-calls.ts'
import { type ClientFlow, noteAnswer, noteBreak, type TaskBackend } from '../backend.ts'
import type { RelayTools } from '../fast-relay.ts'
import { type IngressTunnel, type TunnelStreamUser, windowBytesMin } from './tunnel.ts'
import { frame } from './tunnel-frame.ts'

const allEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
const endEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR
/** Read by one client before the others have their turn. */
const turnBytesMax = 512 * 1024

export interface TunnelRelayPlan {
  readonly tools: RelayTools
  readonly tunnel: IngressTunnel
  readonly id: number
  /** The relay's from now on. */
  readonly fd: number
  /** The socket is the client's, not the task's. */
  readonly isClient: boolean
  readonly clientAddress: string
  readonly backend: TaskBackend
  readonly nowMs: () => number
  readonly onClosed: (relay: TunnelRelay) => void
  /**
   * The socket is one of a pair with the web thread behind it, which knows better than silence when a task may go. A pair
   * has no reset: this takes the descriptor in place of one.
   */
  readonly resetPair?: () => void
}

export class TunnelRelay implements ClientFlow, PolledDescriptor, TunnelStreamUser {
  readonly clientAddress: string
  readonly backend: TaskBackend
  readonly #plan: TunnelRelayPlan
  readonly #backlog = new Backlog()
  #activeAtMs: number
  #isAwaited = false
  #hasAnswered = false
  #isOpen = true
  /** What we may send, and what we let the other side send. */
  #credit = windowBytesMin
  #windowBytes = windowBytesMin
  /** Taken by the socket, and not given back as credit yet. */
  #ungrantedBytes = 0
  /** Something may be there to be read, but there is no credit, or no room on the tunnel. */
  #isPaused = false
  #isWaiting = false
  /** The last read took all there was. */
  #isLight = true
  /** The socket is full. */
  #isBlocked = false
  #isEnding = false
  /** The socket's peer has ended; the tunnel's has. */
  #hasEnded = false
  #hasTunnelEnded = false
  /** That end was passed on. */
  #isShut = false
  /** All is over when the backlog is empty. */
  #isClosing = false

  constructor(plan: TunnelRelayPlan) {
    this.#plan = plan
    this.clientAddress = plan.clientAddress
    this.backend = plan.backend
    this.#activeAtMs = plan.nowMs()
  }

  /** Begins. `head` goes ahead of what the socket says; it is shorter than the first window. */
  start(head?: Uint8Array): void {
    const { tunnel, id, fd, tools } = this.#plan
    tunnel.use(id, this)
    if (head !== undefined) {
      tunnel.write(frame.data, id, head)
      this.#credit -= head.length
    }
    // The tunnel may just have been lost.
    if (this.#isOpen && !tools.poller.add(fd, allEvents, this)) this.destroy()
  }

  get isSilent(): boolean {
    return !this.#isAwaited && !this.#hasAnswered
  }

  activeAtMs(): number {
    return this.#activeAtMs
  }

  isAwaited(): boolean {
    return this.#isAwaited
  }

  end(): void {
    const { tunnel, id, isClient } = this.#plan
    if (!isClient) return tunnel.send(frame.drain, id)
    const wasAwaited = this.#isAwaited
    this.#endSilent(wasAwaited)
  }

  destroy(): void {
    if (!this.#isOpen) return
    this.#close(true)
    this.#plan.tunnel.send(frame.reset, this.#plan.id)
  }

  onReady(_fd: number, events: number): void {
    // After its end nothing is read from a side that would tell of its break.
    if ((events & EPOLLERR) !== 0 && this.#hasEnded) return this.#break()
    if ((events & endEvents) !== 0) this.#isEnding = true
    if ((events & EPOLLOUT) !== 0 && this.#isBlocked) {
      this.#isBlocked = false
      this.#flush()
    }
    if ((events & (EPOLLIN | endEvents)) !== 0) this.#pump()
  }

  onFrame(type: number, at: number, length: number): void {
    const { tunnel, isClient } = this.#plan
    switch (type) {
      case frame.data:
        return this.#receive(at, length)
      case frame.end:
        if (isClient) this.#noteTaskGone(this.#hasEnded || this.#isEnding)
        this.#hasTunnelEnded = true
        return this.#shutWhenEmpty()
      case frame.reset:
        if (isClient) this.#noteTaskGone(false)
        return this.#close(true)
      case frame.credit:
        if (length !== 4) return tunnel.breakOff('gives credit that is no number')
        this.#credit += tunnel.input.view.getUint32(at)
        if (this.#credit > 2 ** 31) return tunnel.breakOff('gives too much credit')
        return this.#resume()
      case frame.drain:
        if (isClient && this.#plan.resetPair === undefined) this.#endSilent(false)
        return
      case frame.close:
        this.#isClosing = true
        return this.#shutWhenEmpty()
      default:
    }
  }

  onRoom(): void {
    this.#isWaiting = false
    this.#isPaused = false
    this.#pump(true)
  }

  onLost(): void {
    if (this.#plan.isClient) this.#noteTaskGone(false)
    this.#close(true)
  }

  // From the socket to the tunnel

  #resume(): void {
    if (!this.#isPaused) return
    this.#isPaused = false
    this.#pump()
  }

  /** Reads until there is nothing, no credit, no room, or others must have their turn. */
  #pump(isOnePiece = false): void {
    const { tunnel, fd, id, tools } = this.#plan
    for (let moved = 0; moved < turnBytesMax; ) {
      if (!this.#isOpen || this.#hasEnded) return
      const room = this.#credit === 0 ? 0 : tunnel.roomFor(this.#credit, this.#isLight)
      if (room === 0 || (isOnePiece && moved > 0)) return this.#pause()
      const read = tunnel.readFrom(fd, id, room)
      if (read === 0) return this.#passEnd()
      if (read < 0) return read === -EAGAIN ? undefined : this.#break()
      moved += read
      this.#credit -= read
      this.#isLight = read < room
      this.#note(read, this.#plan.isClient)
      // A short read has taken all there was, unless it was the last one.
      if (read < room && !this.#isEnding) return
    }
    tools.poller.again(() => this.#pump())
  }

  #pause(): void {
    this.#isPaused = true
    if (this.#credit === 0 || this.#isWaiting) return
    this.#isWaiting = true
    this.#plan.tunnel.waitForRoom(this)
  }

  #passEnd(): void {
    const { tunnel, id, isClient } = this.#plan
    this.#hasEnded = true
    if (!isClient) this.#noteTaskGone(this.#hasTunnelEnded)
    tunnel.send(frame.end, id)
    if (this.#isShut) this.#close(false)
  }

  // From the tunnel to the socket

  #receive(at: number, length: number): void {
    const { tunnel, fd, tools, isClient } = this.#plan
    if (this.#hasTunnelEnded) return tunnel.breakOff('sends data after its end')
    if (this.#backlog.length + this.#ungrantedBytes + length > this.#windowBytes) {
      return tunnel.breakOff(`sends more than the ${this.#windowBytes} bytes of its window`)
    }
    this.#note(length, !isClient)
    let sent = 0
    if (!this.#isBlocked && this.#backlog.length === 0) {
      sent = tools.calls.sendFrom(fd, tunnel.input.locate(at), length)
      if (sent < 0 && sent !== -EAGAIN) return this.#break()
    }
    sent = Math.max(0, sent)
    if (sent < length) {
      this.#isBlocked = true
      this.#backlog.push(tunnel.input.bytes.subarray(at + sent, at + length))
    }
    this.#grantCredit(sent)
  }

  /** Gives the socket what it has not taken yet. */
  #flush(): void {
    const { fd, tools } = this.#plan
    while (this.#backlog.length > 0) {
      const next = this.#backlog.next(bufferBytes)
      const sent = tools.calls.send(fd, next)
      if (sent < 0 && sent !== -EAGAIN) return this.#break()
      const count = Math.max(0, sent)
      this.#backlog.drop(count)
      this.#grantCredit(count)
      if (count < next.length) {
        this.#isBlocked = true
        return
      }
    }
    this.#shutWhenEmpty()
  }

  /**
   * Gives credit for what the socket has taken. One that has taken all may be quicker than the tunnel:
   * it gets a larger window, as long as there is any to be had.
   */
  #grantCredit(bytes: number): void {
    const { tunnel, id } = this.#plan
    this.#ungrantedBytes += bytes
    if (this.#ungrantedBytes < this.#windowBytes / 2 || this.#hasTunnelEnded) return
    let more = this.#ungrantedBytes
    this.#ungrantedBytes = 0
    if (this.#backlog.length === 0 && tunnel.widen(this.#windowBytes)) {
      more += this.#windowBytes
      this.#windowBytes *= 2
    }
    tunnel.credit(id, more)
  }

  /** Passes an end on when all before it has left; when both have ended, all is over. */
  #shutWhenEmpty(): void {
    if (!this.#isOpen || this.#backlog.length > 0) return
    if (this.#isClosing) return this.#close(false)
    if (!this.#hasTunnelEnded || this.#isShut) return
    this.#isShut = true
    if (this.#hasEnded) this.#close(false)
    else this.#plan.tools.calls.end(this.#plan.fd)
  }

  // Both

  /** Ends a client that is silent: on a busy machine it may have spoken, and nobody has read it yet. */
  #endSilent(mayBeAwaited: boolean): void {
    const { tunnel, id } = this.#plan
    this.#pump()
    if (!this.#isOpen || (this.#isAwaited && !mayBeAwaited)) return
    // Who has not read all yet is waited for; the caller will ask again.
    if (this.#isBlocked || this.#isPaused) return
    tunnel.send(frame.close, id)
    this.#close(false)
  }

  #note(bytes: number, isUp: boolean): void {
    this.#activeAtMs = this.#plan.nowMs()
    this.#isAwaited = isUp
    if (!isUp && !this.#hasAnswered) {
      this.#hasAnswered = true
      noteAnswer(this.backend)
    }
    if (isUp) this.backend.bytesIn += bytes
    else this.backend.bytesOut += bytes
  }

  /** The socket broke: to the other side it must not look like a good end. */
  #break(): void {
    if (!this.#plan.isClient) this.#noteTaskGone(false)
    this.destroy()
  }

  /** A task that takes connections and breaks them off is to be left alone for a while. */
  #noteTaskGone(hasClientEnded: boolean): void {
    // Who has ended too may have wanted no answer.
    const isBreak = this.#isAwaited && !this.#hasAnswered && !hasClientEnded
    if (isBreak) noteBreak(this.backend, this.#plan.nowMs())
    this.#hasAnswered = true
  }

  #close(isBroken: boolean): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { fd, id, tunnel, tools, resetPair } = this.#plan
    tools.poller.forget(fd)
    if (!isBroken) tools.calls.close(fd)
    else if (resetPair === undefined) tools.calls.reset(fd)
    else resetPair()
    tunnel.widen(windowBytesMin - this.#windowBytes)
    tunnel.drop(id)
    this.#backlog.drop(this.#backlog.length)
    this.#plan.onClosed(this)
  }
}

/** Bytes that wait for a socket: one buffer, so that a byte does not cost an object. */
class Backlog {
  #bytes = new Uint8Array(0)
  #from = 0
  #to = 0

  get length(): number {
    return this.#to - this.#from
  }

  push(more: Uint8Array): void {
    if (this.#to + more.length > this.#bytes.length) {
      const rest = this.#bytes.subarray(this.#from, this.#to)
      const needed = rest.length + more.length
      // Room that is left by what has gone is used again, unless it would be used up at once.
      const isRoomy = needed * 2 <= this.#bytes.length
      if (isRoomy) this.#bytes.copyWithin(0, this.#from, this.#to)
      else {
        const larger = new Uint8Array(needed * 2)
        larger.set(rest)
        this.#bytes = larger
      }
      this.#from = 0
      this.#to = rest.length
    }
    this.#bytes.set(more, this.#to)
    this.#to += more.length
  }

  next(bytesMax: number): Uint8Array {
    return this.#bytes.subarray(this.#from, Math.min(this.#to, this.#from + bytesMax))
  }

  drop(count: number): void {
    this.#from += count
    if (this.#from < this.#to) return
    this.#bytes = new Uint8Array(0)
    this.#from = 0
    this.#to = 0
  }
}
