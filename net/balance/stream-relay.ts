// The relay between a socket and a stream of the multiplexer, which is a Node.js Duplex. The
// multiplexer is used in three cases: the other agent is older, only a manager can reach the other
// node, or the tunnel is not established yet.
//
// Half-closes and resets are forwarded as in fast-relay.ts. The socket is served with system calls,
// because a Node.js socket discards its unread data when a write fails.

import type { Duplex } from 'node:stream'
import { EAGAIN, EPIPE } from '../linux/constants.ts'
import { EPOLLERR, EPOLLET, EPOLLIN, EPOLLOUT, EPOLLRDHUP } from '../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../linux/sockets/poller.ts'
import { bufferBytes } from '../linux/sockets/socket-calls.ts'
import { noteBuffer } from '../native/gc-pressure.ts'
import { type ClientFlow, FlowMeter } from './backend.ts'
import { TimedLinger } from './linger.ts'
import { reset } from './mesh/mesh.ts'
import type { TunnelRelayPlan } from './mesh/tunnel-relay.ts'

const allEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
/** The maximum number of reads from the socket before other descriptors are served. */
const readsPerTurn = 8
/** After `end` has closed the socket, the other node must close the stream within this time. */
const endMs = 1_000

export interface StreamRelayPlan extends Omit<TunnelRelayPlan, 'tunnel' | 'id' | 'onClosed'> {
  readonly stream: Duplex
  readonly onClosed: (relay: StreamRelay) => void
}

export class StreamRelay extends FlowMeter implements ClientFlow, PolledDescriptor {
  readonly clientAddress: string
  readonly #plan: StreamRelayPlan
  /** The data that the socket has not accepted yet. The stream is paused meanwhile. */
  #backlog: Buffer[] = []
  #isOpen = true
  /** True after the socket has been read to its end. */
  #hasEnded = false
  #hasStreamEnded = false
  /** The stream's half-close has been forwarded to the socket. */
  #isShut = false
  /** The side that has failed. The relay then only delivers the data that this side has sent. */
  #failed: 'socket' | 'stream' | undefined
  /** True if the socket has failed without a half-close. */
  #isCutOff = false
  /** True after the stream has sent the last data of a socket that was cut off. */
  #isSent = false
  #linger: TimedLinger | undefined

  constructor(plan: StreamRelayPlan) {
    super(plan.backend, plan.nowMs)
    this.#plan = plan
    this.clientAddress = plan.clientAddress
  }

  /** Starts relaying. Resets both sides if the poller cannot watch the socket. */
  start(): void {
    const { stream, fd, tools, isClient } = this.#plan
    stream.on('data', (chunk: Buffer) => this.#receive(chunk))
    stream.on('drain', () => {
      this.noteActivity()
      this.#pump()
    })
    stream.on('end', () => {
      if (isClient) this.noteTaskGone(this.#hasEnded)
      this.#hasStreamEnded = true
      this.#flush()
    })
    // An error is handled by the 'close' event that follows it.
    stream.on('error', () => undefined).on('close', () => this.#loseStream())
    if (stream.destroyed || !tools.poller.add(fd, allEvents, this)) this.destroy()
  }

  end(): void {
    const { stream } = this.#plan
    const wasAwaited = this.isAwaited()
    // On a busy node, the socket may hold data that has not been read yet.
    this.#pump()
    if (!this.#isOpen || this.#failed !== undefined || (this.isAwaited() && !wasAwaited)) return
    // The relay is closed only if all data has been delivered. Otherwise the caller tries again
    // later.
    if (this.#backlog.length > 0 || stream.writableNeedDrain) return
    this.#close(false)
    if (!this.#hasEnded) stream.end()
    setTimeout(() => stream.destroy(), endMs).unref()
  }

  destroy(): void {
    this.#close(true)
  }

  onReady(_fd: number, events: number): void {
    // Node's streams make no progress in a callback of the poller.
    this.#plan.tools.poller.again(() => {
      if ((events & EPOLLERR) !== 0) this.#break(-EPIPE)
      if ((events & EPOLLOUT) !== 0) this.#flush()
      this.#pump()
    })
  }

  // From the socket to the stream

  #pump(): void {
    const { stream, fd, tools, isClient } = this.#plan
    for (let reads = 0; reads < readsPerTurn; reads++) {
      if (!this.#isOpen || this.#hasEnded) return
      if (this.#failed !== 'stream' && stream.writableNeedDrain) return
      const read = tools.calls.read(fd)
      if (read === -EAGAIN) return
      if (read < 0) this.#break(read)
      if (read <= 0) return this.#passEnd()
      if (this.#failed === 'stream') this.#linger?.noteDiscarded()
      else {
        noteBuffer(read)
        this.noteBytes(read, isClient)
        this.#linger?.noteProgress()
        stream.write(Buffer.from(tools.calls.bytes(read)))
      }
    }
    tools.poller.again(() => this.#pump())
  }

  #passEnd(): void {
    const { stream, isClient } = this.#plan
    if (!this.#isOpen) return
    this.#hasEnded = true
    if (!isClient) this.noteTaskGone(this.#hasStreamEnded && !this.#isCutOff)
    if (this.#isCutOff) {
      // An empty write completes when all earlier data has been sent.
      stream.write(new Uint8Array(0), () => {
        this.#isSent = true
        this.#linger?.check()
      })
      return
    }
    if (this.#failed !== 'stream') stream.end()
    if (this.#isShut) this.#close(false)
  }

  // From the stream to the socket

  #receive(chunk: Buffer): void {
    if (!this.#isOpen || this.#failed === 'socket') return
    this.noteBytes(chunk.length, !this.#plan.isClient)
    this.#backlog.push(chunk)
    this.#flush()
  }

  /** Sends the backlog, followed by the stream's half-close. */
  #flush(): void {
    const { stream, fd, tools } = this.#plan
    if (!this.#isOpen || this.#failed === 'socket') return
    for (let next = this.#backlog[0]; next !== undefined; next = this.#backlog[0]) {
      const sent = tools.calls.send(fd, next.subarray(0, bufferBytes))
      if (sent === -EAGAIN) return void stream.pause()
      if (sent < 0) return this.#break(sent)
      this.noteActivity()
      this.#linger?.noteProgress()
      if (sent < next.length) this.#backlog[0] = next.subarray(sent)
      else this.#backlog.shift()
    }
    if (stream.isPaused()) stream.resume()
    if (!this.#hasStreamEnded || this.#isShut) return
    this.#isShut = true
    if (this.#hasEnded) this.#close(false)
    else tools.calls.end(fd)
  }

  // Closing

  /** Handles a failure of the socket. `result` has the same meaning as in fast-relay.ts. */
  #break(result: number): void {
    const { stream, tools } = this.#plan
    if (!this.#isOpen) return
    if (this.#failed === 'stream') return this.destroy()
    this.#isCutOff ||= result !== -EPIPE
    if (this.#failed === 'socket') return
    this.#failed = 'socket'
    this.#backlog = []
    stream.resume()
    const isFlushed = (): boolean => this.#isSent || stream.writableFinished
    const plan = { fd: undefined, isFlushed, mayUpload: () => false }
    this.#linger = new TimedLinger(plan, () => this.destroy())
    tools.poller.again(() => this.#pump())
  }

  /** Handles the end of the stream's life, which is a failure unless both directions have ended. */
  #loseStream(): void {
    const { fd, isClient, resetPair } = this.#plan
    if (!this.#isOpen) return
    if (this.#failed === 'socket') return this.destroy()
    if (this.#hasEnded && this.#hasStreamEnded) return
    if (isClient) this.noteTaskGone(false)
    this.#failed = 'stream'
    const isPair = resetPair !== undefined
    const plan = {
      fd: isPair ? undefined : fd,
      // The web proxy closes a socket pair when it has read the half-close.
      isFlushed: () => this.#backlog.length === 0 && !(isPair && this.#hasStreamEnded),
      mayUpload: () => isClient && !isPair && this.hasResponded && !this.#hasEnded,
    }
    this.#linger = new TimedLinger(plan, () => this.destroy())
    this.#pump()
    this.#linger.check()
  }

  #close(isBroken: boolean): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { stream, fd, tools, resetPair, onClosed } = this.#plan
    this.#linger?.close()
    this.#backlog = []
    tools.poller.forget(fd)
    if (!isBroken) tools.calls.close(fd)
    else if (resetPair === undefined) tools.calls.reset(fd)
    else resetPair()
    if (isBroken) reset(stream)
    onClosed(this)
  }
}
