// One end of a connection whose task runs on another node. The relay connects a stream of the
// tunnel to a socket. On one node this is the client's socket, and on the other node it is the
// task's socket.
//
//   socket ==read==> frame ..tunnel.. frame ==send==> socket        credit in the other direction
//                                     |
//                                     +--> backlog while the socket is full; no credit meanwhile
//
// Half-closes and resets are forwarded as in fast-relay.ts. To drain a task, the task's node asks
// the client's node to close the connection, because only the client's node knows whether the
// client has just sent something.

import { EAGAIN, EPIPE } from '../../linux/constants.ts'
import {
  EPOLLERR,
  EPOLLET,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
  pairEvents,
} from '../../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../../linux/sockets/poller.ts'
import { bufferBytes } from '../../linux/sockets/socket-calls.ts'
import { noteBuffer } from '../../native/gc-pressure.ts'
import { type ClientFlow, FlowMeter, type TaskBackend } from '../backend.ts'
import { TimedLinger } from '../linger.ts'
import type { RelayTools } from '../relay-tools.ts'
import { type IngressTunnel, type TunnelStreamUser, windowBytesMin } from './tunnel.ts'
import { frame } from './tunnel-frame.ts'

const allEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
const endEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR
/** The number of bytes that are read from one socket before other descriptors are served. */
const turnBytesMax = 512 * 1024

export interface TunnelRelayPlan {
  readonly tools: RelayTools
  readonly tunnel: IngressTunnel
  readonly id: number
  /** The relay takes ownership of this descriptor. */
  readonly fd: number
  /** True if the socket leads to the client, and false if it leads to the task. */
  readonly isClient: boolean
  readonly clientAddress: string
  readonly backend: TaskBackend
  readonly nowMs: () => number
  readonly onClosed: (relay: TunnelRelay) => void
  /**
   * Present if the socket belongs to a socket pair whose other end is in the web proxy. In that
   * case the web proxy, not this relay, decides when to stop using a draining task. A socket pair
   * cannot be reset, so the relay calls this function instead of resetting the socket. The function
   * takes ownership of the descriptor.
   */
  readonly resetPair?: () => void
}

export class TunnelRelay
  extends FlowMeter
  implements ClientFlow, PolledDescriptor, TunnelStreamUser
{
  readonly clientAddress: string
  readonly #plan: TunnelRelayPlan
  readonly #backlog = new Backlog()
  #isOpen = true
  /**
   * Flow control: `#credit` limits the bytes that this node can send, and `#windowBytes` limits the
   * bytes that the other node can send.
   */
  #credit = windowBytesMin
  #windowBytes = windowBytesMin
  /**
   * The number of bytes that were written to the socket, but for which the other node has not yet
   * received new flow control credit.
   */
  #ungrantedBytes = 0
  /**
   * True while reading from the socket is paused, because the stream has no flow control credit or
   * the tunnel's buffer is full.
   */
  #isPaused = false
  #isWaiting = false
  /** The last read emptied the socket. */
  #isLight = true
  /** True while the socket's send buffer is full. */
  #isBlocked = false
  #isEnding = false
  /**
   * `#hasEnded` is true after the socket's peer has half-closed. `#hasTunnelEnded` is true after a
   * half-close has arrived through the tunnel.
   */
  #hasEnded = false
  #hasTunnelEnded = false
  /** The tunnel's half-close has been forwarded to the socket. */
  #isShut = false
  /** If true, the relay closes as soon as all buffered data has been written to the socket. */
  #isClosing = false
  /** The side that has failed. The relay then only delivers the data that this side has sent. */
  #failed: 'socket' | 'stream' | undefined
  /** True if the socket has failed without a half-close. */
  #isCutOff = false
  #linger: TimedLinger | undefined

  constructor(plan: TunnelRelayPlan) {
    super(plan.backend, plan.nowMs)
    this.#plan = plan
    this.clientAddress = plan.clientAddress
  }

  /**
   * Starts relaying. `head` is sent before the socket's data, and must be smaller than the initial
   * flow control window.
   */
  start(head?: Uint8Array): void {
    const { tunnel, id, fd, tools } = this.#plan
    tunnel.use(id, this)
    if (head !== undefined) {
      tunnel.write(frame.data, id, head)
      this.#credit -= head.length
    }
    // The relay may already be closed at this point, because the tunnel may just have failed.
    if (this.#isOpen && !tools.poller.add(fd, this.#events, this)) this.destroy()
  }

  get #events(): number {
    return this.#plan.resetPair === undefined || this.#isBlocked ? allEvents : pairEvents
  }

  #setBlocked(isBlocked: boolean): void {
    const before = this.#events
    this.#isBlocked = isBlocked
    if (this.#isOpen && this.#events !== before)
      this.#plan.tools.poller.change(this.#plan.fd, this.#events)
  }

  end(): void {
    const { tunnel, id, isClient } = this.#plan
    if (this.#failed !== undefined) return
    if (!isClient) return tunnel.send(frame.drain, id)
    this.#endSilent(this.isAwaited())
  }

  destroy(): void {
    if (!this.#isOpen) return
    this.#close(true)
    this.#plan.tunnel.send(frame.reset, this.#plan.id)
  }

  onReady(_fd: number, events: number): void {
    if ((events & EPOLLERR) !== 0) return this.#break(-EPIPE)
    if ((events & endEvents) !== 0) this.#isEnding = true
    if ((events & EPOLLOUT) !== 0 && this.#isBlocked) {
      this.#setBlocked(false)
      this.#flush()
    }
    if ((events & (EPOLLIN | endEvents)) !== 0) this.#pump()
  }

  onFrame(type: number, at: number, length: number): void {
    const { tunnel, isClient } = this.#plan
    if (this.#failed === 'stream') return
    switch (type) {
      case frame.data:
        return this.#receive(at, length)
      case frame.end:
        if (isClient) this.noteTaskGone(this.#hasEnded || this.#isEnding)
        this.#hasTunnelEnded = true
        return this.#shutWhenEmpty()
      case frame.reset:
        return this.onLost()
      case frame.credit:
        if (length !== 4) return tunnel.closeForViolation('sent a malformed credit frame')
        this.#credit += tunnel.input.view.getUint32(at)
        if (this.#credit > 2 ** 31) return tunnel.closeForViolation('granted too much credit')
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

  /** Handles a failure of the stream. The socket receives the backlog, and is then reset. */
  onLost(): void {
    const { fd, isClient, resetPair } = this.#plan
    if (!this.#isOpen || this.#failed === 'stream') return
    if (isClient) this.noteTaskGone(false)
    if (this.#failed === 'socket') return this.#close(true)
    this.#failed = 'stream'
    const isPair = resetPair !== undefined
    const plan = {
      fd: isPair ? undefined : fd,
      // The web proxy closes a socket pair when it has read the half-close.
      isFlushed: () => this.#backlog.length === 0 && !(isPair && this.#hasTunnelEnded),
      mayUpload: () => isClient && !isPair && this.hasResponded && !this.#hasEnded,
    }
    this.#linger = new TimedLinger(plan, () => this.#close(true))
    this.#pump()
    this.#linger.check()
  }

  // From the socket to the tunnel

  #resume(): void {
    if (!this.#isPaused) return
    this.#isPaused = false
    this.#pump()
  }

  /**
   * Reads until the socket is empty, the credit is used up, the tunnel is full, or `turnBytesMax`
   * is reached.
   */
  #pump(isOnePiece = false): void {
    const { tunnel, fd, id, tools } = this.#plan
    for (let moved = 0; moved < turnBytesMax; ) {
      if (!this.#isOpen || this.#hasEnded) return
      if (this.#failed === 'stream') return this.#discard()
      const room = this.#credit === 0 ? 0 : tunnel.roomFor(this.#credit, this.#isLight)
      if (room === 0 || (isOnePiece && moved > 0)) return this.#pause()
      const read = tunnel.readFrom(fd, id, room)
      if (read === 0) return this.#passEnd()
      if (read < 0) return read === -EAGAIN ? undefined : this.#breakReading(read)
      moved += read
      this.#linger?.noteProgress()
      this.#credit -= read
      this.#isLight = read < room
      this.noteBytes(read, this.#plan.isClient)
      // A read that returns fewer bytes than requested has emptied the socket. Another read is
      // needed only if epoll has reported the end of the stream.
      if (read < room && !this.#isEnding) return
    }
    tools.poller.again(() => this.#pump())
  }

  /** Reads and drops the data that the socket receives after the stream has failed. */
  #discard(): void {
    const { fd, tools } = this.#plan
    const read = tools.calls.read(fd)
    if (read === -EAGAIN) return
    if (read < 0) return this.#close(true)
    if (read === 0) {
      this.#hasEnded = true
      if (this.#isShut) this.#close(false)
      return
    }
    this.#linger?.noteDiscarded()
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
    if (!isClient) this.noteTaskGone(this.#hasTunnelEnded && !this.#isCutOff)
    if (!this.#isCutOff) tunnel.send(frame.end, id)
    if (this.#failed === 'socket') this.destroy()
    else if (this.#isShut) this.#close(false)
  }

  // From the tunnel to the socket

  #receive(at: number, length: number): void {
    const { tunnel, fd, tools, isClient } = this.#plan
    if (this.#hasTunnelEnded)
      return tunnel.closeForViolation('sent data after closing its side of the stream')
    if (this.#backlog.length + this.#ungrantedBytes + length > this.#windowBytes) {
      return tunnel.closeForViolation(`sent more than its window of ${this.#windowBytes} bytes`)
    }
    // Discarded data is credited too, so that a client can finish its upload and start to read.
    if (this.#failed === 'socket') return this.#grantCredit(length)
    this.noteBytes(length, !isClient)
    let sent = 0
    if (!this.#isBlocked && this.#backlog.length === 0) {
      sent = tools.calls.sendFrom(fd, tunnel.input.locate(at), length)
      if (sent < 0 && sent !== -EAGAIN) {
        this.#ungrantedBytes += length
        return this.#break(sent)
      }
    }
    sent = Math.max(0, sent)
    if (sent < length) {
      this.#setBlocked(true)
      this.#backlog.push(tunnel.input.bytes.subarray(at + sent, at + length))
    }
    this.#grantCredit(sent)
  }

  /** Sends the backlog to the socket. */
  #flush(): void {
    const { fd, tools } = this.#plan
    while (this.#backlog.length > 0) {
      const next = this.#backlog.next(bufferBytes)
      const sent = tools.calls.send(fd, next)
      if (sent < 0 && sent !== -EAGAIN) return this.#break(sent)
      const count = Math.max(0, sent)
      if (count > 0) this.#linger?.noteProgress()
      this.#backlog.drop(count)
      this.#grantCredit(count)
      if (count < next.length) return this.#setBlocked(true)
    }
    this.#shutWhenEmpty()
  }

  /**
   * Gives the other node flow control credit for the bytes that were written to the socket. If no
   * data is waiting to be written, the flow control window might be the bottleneck, so the window
   * is doubled. The tunnel limits the total size of all windows, and no window grows once that
   * limit is reached.
   */
  #grantCredit(bytes: number): void {
    const { tunnel, id } = this.#plan
    this.#ungrantedBytes += bytes
    if (this.#ungrantedBytes < this.#windowBytes / 2 || this.#hasTunnelEnded) return
    if (!this.#isOpen || this.#failed === 'stream') return
    let more = this.#ungrantedBytes
    this.#ungrantedBytes = 0
    if (this.#backlog.length === 0 && tunnel.widen(this.#windowBytes)) {
      more += this.#windowBytes
      this.#windowBytes *= 2
    }
    tunnel.credit(id, more)
  }

  /** Forwards a half-close once the backlog is empty, and closes the relay when both directions have ended. */
  #shutWhenEmpty(): void {
    if (!this.#isOpen || this.#backlog.length > 0) return
    if (this.#isClosing) return this.#close(false)
    if (!this.#hasTunnelEnded || this.#isShut) return
    this.#isShut = true
    if (this.#hasEnded) this.#close(false)
    else this.#plan.tools.calls.end(this.#plan.fd)
  }

  // Closing

  /**
   * Closes the connection of an idle client. The socket is read first, because on a busy node a
   * client that appears idle may have sent data that is still unread.
   */
  #endSilent(mayBeAwaited: boolean): void {
    const { tunnel, id } = this.#plan
    this.#pump()
    if (!this.#isOpen || (this.isAwaited() && !mayBeAwaited)) return
    // The relay is closed only if all data has been delivered. Otherwise the caller tries again
    // later.
    if (this.#isBlocked || this.#isPaused || this.#failed !== undefined) return
    tunnel.send(frame.close, id)
    this.#close(false)
  }

  /** Handles a failed read. The kernel reports the error only after all data has been read. */
  #breakReading(result: number): void {
    this.#hasEnded = true
    this.#break(result)
  }

  /**
   * Handles a failure of the socket. The stream receives the data that the socket still holds, and
   * is then reset. `result` has the same meaning as in fast-relay.ts.
   */
  #break(result: number): void {
    if (this.#failed === 'stream') return this.#close(true)
    if (this.#hasEnded) {
      if (!this.#plan.isClient) this.noteTaskGone(false)
      return this.destroy()
    }
    this.#failed = 'socket'
    this.#isCutOff ||= result !== -EPIPE
    this.#isEnding = true
    this.#setBlocked(false)
    const plan = { fd: undefined, isFlushed: () => false, mayUpload: () => false }
    this.#linger ??= new TimedLinger(plan, () => this.destroy())
    const discardedBytes = this.#backlog.length
    this.#backlog.drop(discardedBytes)
    this.#grantCredit(discardedBytes)
    this.#pump()
  }

  #close(isBroken: boolean): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { fd, id, tunnel, tools, resetPair } = this.#plan
    this.#linger?.close()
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

/**
 * The bytes that are waiting to be written to a socket. They are kept in a single buffer, which
 * avoids allocating an object for each tiny frame.
 */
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
      // Compact and reuse the buffer, unless the buffer would fill up again immediately.
      const isRoomy = needed * 2 <= this.#bytes.length
      if (isRoomy) this.#bytes.copyWithin(0, this.#from, this.#to)
      else {
        noteBuffer(needed * 2)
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
