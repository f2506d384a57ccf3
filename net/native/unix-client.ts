// A client connection to a Unix socket. It uses libuv's pipe handle directly, as node:net does
// internally, so node:net and its streams are not needed. Loading those modules and running them
// for the first time would take about a fifth of the run time of `agent node ls`.
//
// The handle comes from private bindings (DEP0111; see README.md). If `missingBindings` reports a
// missing binding, callers use node:net instead. The code follows lib/net.js and
// lib/internal/stream_base_commons.js of Node 26.

import { getSystemErrorName } from 'node:util'

/** The callbacks of a connection. */
export interface ByteEvents {
  readonly onData: (bytes: Buffer) => void
  /** Called when the peer has finished sending. */
  readonly onEnd: () => void
  /** Called once, after all other callbacks, with the error that closed the connection, if any. */
  readonly onClosed: (error?: Error) => void
}

/** A byte stream. Writes are queued until it is connected, and nothing is read before `resume`. */
export interface ByteConnection {
  readonly write: (bytes: string | Uint8Array) => void
  /** Resolves when the connection can take more bytes or has closed. */
  readonly drained: () => Promise<void>
  readonly pause: () => void
  readonly resume: () => void
  readonly close: () => void
  readonly isClosed: boolean
}

/** A pending libuv operation. Its result is 0 or a negative errno. */
interface Request {
  oncomplete?: (result: number) => void
  /** Protects the bytes from garbage collection during the write. */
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
  readonly Pipe: new (type: number) => Handle
  readonly PipeConnectWrap: new () => Request
  readonly constants: { readonly SOCKET: number }
  readonly WriteWrap: new () => Request
  /**
   * Node stores the results of the last libuv read or write in this array, at the three indexes
   * that are declared below.
   */
  readonly streamBaseState: Int32Array
  readonly kReadBytesOrError: number
  readonly kArrayBufferOffset: number
  readonly kLastWriteWasAsync: number
}

/**
 * The properties of Node's private bindings that this file uses, grouped by the name of the
 * binding.
 */
const required = {
  pipe_wrap: [
    'PipeConnectWrap',
    'constants.SOCKET',
    'Pipe.prototype.connect',
    'Pipe.prototype.writeBuffer',
    'Pipe.prototype.readStart',
    'Pipe.prototype.readStop',
    'Pipe.prototype.close',
  ],
  stream_wrap: [
    'WriteWrap',
    'streamBaseState',
    'kReadBytesOrError',
    'kArrayBufferOffset',
    'kLastWriteWasAsync',
  ],
} as const

const UV_EOF = -4095

let loaded: { readonly bindings: Bindings; readonly missing: readonly string[] } | undefined

/** Returns the names of the private bindings that this Node lacks. `UnixClient` works only if there are none. */
export function missingBindings(): readonly string[] {
  return load().missing
}

function load(): NonNullable<typeof loaded> {
  if (loaded !== undefined) return loaded
  const bindings = {}
  const missing: string[] = []
  for (const [name, paths] of Object.entries(required)) {
    const binding = findBinding(name)
    Object.assign(bindings, binding)
    if (binding === undefined) missing.push(name)
    else for (const path of paths) if (!hasMember(binding, path)) missing.push(`${name}.${path}`)
  }
  loaded = { bindings: bindings as Bindings, missing }
  return loaded
}

function findBinding(name: string): unknown {
  try {
    return (process as { binding?: (name: string) => unknown }).binding?.(name)
  } catch {
    // Node throws an error if it no longer exposes the requested private binding.
    return undefined
  }
}

function hasMember(binding: unknown, path: string): boolean {
  return path.split('.').reduce((value, key) => Object(value)[key], binding) !== undefined
}

export class UnixClient implements ByteConnection {
  readonly #bindings = load().bindings
  readonly #handle = new this.#bindings.Pipe(this.#bindings.constants.SOCKET)
  readonly #path: string
  readonly #events: ByteEvents
  /** The queued writes, or undefined once the socket is connected. */
  #unsent: Uint8Array[] | undefined = []
  #writing = 0
  #onDrained: (() => void) | undefined
  #wantsBytes = false
  #isClosed = false

  /** Starts connecting. */
  constructor(path: string, events: ByteEvents) {
    this.#path = path
    this.#events = events
    this.#handle.onread = (memory) => this.#read(memory)
    const request = new this.#bindings.PipeConnectWrap()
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
    const request = new this.#bindings.WriteWrap()
    request.buffer = bytes
    request.oncomplete = (result) => {
      this.#writing--
      if (this.#succeeded('write', result)) this.#notifyDrained()
    }
    const isTaken = this.#succeeded('write', this.#handle.writeBuffer(request, bytes))
    if (isTaken && this.#state('kLastWriteWasAsync') !== 0) this.#writing++
  }

  drained(): Promise<void> {
    return new Promise((resolve) => {
      this.#onDrained = resolve
      this.#notifyDrained()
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
    this.#notifyDrained()
  }

  #connected(result: number): void {
    if (!this.#succeeded('connect', result)) return
    const unsent = this.#unsent ?? []
    this.#unsent = undefined
    if (this.#wantsBytes) this.#succeeded('read', this.#handle.readStart())
    for (const bytes of unsent) this.write(bytes)
    this.#notifyDrained()
  }

  #setReading(wantsBytes: boolean): void {
    if (wantsBytes === this.#wantsBytes) return
    this.#wantsBytes = wantsBytes
    if (this.#isClosed || this.#unsent !== undefined) return
    this.#succeeded('read', wantsBytes ? this.#handle.readStart() : this.#handle.readStop())
  }

  #read(memory: ArrayBuffer | undefined): void {
    const size = this.#state('kReadBytesOrError')
    if (size === UV_EOF) {
      this.#events.onEnd()
      this.close()
    } else if (this.#succeeded('read', Math.min(size, 0)) && size > 0 && memory !== undefined) {
      this.#events.onData(Buffer.from(memory, this.#state('kArrayBufferOffset'), size))
    }
  }

  #state(index: Extract<keyof Bindings, `k${string}`>): number {
    return this.#bindings.streamBaseState[this.#bindings[index]] ?? 0
  }

  #notifyDrained(): void {
    if (this.#isClosed || (this.#unsent === undefined && this.#writing === 0)) this.#onDrained?.()
  }

  /**
   * If `errno` indicates a failure, closes the connection with an error like that of node:net.
   * Reports whether the connection is still open.
   */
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
