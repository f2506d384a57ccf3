// A secure stream carries encrypted records over a TCP socket or any other Duplex. Records arrive
// complete, in order and from the authenticated peer. The stream distinguishes a graceful close
// from a lost connection.
//
//   dialing/accepting --handshake, usually at most 5 s--> open --graceful close or loss--> closed
//
// net/wire/mux.ts defines the contents of the records.

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import { writeAtOnce } from '../linux/sockets/stream-handle.ts'
import { isTcp } from '../linux/sockets/tcp-socket.ts'
import { noteBuffer } from '../native/gc-pressure.ts'
import {
  createInitiator,
  createResponder,
  encodeVerdict,
  type HandshakeResponderOptions,
  handshakeBytesMax,
  type InitiatorOptions,
  type Outcome,
  type PeerProof,
  verdictBytesMax,
} from './handshake.ts'
import type { NoiseResult } from './noise.ts'
import {
  aesKey,
  createRecordOpener,
  createRecordSealer,
  createUnitParser,
  encodeUnit,
  recordBytesMax,
  unitBytesMax,
  unitOverheadBytes,
} from './records.ts'

/**
 * The usual time limit for the whole handshake, including the final message in which the responder
 * accepts or rejects the connection.
 */
export const handshakeTimeoutMs = 5_000
/** How long a closing stream waits for the peer's close record. */
const lingerMs = 2_000

export interface HandshakeOptions {
  readonly timers: Timers
  readonly timeoutMs?: number
  /** Cancels the handshake. */
  readonly signal?: AbortSignal
}

export interface AcceptOptions extends HandshakeOptions {
  /**
   * Called after the first message has arrived. The expensive part of the handshake waits until the
   * returned promise resolves.
   */
  readonly admit?: () => Promise<void>
  /**
   * Called and awaited before a rejection is sent, so that the caller can slow down guessing
   * attacks.
   */
  readonly refuse?: (error: CodedError) => Promise<void>
}

/**
 * Performs the initiator's handshake on a connected socket. On failure, destroys the socket and
 * rejects with the peer's error, or with `timeout`, `bad-request` or `unavailable`.
 */
export async function dialSecure(
  socket: Duplex,
  initiator: InitiatorOptions,
  options: HandshakeOptions,
): Promise<SecureStream> {
  return withDeadline(new UnitSocket(socket), options, async (units) => {
    const machine = createInitiator(initiator)
    units.write(encodeUnit(machine.first()))
    const { message, ...outcome } = machine.third(await units.read(handshakeBytesMax[1]))
    units.write(encodeUnit(message))
    if ('refusal' in outcome) throw outcome.refusal
    const stream = new SecureStream(units, { ...outcome, timers: options.timers })
    machine.checkVerdict(await stream.readFirst(verdictBytesMax))
    return stream
  })
}

/** Performs the responder's handshake. It fails in the same ways as `dialSecure`. */
export async function acceptSecure(
  socket: Duplex,
  responder: HandshakeResponderOptions,
  options: AcceptOptions,
): Promise<SecureStream> {
  return withDeadline(new UnitSocket(socket), options, async (units) => {
    const machine = createResponder(responder)
    const first = await units.read(handshakeBytesMax[0])
    await options.admit?.()
    units.write(encodeUnit(machine.second(first)))
    const outcome = await machine.finish(await units.read(handshakeBytesMax[2]))
    if ('refusal' in outcome) {
      await options.refuse?.(outcome.refusal)
      const seal = createRecordSealer(outcome.noise.sendKey)
      await units.end(seal(encodeVerdict(outcome.refusal)))
      throw outcome.refusal
    }
    const stream = new SecureStream(units, { ...outcome, timers: options.timers })
    units.gather(options.timers)
    stream.send(encodeVerdict(undefined), () => {})
    return stream
  })
}

async function withDeadline<T>(
  units: UnitSocket,
  options: HandshakeOptions,
  run: (units: UnitSocket) => Promise<T>,
): Promise<T> {
  const timeoutMs = options.timeoutMs ?? handshakeTimeoutMs
  const cancel = options.timers.after(timeoutMs, () =>
    units.destroy(new CodedError('timeout', `no handshake within ${timeoutMs / 1_000} s`)),
  )
  const abort = (): void =>
    units.destroy(new CodedError('unavailable', 'the connection attempt was cancelled'))
  if (options.signal?.aborted === true) abort()
  options.signal?.addEventListener('abort', abort, { once: true })
  try {
    return await run(units)
  } catch (error) {
    units.destroy(error instanceof CodedError ? error : undefined)
    throw error
  } finally {
    cancel()
    options.signal?.removeEventListener('abort', abort)
  }
}

/** Receives the events of a secure stream. */
export interface StreamListener {
  readonly onRecord: (plain: Uint8Array) => void
  /**
   * Called once, as the last event. `error` is undefined if either side closed the stream
   * gracefully.
   */
  readonly onClose: (error: CodedError | undefined) => void
}

/**
 * A pool of buffers for large records. Allocating a buffer for each record would cost more than
 * encrypting it.
 */
const buffers: Uint8Array[] = []
const buffersMax = 4
const largeBytesMin = 4 * 1024

/** An established secure stream. The socket is not read until `listen` is called. */
export class SecureStream {
  readonly peer: PeerProof
  readonly #units: UnitSocket
  readonly #timers: Timers
  #seal: ReturnType<typeof createRecordSealer>
  #open: (sealed: Uint8Array) => Uint8Array
  readonly #aesKeys: { readonly send: Uint8Array; readonly receive: Uint8Array }
  readonly #noise: NoiseResult
  #isClosing = false
  #cancelLinger: (() => void) | undefined

  constructor(
    units: UnitSocket,
    options: Outcome & { readonly noise: NoiseResult; readonly timers: Timers },
  ) {
    this.peer = options.peer
    this.#units = units
    this.#timers = options.timers
    this.#noise = options.noise
    this.#seal = createRecordSealer(options.noise.sendKey)
    this.#open = createRecordOpener(options.noise.receiveKey)
    this.#aesKeys = {
      send: aesKey(options.noise.sendKey),
      receive: aesKey(options.noise.receiveKey),
    }
  }

  /**
   * Switches one direction to AES-256-GCM, starting with the next record. The peer must switch at
   * the same record.
   */
  useAes(direction: 'send' | 'receive'): void {
    const cipher = 'aes-256-gcm'
    if (direction === 'send') this.#seal = createRecordSealer(this.#aesKeys.send, { cipher })
    else this.#open = createRecordOpener(this.#aesKeys.receive, { cipher })
  }

  /**
   * Hands the connection over to the caller, which must not have called `listen`. Returns the
   * session keys and the bytes read since the handshake. The caller must derive its own keys from
   * the session keys.
   */
  release(): {
    readonly sendKey: Uint8Array
    readonly receiveKey: Uint8Array
    readonly rest: Uint8Array
  } {
    this.#isClosing = true
    const { sendKey, receiveKey } = this.#noise
    return { sendKey, receiveKey, rest: this.#units.release() }
  }

  /** Reads the first record, which completes the handshake. */
  async readFirst(bytesMax: number): Promise<Uint8Array> {
    return this.#open(await this.#units.read(bytesMax))
  }

  listen(listener: StreamListener): void {
    this.#units.stream({
      onUnit: (sealed) => {
        const plain = this.#open(sealed)
        if (plain.length > 0) listener.onRecord(plain)
        else this.#sendClose(true)
      },
      onEnd: (error) => {
        this.#cancelLinger?.()
        const wasSaid = this.#isClosing
        listener.onClose(wasSaid ? undefined : (error ?? closedUnexpectedly()))
      },
    })
  }

  /**
   * Encrypts and sends one record. `onSent` is called when the kernel has accepted the record,
   * which can be before this method returns. `onSent` is never called if the record cannot be sent.
   */
  send(plain: Uint8Array, onSent: () => void): void {
    if (this.#isClosing || plain.length === 0) return
    if (plain.length < largeBytesMin || !this.#units.isOwn) {
      // The buffer comes from Node's pool, because a separate allocation would cost more than
      // encrypting a heartbeat.
      const room = Buffer.allocUnsafe(plain.length + unitOverheadBytes)
      this.#units.writeSmall(this.#seal(plain, room), onSent)
      return
    }
    const buffer = buffers.pop() ?? new Uint8Array(recordBytesMax + unitOverheadBytes)
    this.#units.write(this.#seal(plain, buffer), () => {
      if (buffers.length < buffersMax) buffers.push(buffer)
      onSent()
    })
  }

  /** Closes the stream gracefully, after the records that were already sent. */
  close(): void {
    this.#sendClose(false)
  }

  /** Closes the socket immediately. The peer sees a lost connection. */
  destroy(error?: CodedError): void {
    this.#units.destroy(error)
  }

  #sendClose(isAnswer: boolean): void {
    if (!this.#isClosing) {
      this.#isClosing = true
      void this.#units.end(this.#seal(new Uint8Array(0))).catch(() => {})
      this.#cancelLinger = this.#timers.after(lingerMs, () => this.#units.destroy(undefined))
    }
    if (isAnswer) this.#units.finish()
  }
}

function closedUnexpectedly(): CodedError {
  return new CodedError('unavailable', 'the connection was closed unexpectedly')
}

interface UnitListener {
  /**
   * Handles one length-prefixed message. If this callback throws a CodedError, the socket is
   * closed.
   */
  readonly onUnit: (unit: Uint8Array) => void
  readonly onEnd: (error: CodedError | undefined) => void
}

/**
 * Reads length-prefixed messages (units) from a Duplex. At first, the caller requests each message
 * with `read`. Later, `stream` delivers them to a listener.
 */
class UnitSocket {
  /**
   * Whether this is a TCP socket. A TCP socket does not share its buffers with the peer, whereas
   * the two ends of an in-memory pipe use the same buffers.
   */
  readonly isOwn: boolean
  readonly #socket: Duplex
  readonly #parser = createUnitParser()
  #waiting: { bytesMax: number; resolve: (unit: Uint8Array) => void; reject: Reject } | undefined
  #listener: UnitListener | undefined
  #error: CodedError | undefined
  #isEnded = false
  #isEndReported = false

  constructor(socket: Duplex) {
    this.#socket = socket
    this.isOwn = isTcp(socket)
    socket.on('data', (bytes: Buffer) => {
      // The Buffer is converted to a Uint8Array, because later code expects `slice` to make a copy,
      // and `Buffer.slice` does not.
      const { buffer, byteOffset, length } = bytes
      this.#received(
        this.isOwn ? new Uint8Array(buffer, byteOffset, length) : new Uint8Array(bytes),
      )
    })
    socket.on('error', (error: Error) => this.#ended(asCoded(error)))
    socket.on('end', () => {
      this.#ended(undefined)
      // The peer has closed its side, so the socket is destroyed unless its last bytes are still
      // being written.
      if (!socket.writableEnded) socket.destroy()
    })
    socket.on('close', () => this.#ended(undefined))
    socket.pause()
  }

  /**
   * Reads the next length-prefixed unit (a handshake message or a record). Rejects if the socket
   * closes first. Only one call may be pending at a time.
   */
  read(bytesMax: number): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      this.#waiting = { bytesMax, resolve, reject }
      this.#deliver()
      if (this.#waiting !== undefined && !this.#isEnded) this.#socket.resume()
    })
  }

  /** Delivers all further units (length-prefixed messages, see records.ts) to the listener. */
  stream(listener: UnitListener): void {
    this.#listener = listener
    this.#deliver()
    if (this.#isEnded) return
    this.#socket.resume()
  }

  /** Gives up ownership of the socket, and returns the bytes that were read but not parsed. */
  release(): Uint8Array {
    this.#socket.uncork()
    // Each `read` emits a 'data' event, which pushes the chunk into the parser.
    while (this.#socket.read() !== null);
    this.#isEnded = true
    this.#isEndReported = true
    return this.#parser.rest()
  }

  /**
   * Corks the socket until the end of this event loop iteration, so that the next writes share one
   * packet.
   */
  gather({ soon }: Timers): void {
    if (soon === undefined) return
    this.#socket.cork()
    soon(() => soon(() => this.#socket.uncork()))
  }

  write(bytes: Uint8Array, onSent: () => void = () => {}): void {
    if (this.#isEnded || this.#socket.writableEnded) return
    this.#socket.write(bytes, (error) => {
      if (!error) onSent()
    })
  }

  /** Like `write`, but bypasses Node's stream layer when the stream's write buffer is empty. */
  writeSmall(bytes: Uint8Array, onSent: () => void): void {
    const socket = this.#socket
    const sentBytes = !this.#isEnded && isTcp(socket) ? writeAtOnce(socket, bytes) : 0
    if (sentBytes === bytes.length) onSent()
    else this.write(bytes.subarray(sentBytes), onSent)
  }

  /** Sends the final bytes and half-closes the socket. */
  end(bytes: Uint8Array): Promise<void> {
    if (this.#isEnded || this.#socket.writableEnded) return Promise.resolve()
    return new Promise((resolve) => {
      this.#socket.once('close', resolve)
      this.#socket.end(bytes, () => resolve())
    })
  }

  /** Stops reading, and destroys the socket once the pending writes have been sent. */
  finish(): void {
    if (this.#socket.writableFinished) this.#socket.destroy()
    else this.#socket.once('finish', () => this.#socket.destroy())
    this.#ended(undefined)
  }

  destroy(error: CodedError | undefined): void {
    this.#error ??= error
    this.#socket.uncork()
    this.#socket.destroy()
    this.#ended(undefined)
  }

  #received(bytes: Uint8Array): void {
    noteBuffer(bytes.length)
    if (this.#isEnded) return
    this.#parser.push(bytes)
    this.#deliver()
    if (this.#waiting === undefined && this.#listener === undefined) this.#socket.pause()
  }

  #deliver(): void {
    try {
      for (;;) {
        if (this.#isEndReported) return
        const bytesMax = this.#waiting?.bytesMax ?? unitBytesMax
        if (this.#waiting === undefined && this.#listener === undefined) return
        const unit = this.#parser.next(bytesMax)
        if (unit === undefined) break
        const waiting = this.#waiting
        this.#waiting = undefined
        if (waiting !== undefined) waiting.resolve(unit)
        else this.#listener?.onUnit(unit)
      }
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.destroy(error)
    }
    if (this.#isEnded) this.#reportEnd()
  }

  #ended(error: CodedError | undefined): void {
    this.#error ??= error
    if (!this.#isEnded) {
      this.#isEnded = true
      this.#deliver()
    }
    this.#reportEnd()
  }

  #reportEnd(): void {
    if (this.#isEndReported) return
    if (this.#waiting !== undefined) {
      this.#waiting.reject(this.#error ?? hungUp())
      this.#waiting = undefined
    }
    if (this.#listener === undefined) return
    this.#isEndReported = true
    this.#listener.onEnd(this.#error)
  }
}

type Reject = (error: CodedError) => void

function hungUp(): CodedError {
  return new CodedError('unavailable', 'the peer closed the connection during the handshake')
}

function asCoded(error: Error): CodedError {
  return new CodedError('unavailable', `the connection was lost: ${reasonOf(error)}`, {
    cause: error,
  })
}
