// A client's connection to a unix socket on libuv's own handle, as node:net makes it inside. That module and the
// streams under it take a fifth of all the time of `agent node ls`, to load and to run for the first time.
//
// The handle is no public part of Node (DEP0111). The executable has one Node, and test/agent/cli/client/unix-http.test.ts
// tells whether another still fits. Source: lib/net.js and lib/internal/stream_base_commons.js of Node 26.

import { getSystemErrorName } from 'node:util'

/** What a connection tells its user. */
export interface ByteEvents {
  readonly onData: (bytes: Buffer) => void
  /** The other side has sent all. */
  readonly onEnd: () => void
  /** Once, and last; with the error if that was the reason. */
  readonly onClosed: (error?: Error) => void
}

/** Bytes both ways. What is written before it is connected waits; nothing is read before `resume`. */
export interface ByteConnection {
  readonly write: (bytes: string | Uint8Array) => void
  /** Resolves when more is wanted, or nobody reads. */
  readonly drained: () => Promise<void>
  readonly pause: () => void
  readonly resume: () => void
  readonly close: () => void
  readonly isClosed: boolean
}

/** An operation under way; libuv's results are 0 or an errno with a minus. */
interface Request {
  oncomplete?: (result: number) => void
  /** Keeps what is being written from being collected. */
  buffer?: Uint8Array
}

interface Handle {
  onread: (memory: ArrayBuffer | undefined) => void
  readonly connect: (request: Request, path: string) => number
  readonly writeBuffer: (request: Request, bytes: Uint8Array) => number
  readonly readStart: () => number
  readonly readStop: () => number
  readonly close: (done: () => void) => void
}

interface Bindings {
  binding(name: 'pipe_wrap'): {
    readonly Pipe: new (type: number) => Handle
    readonly PipeConnectWrap: new () => Request
    readonly constants: { readonly SOCKET: number }
  }
  binding(name: 'stream_wrap'): {
    readonly WriteWrap: new () => Request
    /** Results of the last call, at the three indexes. */
    readonly streamBaseState: Int32Array
    readonly kReadBytesOrError: number
    readonly kArrayBufferOffset: number
    readonly kLastWriteWasAsync: number
  }
}

const bindings = process as typeof process & Bindings
const pipes = bindings.binding('pipe_wrap')
const streams = bindings.binding('stream_wrap')
const UV_EOF = -4095

export class UnixClient implements ByteConnection {
  readonly #handle = new pipes.Pipe(pipes.constants.SOCKET)
  readonly #path: string
  readonly #events: ByteEvents
  /** Until it is connected. */
  #unsent: Uint8Array[] | undefined = []
  #writing = 0
  #onDrained: (() => void) | undefined
  #wantsBytes = false
  #isClosed = false

  /** Begins to connect. */
  constructor(path: string, events: ByteEvents) {
    this.#path = path
    this.#events = events
    this.#handle.onread = (memory) => this.#read(memory)
    const request = new pipes.PipeConnectWrap()
    request.oncomplete = (result) => this.#connected(result)
    this.#succeeded('connect', this.#handle.connect(request, path))
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  write(given: string | Uint8Array): void {
    if (this.#isClosed) return
    const bytes = typeof given === 'string' ? Buffer.from(given) : given
    if (this.#unsent !== undefined) {
      this.#unsent.push(bytes)
      return
    }
    const request = new streams.WriteWrap()
    request.buffer = bytes
    request.oncomplete = (result) => {
      this.#writing--
      if (this.#succeeded('write', result)) this.#tellDrained()
    }
    const isTaken = this.#succeeded('write', this.#handle.writeBuffer(request, bytes))
    if (isTaken && stateOf(streams.kLastWriteWasAsync) !== 0) this.#writing++
  }

  drained(): Promise<void> {
    return new Promise((resolve) => {
      this.#onDrained = resolve
      this.#tellDrained()
    })
  }

  pause(): void {
    this.#setReading(false)
  }

  resume(): void {
    this.#setReading(true)
  }

  close(error?: Error): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#handle.close(() => this.#events.onClosed(error))
    this.#tellDrained()
  }

  #connected(result: number): void {
    if (!this.#succeeded('connect', result)) return
    const unsent = this.#unsent ?? []
    this.#unsent = undefined
    if (this.#wantsBytes) this.#succeeded('read', this.#handle.readStart())
    for (const bytes of unsent) this.write(bytes)
    this.#tellDrained()
  }

  #setReading(wantsBytes: boolean): void {
    if (wantsBytes === this.#wantsBytes) return
    this.#wantsBytes = wantsBytes
    if (this.#isClosed || this.#unsent !== undefined) return
    this.#succeeded('read', wantsBytes ? this.#handle.readStart() : this.#handle.readStop())
  }

  #read(memory: ArrayBuffer | undefined): void {
    const size = stateOf(streams.kReadBytesOrError)
    if (size === UV_EOF) {
      this.#events.onEnd()
      this.close()
    } else if (this.#succeeded('read', Math.min(size, 0)) && size > 0 && memory !== undefined) {
      this.#events.onData(Buffer.from(memory, stateOf(streams.kArrayBufferOffset), size))
    }
  }

  #tellDrained(): void {
    if (this.#isClosed || (this.#unsent === undefined && this.#writing === 0)) this.#onDrained?.()
  }

  /** False if it is closed, or is closed now with an error like those of node:net. */
  #succeeded(syscall: 'connect' | 'read' | 'write', errno: number): boolean {
    if (errno !== 0 && !this.#isClosed) {
      const code = getSystemErrorName(errno)
      const where = syscall === 'connect' ? { address: this.#path } : {}
      const message = [syscall, code, ...Object.values(where)].join(' ')
      this.close(Object.assign(new Error(message), { errno, code, syscall, ...where }))
    }
    return !this.#isClosed
  }
}

/** The bytes that a handle's `onread` is called for; the memory may hold more. Undefined for an end or an error. */
export function bytesRead(memory: ArrayBuffer | undefined): Uint8Array | undefined {
  const size = stateOf(streams.kReadBytesOrError)
  if (memory === undefined || size <= 0) return undefined
  return new Uint8Array(memory, stateOf(streams.kArrayBufferOffset), size)
}

function stateOf(index: number): number {
  return streams.streamBaseState[index] ?? 0
}
