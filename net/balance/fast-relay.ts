// The relay between a client and a task on this node. It uses system calls directly.
//
//   client ==read==> buffer ==send==> task        Small transfers take two calls and allocate nothing.
//   client ==splice==> pipe ==splice==> task      The bytes of large transfers stay in the kernel.
//
// The relay preserves TCP semantics: it forwards a half-close as a half-close and a reset as a reset, and it stops
// reading from one side while the other side is full. Epoll is edge-triggered here, so each direction remembers whether
// it is waiting for data, waiting for room, or has ended. A reset is forwarded only after the data that preceded it
// (linger.ts).

import { EAGAIN, EPIPE } from '../linux/constants.ts'
import {
  EPOLLERR,
  EPOLLET,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
} from '../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../linux/sockets/poller.ts'
import { bufferBytes, pipeBytes } from '../linux/sockets/socket-calls.ts'
import { type ClientFlow, FlowMeter, type TaskBackend } from './backend.ts'
import { TimedLinger } from './linger.ts'
import type { Pipe, RelayTools } from './relay-tools.ts'

const allEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
const endEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR
/**
 * The maximum number of bytes that are relayed in one direction before other sockets are served.
 * Relaying this much takes about 0.2 ms.
 */
const turnBytesMax = 512 * 1024
/**
 * After several consecutive reads of at least this size, the relay switches to splice(2) for that
 * direction. It switches back when the reads become small again.
 */
const largeReadBytes = 16 * 1024
const largeReadsMin = 4

/** The state of one direction of a connection. */
class Direction {
  readonly from: number
  readonly to: number
  /** Data that the receiver has not accepted yet is either in `rest` or in `pipe`, which holds `piped` bytes. */
  rest: Uint8Array | undefined
  pipe: Pipe | undefined
  piped = 0
  largeReads = 0
  /** The number of bytes moved since the poller last started to serve this direction. */
  movedBytes = 0
  /**
   * True while the receiving socket's buffer is full. Epoll reports when that socket becomes
   * writable again.
   */
  isBlocked = false
  /**
   * True once epoll has reported the end of the stream. The relay must then keep reading until it
   * reaches the end, even if a read returns fewer bytes than requested.
   */
  isEnding = false
  hasEnded = false
  /** All data has been forwarded, and so has the half-close if there was one. */
  isShut = false
  /** The sender has failed without a half-close, so the end of its data must not look like one. */
  isCutOff = false
  /** The receiver has failed, so the data is read and discarded. */
  isDiscarded = false

  constructor(from: number, to: number) {
    this.from = from
    this.to = to
  }
}

export interface RelayPlan {
  readonly tools: RelayTools
  /** The relay takes ownership of both descriptors. */
  readonly client: number
  readonly task: number
  readonly clientAddress: string
  readonly backend: TaskBackend
  readonly nowMs: () => number
  /** Called after both descriptors have been closed. */
  readonly onClosed: (relay: FastRelay) => void
}

export class FastRelay extends FlowMeter implements ClientFlow, PolledDescriptor {
  readonly clientAddress: string
  readonly #tools: RelayTools
  readonly #onClosed: RelayPlan['onClosed']
  readonly #up: Direction
  readonly #down: Direction
  #isOpen = true
  /** Present after one side has failed. */
  #linger: TimedLinger | undefined

  constructor(plan: RelayPlan) {
    super(plan.backend, plan.nowMs)
    const { client, task } = plan
    this.clientAddress = plan.clientAddress
    this.#tools = plan.tools
    this.#onClosed = plan.onClosed
    this.#up = new Direction(client, task)
    this.#down = new Direction(task, client)
  }

  /** Starts relaying. Resets both sides if the poller cannot watch them. */
  start(): void {
    const { poller } = this.#tools
    const ends = [this.#up.from, this.#up.to]
    if (!ends.every((fd) => poller.add(fd, allEvents, this))) this.destroy()
  }

  end(): void {
    const wasAwaited = this.isAwaited()
    // On a busy node, the client may have sent data that has not been read yet.
    if (!this.#up.isBlocked) this.#pump(this.#up)
    if (!this.#isOpen || this.#linger !== undefined || (this.isAwaited() && !wasAwaited)) return
    // The relay is closed only if all data has been delivered. Otherwise the caller repeats the
    // close request later.
    if (!this.#up.isBlocked && !this.#down.isBlocked) this.#close(false)
  }

  destroy(): void {
    this.#close(true)
  }

  onReady(fd: number, events: number): void {
    const isClient = fd === this.#up.from
    const out = isClient ? this.#up : this.#down
    const into = isClient ? this.#down : this.#up
    if ((events & EPOLLERR) !== 0) return void this.#break(fd, -EPIPE)
    if ((events & endEvents) !== 0) out.isEnding = true
    if ((events & EPOLLOUT) !== 0 && into.isBlocked) {
      into.isBlocked = false
      this.#pump(into)
    }
    if ((events & (EPOLLIN | endEvents)) !== 0 && !out.isBlocked) this.#pump(out)
  }

  /** Moves data until none is left, the receiver is full, or `turnBytesMax` is reached. */
  #pump(direction: Direction): void {
    direction.movedBytes = 0
    while (direction.movedBytes < turnBytesMax && this.#isOpen) {
      if (!this.#flush(direction)) return
      if (direction.hasEnded) return this.#shut(direction)
      const isMore =
        direction.largeReads >= largeReadsMin
          ? this.#spliceOnce(direction)
          : this.#copyOnce(direction)
      if (!isMore) return
    }
    if (this.#isOpen) this.#tools.poller.again(() => this.#pump(direction))
  }

  /** Sends the pending data, and returns true if the receiver has accepted all of it. */
  #flush(direction: Direction): boolean {
    const { calls } = this.#tools
    if (direction.rest !== undefined) {
      const sent = calls.send(direction.to, direction.rest)
      if (sent < 0 && sent !== -EAGAIN) return this.#break(direction.to, sent)
      if (sent < direction.rest.length) {
        if (sent > 0) direction.rest = direction.rest.subarray(sent)
        return this.#block(direction)
      }
      direction.rest = undefined
    }
    while (direction.piped > 0 && direction.pipe !== undefined) {
      const sent = calls.splice(direction.pipe.out, direction.to, direction.piped)
      if (sent === -EAGAIN) return this.#block(direction)
      if (sent <= 0) return this.#break(direction.to, sent)
      direction.piped -= sent
    }
    if (direction.pipe !== undefined) this.#tools.returnPipe(direction.pipe)
    direction.pipe = undefined
    return true
  }

  #block(direction: Direction): false {
    direction.isBlocked = true
    return false
  }

  /** Returns false if no more data is available or the receiver is full. */
  #copyOnce(direction: Direction): boolean {
    const { calls } = this.#tools
    const read = calls.read(direction.from)
    if (read === 0) {
      direction.hasEnded = true
      return true
    }
    if (read < 0) return read === -EAGAIN ? false : this.#breakReading(direction, read)
    if (direction.isDiscarded) {
      direction.movedBytes += read
      this.#linger?.noteDiscarded()
      return true
    }
    this.#note(direction, read)
    direction.largeReads = read >= largeReadBytes ? direction.largeReads + 1 : 0
    const sent = calls.sendRead(direction.to, read)
    if (sent < 0 && sent !== -EAGAIN) return this.#break(direction.to, sent)
    if (sent < read) {
      direction.rest = calls.bytes(read).slice(Math.max(0, sent))
      return this.#block(direction)
    }
    // A read that does not fill the buffer has emptied the socket. Another read is needed only if
    // epoll has reported the end of the stream.
    return read === bufferBytes || direction.isEnding
  }

  #spliceOnce(direction: Direction): boolean {
    const { calls } = this.#tools
    const pipe = this.#tools.takePipe()
    if (pipe === undefined) {
      direction.largeReads = 0
      return true
    }
    const taken = calls.splice(direction.from, pipe.into, pipeBytes)
    if (taken > 0) {
      if (taken < largeReadBytes / 4) direction.largeReads = 0
      direction.pipe = pipe
      direction.piped = taken
      this.#note(direction, taken)
      return true
    }
    this.#tools.returnPipe(pipe)
    if (taken === 0) {
      direction.hasEnded = true
      return true
    }
    return taken === -EAGAIN ? false : this.#breakReading(direction, taken)
  }

  #note(direction: Direction, bytes: number): void {
    direction.movedBytes += bytes
    this.#linger?.noteProgress()
    this.noteBytes(bytes, direction === this.#up)
  }

  /** Forwards a half-close, and closes the relay when both directions have ended. */
  #shut(direction: Direction): void {
    if (direction.isShut || direction.isDiscarded) return
    if (direction === this.#down) this.noteTaskGone(this.#up.isEnding && !direction.isCutOff)
    direction.isShut = true
    if (direction.isCutOff) return
    if (this.#up.isShut && this.#down.isShut) this.#close(false)
    else this.#tools.calls.end(direction.to)
  }

  /** Handles a failed read. The kernel reports the error only after all data has been read. */
  #breakReading(direction: Direction, result: number): false {
    direction.hasEnded = true
    return this.#break(direction.from, result)
  }

  /**
   * Handles the failure of one side. The other side receives the remaining data, and is then reset.
   *
   * `result` is the negative errno. The kernel reports an error only once, and later reads look
   * like a half-close. The exception is EPIPE, which means that a half-close did precede the reset.
   * Pass EPIPE also for an error that is still pending, because a read will report that error.
   */
  #break(side: number, result: number): false {
    const isClient = side === this.#up.from
    const [remaining, discarded] = isClient ? [this.#up, this.#down] : [this.#down, this.#up]
    // If the other side has failed too, no receiver is left.
    if (remaining.isDiscarded) this.#close(true)
    if (!this.#isOpen) return false
    remaining.isEnding = true
    remaining.isCutOff ||= result !== -EPIPE
    this.#dropPending(discarded)
    discarded.isDiscarded = true
    discarded.isBlocked = false
    discarded.largeReads = 0
    const plan = {
      fd: remaining.to,
      isFlushed: () => remaining.isShut,
      mayUpload: () => !isClient && this.hasResponded && !discarded.hasEnded,
    }
    this.#linger ??= new TimedLinger(plan, () => this.destroy())
    this.#pump(remaining)
    this.#pump(discarded)
    this.#linger.check()
    return false
  }

  #dropPending(direction: Direction): void {
    if (direction.pipe !== undefined) this.#tools.dropPipe(direction.pipe)
    direction.pipe = undefined
    direction.piped = 0
    direction.rest = undefined
  }

  #close(isBroken: boolean): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { calls, poller } = this.#tools
    this.#linger?.close()
    for (const direction of [this.#up, this.#down]) {
      this.#dropPending(direction)
      poller.forget(direction.from)
      if (isBroken) calls.reset(direction.from)
      else calls.close(direction.from)
    }
    this.#onClosed(this)
  }
}
