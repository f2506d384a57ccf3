// Implements ByteStream on a socket with raw system calls, with or without TLS.
//
//   open --close()--> closing: pending data is sent --> lingering: incoming data is discarded --> closed
//     |--resetAfterDelivery()--> resetting: pending data is sent, and incoming data is discarded ------|
//     \--reset() or a failure----------------------------------------------------------------------^
//
// Only client connections linger. Lingering is needed because closing a socket with unread data
// resets the connection, and the client could then lose the error response. Epoll is edge-triggered
// here, so the stream remembers the events that it has received.

import { Linger } from '../balance/linger.ts'
import { EAGAIN, EPIPE } from '../linux/constants.ts'
import {
  EPOLLERR,
  EPOLLET,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
  pairEvents,
} from '../linux/sockets/epoll.ts'
import type { ByteStream, ByteStreamUser } from './connection.ts'
import { type Area, readBytesMax, type StreamTools, stagedBytesMax } from './stream-tools.ts'
import { recordBytesMax, type TlsSession } from './tls-session.ts'
import type { LoopHandler } from './web-loop.ts'

export const streamEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
export const endEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR
/** The maximum number of reads from this socket before other descriptors are served. */
const readsPerTurn = 4
const lingerMsMax = 5_000
/**
 * The limit on the data that OpenSSL sends on its own after the handshake. OpenSSL responds to
 * every renegotiation attempt with an alert. Without a limit, these alerts would accumulate if the
 * peer never reads them.
 */
const repliedBytesMax = 16_384

export interface SocketStreamOptions {
  readonly tools: StreamTools
  /** The stream takes ownership of this descriptor. */
  readonly fd: number
  /**
   * The data that preceded a failure is still delivered. For a client, this applies only while the
   * stream is not paused, so that a failed client never waits for a slow task.
   */
  readonly peer: 'client' | 'task'
  /**
   * True if the socket is one end of a socket pair whose other end belongs to the ingress. Each
   * write wakes the ingress, so the small writes of one event loop iteration are sent together.
   */
  readonly isPair?: boolean
  /** Called when the TLS handshake has completed, before any data is delivered. */
  readonly onSecure?: () => void
  /**
   * Called after the descriptor has been closed. If the stream has failed, the `ByteStreamUser` is
   * notified before this call.
   */
  readonly onClosed: (how: 'closed' | 'reset' | 'broken') => void
}

const noUser: ByteStreamUser = {
  onData: () => undefined,
  onEnd: () => undefined,
  onBreak: () => undefined,
  onDrain: () => undefined,
}

export class SocketStream implements ByteStream, LoopHandler {
  /** The time of the last transfer in either direction. */
  activeAtMs: number
  /** The byte counts on the wire, including TLS overhead. */
  receivedBytes = 0
  sentBytes = 0
  readonly #options: SocketStreamOptions
  readonly #tools: StreamTools
  readonly #fd: number
  #user = noUser
  #tls: TlsSession | undefined
  #state: 'open' | 'closing' | 'lingering' | 'resetting' | 'closed' = 'open'
  /** Present in the state 'resetting'. */
  #linger: Linger | undefined
  /** Outgoing wire data that the socket has not accepted yet. */
  #backlog: Buffer[] | undefined
  /** Data that was written before the TLS handshake completed. */
  #early: Buffer[] | undefined
  #isPaused = false
  #isReadable = false
  /**
   * True if epoll has reported that the peer has finished sending. Reading then continues until the
   * end of the stream, even if a read does not fill the buffer.
   */
  #isEnding = false
  #hasEnded = false
  /** Sending is no longer possible. */
  #isFailing = false
  /** True if the stream has failed without a half-close, so its end is reported as a failure. */
  #isCutOff = false
  #isToEnd = false
  #isShut = false
  #isDrainOwed = false
  #isPairFull = false
  #repliedBytes = 0

  /**
   * The caller must register the stream with the event loop as the handler of its descriptor, with
   * `pairEvents` for a socket pair and `streamEvents` otherwise.
   */
  constructor(options: SocketStreamOptions) {
    this.#options = options
    this.#tools = options.tools
    this.#fd = options.fd
    this.activeAtMs = options.tools.loop.nowMs
  }

  get isClosed(): boolean {
    return this.#state === 'closed'
  }

  get tls(): TlsSession | undefined {
    return this.#tls
  }

  /** Switches the stream to TLS, and takes ownership of the session. */
  secure(session: TlsSession): void {
    this.flush()
    this.#tls = session
    if (this.#options.peer === 'client') return
    session.open(this.#tools.received.at, 0, this.#tools.plain.at)
    this.#sendSealed()
  }

  use(user: ByteStreamUser): void {
    this.#user = user
  }

  write(bytes: Uint8Array): boolean {
    const tools = this.#tools
    if (this.#state !== 'open' || this.#isToEnd) return true
    for (let from = 0; from < bytes.length; from += stagedBytesMax) {
      const piece =
        bytes.length > stagedBytesMax ? bytes.subarray(from, from + stagedBytesMax) : bytes
      this.#makeRoom(piece.length)
      tools.staged.bytes.set(piece, tools.stagedCount)
      tools.stagedCount += piece.length
    }
    return this.#hasRoom()
  }

  writeText(text: string): boolean {
    const tools = this.#tools
    if (this.#state !== 'open' || this.#isToEnd) return true
    if (text.length > stagedBytesMax) return this.write(Buffer.from(text, 'latin1'))
    this.#makeRoom(text.length)
    tools.stagedCount += tools.staged.bytes.write(text, tools.stagedCount, 'latin1')
    return this.#hasRoom()
  }

  /** Sends the data that this stream has written to the shared staging buffer. */
  flush(): void {
    const tools = this.#tools
    if (tools.writer !== this) return
    const count = tools.stagedCount
    tools.writer = undefined
    tools.stagedCount = 0
    const tls = this.#tls
    if (count === 0 || this.#state === 'closed') return
    if (tls === undefined) return this.#send(tools.staged, count)
    if (tls.state === 'handshake') {
      this.#early ??= []
      this.#early.push(Buffer.from(tools.staged.bytes.subarray(0, count)))
      return
    }
    tls.seal(tools.staged.at, count)
    this.#sendSealed()
    if (tls.state === 'broken') this.noteFailure()
  }

  pause(): void {
    this.#isPaused = true
  }

  resume(): void {
    if (!this.#isPaused) return
    this.#isPaused = false
    if (this.#isReadable) this.#tools.loop.again(this.#fd, this)
  }

  end(): void {
    if (this.#isToEnd || this.#state === 'closed') return
    this.flush()
    this.#isToEnd = true
    this.#tls?.end()
    if (this.#tls !== undefined) this.#sendSealed()
    this.#shutWhenEmpty()
  }

  close(): void {
    if (this.#state !== 'open') return
    this.flush()
    this.#user = noUser
    this.#state = 'closing'
    this.#isPaused = false
    if (this.#isToEnd) this.#shutWhenEmpty()
    else this.end()
  }

  reset(): void {
    // Buffered output is sent first if possible, because a partial response is more useful than
    // none.
    this.flush()
    this.#user = noUser
    this.#finish('reset')
  }

  resetAfterDelivery(): void {
    if (this.#state !== 'open' || this.#isFailing) return this.reset()
    this.flush()
    this.#user = noUser
    this.#state = 'resetting'
    this.#isPaused = false
    const wasUploading = this.#options.peer === 'client' && this.#isReadable
    this.#linger = new Linger({
      fd: this.#fd,
      isFlushed: () => this.#backlog === undefined,
      mayUpload: () => wasUploading && !this.#hasEnded,
    })
    if (this.#linger.isOver()) this.#finish('reset')
    else this.#tools.loop.again(this.#fd, this)
  }

  /** Closes the stream and reports a failure to its `ByteStreamUser`. */
  fail(): void {
    this.#finish('broken')
  }

  /** Called once a second. */
  expire(nowMs: number): void {
    if (this.#state === 'lingering' && nowMs - this.activeAtMs >= lingerMsMax)
      this.#finish('closed')
    if (this.#state === 'resetting' && this.#linger?.isOver() === true) this.#finish('reset')
  }

  soon(act: () => void): void {
    this.#tools.loop.soon(act)
  }

  nowMs(): number {
    return this.#tools.loop.nowMs
  }

  onReady(_fd: number, events: number): void {
    if ((events & endEvents) !== 0) this.#isEnding = true
    if ((events & (EPOLLIN | endEvents)) !== 0) this.#isReadable = true
    if ((events & EPOLLERR) !== 0) this.#isFailing = true
    if (this.#isFailing && !this.#isWorthReading) return this.fail()
    if ((events & EPOLLOUT) !== 0 && this.#backlog !== undefined) this.#sendBacklog()
    for (let count = 0; this.#isReadable && !this.#isPaused && !this.#hasEnded; count++) {
      if (this.#state === 'closed') return
      if (count === readsPerTurn) return this.#tools.loop.again(this.#fd, this)
      this.#readOnce()
    }
    if (this.#isFailing && !this.#isWorthReading) this.fail()
  }

  /** Reports whether the data that preceded a failure can still be delivered. */
  get #isWorthReading(): boolean {
    if (this.#state !== 'open' || this.#hasEnded) return false
    return this.#options.peer === 'task' || !this.#isPaused
  }

  onFault(): void {
    this.fail()
  }

  // Reading

  #readOnce(): void {
    const { loop, received, plain } = this.#tools
    const tls = this.#tls
    // If the TLS close_notify arrived together with the last data, the end of the stream is
    // reported in a separate step. The receiver might have paused the stream while it handled that
    // data.
    if (tls?.state === 'ended' && this.#state === 'open') return this.#noteEnd()
    const count = loop.calls.readTo(this.#fd, received.at, readBytesMax)
    // A read that does not fill the buffer has emptied the socket. If the peer has finished
    // sending, another read is still needed to see the end of the stream.
    if (count < readBytesMax && !this.#isEnding) this.#isReadable = false
    if (count === -EAGAIN && !this.#isFailing) {
      this.#isReadable = false
      return
    }
    if (count < 0) return this.fail()
    if (count === 0) return this.#noteEnd()
    if (this.#state !== 'open') return this.#linger?.noteDiscarded()
    this.activeAtMs = loop.nowMs
    this.receivedBytes += count
    if (tls === undefined) return this.#user.onData(received.bytes.subarray(0, count))
    const wasShaking = tls.state === 'handshake'
    // Data that is written during the TLS handshake waits in a queue. This flush moves the data in
    // the staging buffer to the end of that queue, so that all data stays in order.
    if (wasShaking) this.flush()
    const plainCount = tls.open(received.at, count, plain.at)
    const replied = this.#sendSealed()
    if (!wasShaking) this.#repliedBytes += replied
    if (this.#repliedBytes > repliedBytesMax) return this.fail()
    // After a failed handshake the socket is closed normally, because a reset could overtake the
    // TLS alert.
    if (tls.state === 'broken') return this.#finish('broken', { isReset: !wasShaking })
    if (tls.state === 'ended') this.#isReadable = true
    if (wasShaking && tls.state !== 'handshake') this.#noteSecure()
    if (plainCount > 0) this.#user.onData(plain.bytes.subarray(0, plainCount))
  }

  #noteSecure(): void {
    this.#options.onSecure?.()
    const early = this.#early
    this.#early = undefined
    for (const bytes of early ?? []) this.write(bytes)
    this.#noteRoom()
  }

  #noteEnd(): void {
    this.#hasEnded = true
    if (this.#state === 'lingering') return this.#finish('closed')
    const isGone = this.#isFailing && this.#options.peer === 'client'
    if (isGone || this.#isCutOff || this.#tls?.state === 'handshake') this.fail()
    else this.#user.onEnd()
  }

  // Writing

  #makeRoom(count: number): void {
    const tools = this.#tools
    if (tools.writer === this && tools.stagedCount + count > stagedBytesMax) this.flush()
    if (tools.writer !== this) tools.stageFor(this)
  }

  #hasRoom(): boolean {
    // If a lot of output is buffered, send it now. Sending is the only way to find out whether the
    // socket is full.
    if (this.#tools.stagedCount >= 2 * recordBytesMax) this.flush()
    if (this.#backlog === undefined && this.#early === undefined) return true
    this.#isDrainOwed = true
    return false
  }

  #noteRoom(): void {
    if (!this.#isDrainOwed || this.#backlog !== undefined || this.#early !== undefined) return
    this.#isDrainOwed = false
    this.#user.onDrain()
  }

  /** Sends the pending TLS output and returns its size in bytes. */
  #sendSealed(): number {
    const { tls, sealed } = this.#tools
    for (let before = 0; ; before += sealed.bytes.length) {
      const count = tls.takeOutput(sealed.at, sealed.bytes.length)
      if (count > 0) this.#send(sealed, count)
      if (count < sealed.bytes.length) return before + count
    }
  }

  #send(area: Area, count: number): void {
    if (this.#isFailing || this.#isShut) return
    const sent = this.#backlog === undefined ? this.#sendFrom(area.at, count) : 0
    if (sent === count || this.#isFailing) return
    this.#backlog ??= []
    this.#backlog.push(Buffer.from(area.bytes.subarray(sent, count)))
  }

  /** Sends bytes from memory, and returns the number of bytes that the socket accepted. */
  #sendFrom(at: number, count: number): number {
    const { loop } = this.#tools
    const sent = loop.calls.sendFrom(this.#fd, at, count)
    // EPIPE means that the peer has half-closed the connection before it reset the connection.
    if (sent < 0 && sent !== -EAGAIN) this.noteFailure({ isCutOff: sent !== -EPIPE })
    else if (sent < count) this.#setPairFull(true)
    if (sent <= 0) return 0
    this.#linger?.noteProgress()
    this.activeAtMs = loop.nowMs
    this.sentBytes += sent
    return sent
  }

  #setPairFull(isFull: boolean): void {
    if (this.#options.isPair !== true || isFull === this.#isPairFull || this.isClosed) return
    this.#isPairFull = isFull
    this.#tools.loop.change(this.#fd, isFull ? streamEvents : pairEvents)
  }

  #sendBacklog(): void {
    const { sealed } = this.#tools
    const backlog = this.#backlog ?? []
    for (let next = backlog[0]; next !== undefined; next = backlog[0]) {
      // As many buffers as fit are combined into one system call.
      let count = 0
      for (const bytes of backlog) {
        if (count + bytes.length > sealed.bytes.length) break
        count += bytes.copy(sealed.bytes, count)
      }
      const sent = this.#sendFrom(sealed.at, count)
      dropBytes(backlog, sent)
      if (sent < count) return
    }
    this.#backlog = undefined
    this.#setPairFull(false)
    if (this.#isToEnd) this.#shutWhenEmpty()
    else this.#noteRoom()
  }

  /**
   * Marks the stream as failed. The `ByteStreamUser` is notified in a later event loop iteration,
   * because it might be calling one of this stream's methods right now.
   */
  noteFailure({ isCutOff = true } = {}): void {
    this.#isCutOff ||= isCutOff
    if (this.#isFailing) return
    this.#isFailing = true
    this.#isReadable = true
    this.#isEnding = true
    this.#tools.loop.again(this.#fd, this)
  }

  #shutWhenEmpty(): void {
    if (this.#backlog !== undefined && !this.#isFailing) return
    const isLingeredFor = this.#options.peer === 'client' && !this.#hasEnded && !this.#isFailing
    if (this.#state === 'closing' && !isLingeredFor) return this.#finish('closed')
    if (!this.#isShut) this.#tools.loop.calls.end(this.#fd)
    this.#isShut = true
    if (this.#state !== 'closing') return
    this.#state = 'lingering'
    this.activeAtMs = this.nowMs()
    if (this.#isReadable) this.#tools.loop.again(this.#fd, this)
  }

  #describeFailure(): string {
    const tls = this.#tls
    if (tls?.failure !== undefined) return `TLS failed: ${tls.failure}`
    if (tls?.state === 'handshake') return 'the connection ended during the TLS handshake'
    return this.#options.isPair === true
      ? 'the connection was reset, or the connection between the nodes was lost'
      : 'the connection was reset'
  }

  #finish(how: 'closed' | 'reset' | 'broken', { isReset = how !== 'closed' } = {}): void {
    if (this.#state === 'closed') return
    const { loop } = this.#tools
    const user = this.#user
    const reason = how === 'broken' ? this.#describeFailure() : 'the proxy closed the connection'
    this.#state = 'closed'
    this.#user = noUser
    this.#backlog = undefined
    this.#early = undefined
    this.#tls?.free()
    this.#tls = undefined
    loop.pass(this.#fd, undefined)
    if (isReset) loop.calls.reset(this.#fd)
    else loop.calls.close(this.#fd)
    try {
      user.onBreak(reason)
    } finally {
      this.#options.onClosed(how)
    }
  }
}

function dropBytes(pieces: Buffer[], count: number): void {
  let left = count
  let whole = 0
  for (const bytes of pieces) {
    if (bytes.length > left) break
    left -= bytes.length
    whole += 1
  }
  pieces.splice(0, whole)
  if (left > 0 && pieces[0] !== undefined) pieces[0] = pieces[0].subarray(left)
}
