// The fast relay: bytes between a client and a task of this node, by system calls.
//
//   client ==read==> buffer ==send==> task        small: two calls, and nothing is made for them
//   client ==splice==> pipe ==splice==> task      large streams: the bytes stay in the kernel
//
// It keeps what TCP says, as the other relay does (proxy.ts): an end of one direction goes through
// as such, a reset as a reset, and who does not read is not read for. The descriptors report
// changes only (edge-triggered), so each direction remembers why it stands still:
//
//   reading --nothing there--> until it can be read     --the receiver is full--> until it can be
//   written     --the other has ended--> all is written, then the end is passed on

import { EAGAIN } from '../linux/constants.ts'
import {
  EPOLLERR,
  EPOLLET,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
} from '../linux/sockets/epoll.ts'
import type { PolledDescriptor, Poller } from '../linux/sockets/poller.ts'
import { ReceiveBatch, receiveBatchBytes } from '../linux/sockets/receive-batch.ts'
import { bufferBytes, pipeBytes, type SocketCalls } from '../linux/sockets/socket-calls.ts'
import { Memory } from '../native/memory.ts'
import { type ClientFlow, noteAnswer, noteBreak, type TaskBackend } from './backend.ts'

const allEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
const endEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR
/** Bytes of one direction, some 0.2 ms, before the others have their turn. */
const turnBytesMax = 512 * 1024
/** A stream of which so much was read so often in a row is a large one, until little comes. */
const largeReadBytes = 16 * 1024
const largeReadsMin = 4
/** Pipes kept for large streams; a stream holds one only while its receiver is full. */
const sparePipesMax = 32

/** What all relays of the thread share. */
export class RelayTools {
  readonly poller: Poller
  readonly calls: SocketCalls
  readonly #pipes: Pipe[] = []
  #datagrams: ReceiveBatch | undefined

  constructor(poller: Poller, calls: SocketCalls) {
    this.poller = poller
    this.calls = calls
  }

  /** Made for the first that comes. */
  get datagrams(): ReceiveBatch {
    this.#datagrams ??= new ReceiveBatch(new Memory(receiveBatchBytes))
    return this.#datagrams
  }

  takePipe(): Pipe | undefined {
    return this.#pipes.pop() ?? this.calls.pipe()
  }

  /** It must be empty. */
  returnPipe(pipe: Pipe): void {
    if (this.#pipes.length < sparePipesMax) this.#pipes.push(pipe)
    else this.dropPipe(pipe)
  }

  dropPipe(pipe: Pipe): void {
    this.calls.close(pipe.out)
    this.calls.close(pipe.into)
  }
}

interface Pipe {
  readonly out: number
  readonly into: number
}

/** One direction. */
class Direction {
  readonly from: number
  readonly to: number
  /** Read and not taken by the receiver yet: bytes of ours, or so many in a pipe. */
  rest: Uint8Array | undefined
  pipe: Pipe | undefined
  piped = 0
  largeReads = 0
  /** In this turn. */
  movedBytes = 0
  /** The receiver is full: epoll reports when it can be written. */
  isBlocked = false
  /** The end is near: reading goes on until it has come, also after a short read. */
  isEnding = false
  hasEnded = false
  /** The end was passed on. */
  isShut = false

  constructor(from: number, to: number) {
    this.from = from
    this.to = to
  }
}

export interface RelayPlan {
  readonly tools: RelayTools
  /** Descriptors; they are the relay's from now on. */
  readonly client: number
  readonly task: number
  readonly clientAddress: string
  readonly backend: TaskBackend
  readonly nowMs: () => number
  /** Both descriptors are closed. */
  readonly onClosed: (relay: FastRelay) => void
}

export class FastRelay implements ClientFlow, PolledDescriptor {
  readonly clientAddress: string
  readonly backend: TaskBackend
  readonly #tools: RelayTools
  readonly #onClosed: RelayPlan['onClosed']
  readonly #nowMs: () => number
  readonly #up: Direction
  readonly #down: Direction
  #activeAtMs: number
  #isAwaited = false
  #hasAnswered = false
  #isOpen = true

  constructor(plan: RelayPlan) {
    const { client, task } = plan
    this.clientAddress = plan.clientAddress
    this.backend = plan.backend
    this.#tools = plan.tools
    this.#onClosed = plan.onClosed
    this.#nowMs = plan.nowMs
    this.#activeAtMs = plan.nowMs()
    this.#up = new Direction(client, task)
    this.#down = new Direction(task, client)
  }

  /** Begins; what is there already is read at once. Resets both where they cannot be watched. */
  start(): void {
    const { poller } = this.#tools
    const ends = [this.#up.from, this.#up.to]
    if (!ends.every((fd) => poller.add(fd, allEvents, this))) this.destroy()
  }

  /** True until the first byte of either side. */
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
    const wasAwaited = this.#isAwaited
    // On a busy machine the client may have spoken long ago, and nobody has read it yet.
    if (!this.#up.isBlocked) this.#pump(this.#up)
    if (!this.#isOpen || (this.#isAwaited && !wasAwaited)) return
    // Who has not read all yet is waited for; the caller will ask again.
    if (!this.#up.isBlocked && !this.#down.isBlocked) this.#close(false)
  }

  destroy(): void {
    this.#close(true)
  }

  onReady(fd: number, events: number): void {
    const isClient = fd === this.#up.from
    const out = isClient ? this.#up : this.#down
    const into = isClient ? this.#down : this.#up
    // After its end nothing is read from a side that would tell of its break.
    if ((events & EPOLLERR) !== 0 && out.hasEnded) return this.#close(true)
    if ((events & endEvents) !== 0) out.isEnding = true
    if ((events & EPOLLOUT) !== 0 && into.isBlocked) {
      into.isBlocked = false
      this.#pump(into)
    }
    if ((events & (EPOLLIN | endEvents)) !== 0 && !out.isBlocked) this.#pump(out)
  }

  /** Carries until there is nothing, the receiver is full, or others must have their turn. */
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

  /** Gives the receiver what it has not taken yet; false while that is not all. */
  #flush(direction: Direction): boolean {
    const { calls } = this.#tools
    if (direction.rest !== undefined) {
      const sent = calls.send(direction.to, direction.rest)
      if (sent < 0 && sent !== -EAGAIN) return this.#break(direction.to)
      if (sent < direction.rest.length) {
        if (sent > 0) direction.rest = direction.rest.subarray(sent)
        return this.#block(direction)
      }
      direction.rest = undefined
    }
    while (direction.piped > 0 && direction.pipe !== undefined) {
      const sent = calls.splice(direction.pipe.out, direction.to, direction.piped)
      if (sent === -EAGAIN) return this.#block(direction)
      if (sent <= 0) return this.#break(direction.to)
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

  /** False when there is no more for now, or the receiver is full. */
  #copyOnce(direction: Direction): boolean {
    const { calls } = this.#tools
    const read = calls.read(direction.from)
    if (read === 0) {
      direction.hasEnded = true
      return true
    }
    if (read < 0) return read === -EAGAIN ? false : this.#break(direction.from)
    this.#note(direction, read)
    direction.largeReads = read >= largeReadBytes ? direction.largeReads + 1 : 0
    const sent = calls.sendRead(direction.to, read)
    if (sent < 0 && sent !== -EAGAIN) return this.#break(direction.to)
    if (sent < read) {
      direction.rest = calls.bytes(read).slice(Math.max(0, sent))
      return this.#block(direction)
    }
    // A short read has taken all there was, unless it was the last one.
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
    return taken === -EAGAIN ? false : this.#break(direction.from)
  }

  #note(direction: Direction, bytes: number): void {
    this.#activeAtMs = this.#nowMs()
    this.#isAwaited = direction === this.#up
    direction.movedBytes += bytes
    if (!this.#isAwaited && !this.#hasAnswered) {
      this.#hasAnswered = true
      noteAnswer(this.backend)
    }
    if (this.#isAwaited) this.backend.bytesIn += bytes
    else this.backend.bytesOut += bytes
  }

  /** Passes the end on; when both have ended, all is over. */
  #shut(direction: Direction): void {
    if (direction.isShut) return
    if (direction === this.#down) this.#noteTaskGone(this.#up.isEnding)
    direction.isShut = true
    if (this.#up.isShut && this.#down.isShut) this.#close(false)
    else this.#tools.calls.end(direction.to)
  }

  /** A side that broke breaks the other: to its peer it must not look like a good end. */
  #break(side: number): false {
    if (side === this.#down.from) this.#noteTaskGone(false)
    this.#close(true)
    return false
  }

  /** A task that takes connections and breaks them off is to be left alone for a while. */
  #noteTaskGone(hasClientEnded: boolean): void {
    // Who has ended too may have wanted no answer.
    const isBreak = this.#isAwaited && !this.#hasAnswered && !hasClientEnded
    if (isBreak) noteBreak(this.backend, this.#nowMs())
    this.#hasAnswered = true
  }

  #close(isBroken: boolean): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { calls, poller } = this.#tools
    for (const direction of [this.#up, this.#down]) {
      if (direction.pipe !== undefined) this.#tools.dropPipe(direction.pipe)
      direction.pipe = undefined
      direction.rest = undefined
      poller.forget(direction.from)
      if (isBroken) calls.reset(direction.from)
      else calls.close(direction.from)
    }
    this.#onClosed(this)
  }
}
