// A secure stream: a TCP socket (or any Duplex) after the handshake, which carries encrypted records. They come out in
// order, whole, and from the peer that has proved who it is. A good-bye is told from a connection that was cut.
//
//   dialing/accepting --handshake, at most 5 s--> open --good-bye or cut--> closed
//
// What the records mean is left to net/wire/mux.ts.

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import { writeAtOnce } from '../linux/sockets/stream-handle.ts'
import { isTcp } from '../linux/sockets/tcp-socket.ts'
import { noteBuffer } from '../native/gc-pressure.ts'
import {
  checkVerdict,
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

/** From the first byte to the verdict. */
export const handshakeTimeoutMs = 5_000
/** How long a closed stream waits for the other's good-bye. */
const lingerMs = 2_000

export interface HandshakeOptions {
  readonly timers: Timers
  readonly timeoutMs?: number
  /** Gives the handshake up. */
  readonly signal?: AbortSignal
}

export interface AcceptOptions extends HandshakeOptions {
  /** Called with the first message in hand: resolves when there is time for the costly rest. */
  readonly admit?: () => Promise<void>
  /** Called with a refusal before it is sent, and waited for: that slows down guesses. */
  readonly refuse?: (error: CodedError) => Promise<void>
}

/**
 * The initiator's handshake over a connected socket. Rejects with CodedError (the other's refusal,
 * timeout, bad-request, unavailable); the socket is then destroyed.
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
    const stream = new SecureStream(units, { ...outcome, timers: options.timers })
    checkVerdict(await stream.readFirst(verdictBytesMax))
    return stream
  })
}

/** The responder's handshake; otherwise as dialSecure. */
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

/** What comes from a stream. */
export interface StreamListener {
  readonly onRecord: (plain: Uint8Array) => void
  /** Once, last. undefined: the other said good-bye, or we closed; else what went wrong. */
  readonly onClose: (error: CodedError | undefined) => void
}

/** Buffers of large records, used again: new memory for each would cost more than encryption. */
const buffers: Uint8Array[] = []
const buffersMax = 4
const largeBytesMin = 4 * 1024

/** An open stream. Its user must listen; until then the socket is not read. */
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

  /** From the next record on this direction is encrypted by AES-256-GCM; the other side must know. */
  useAes(direction: 'send' | 'receive'): void {
    const cipher = 'aes-256-gcm'
    if (direction === 'send') this.#seal = createRecordSealer(this.#aesKeys.send, { cipher })
    else this.#open = createRecordOpener(this.#aesKeys.receive, { cipher })
  }

  /**
   * Gives the connection away, before anybody has listened: the keys that the handshake has brought,
   * and what was read of the socket since. Whoever has it now derives keys of his own from them.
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

  /** The first record, while still in the handshake. */
  async readFirst(bytesMax: number): Promise<Uint8Array> {
    return this.#open(await this.#units.read(bytesMax))
  }

  listen(listener: StreamListener): void {
    this.#units.stream({
      onUnit: (sealed) => {
        const plain = this.#open(sealed)
        if (plain.length > 0) listener.onRecord(plain)
        else this.#sayGoodbye(true)
      },
      onEnd: (error) => {
        this.#cancelLinger?.()
        const wasSaid = this.#isClosing
        listener.onClose(wasSaid ? undefined : (error ?? cut()))
      },
    })
  }

  /** Seals and sends one record. `onSent` is called when the kernel has it: at once, later or never. */
  send(plain: Uint8Array, onSent: () => void): void {
    if (this.#isClosing || plain.length === 0) return
    if (plain.length < largeBytesMin || !this.#units.isOwn) {
      // A piece of Node's pool: memory of its own would cost a heartbeat more than to seal it.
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

  /** Says good-bye after what was sent. */
  close(): void {
    this.#sayGoodbye(false)
  }

  /** Ends at once. The other side sees a cut. */
  destroy(error?: CodedError): void {
    this.#units.destroy(error)
  }

  #sayGoodbye(isAnswer: boolean): void {
    if (!this.#isClosing) {
      this.#isClosing = true
      void this.#units.end(this.#seal(new Uint8Array(0))).catch(() => {})
      this.#cancelLinger = this.#timers.after(lingerMs, () => this.#units.destroy(undefined))
    }
    if (isAnswer) this.#units.finish()
  }
}

function cut(): CodedError {
  return new CodedError('unavailable', 'the connection was cut: the peer did not announce its end')
}

interface UnitListener {
  /** May throw CodedError, which ends the socket. */
  readonly onUnit: (unit: Uint8Array) => void
  readonly onEnd: (error: CodedError | undefined) => void
}

/** A Duplex that is read unit by unit: first each on demand, then as they come. */
class UnitSocket {
  /** A TCP socket: its bytes are copies, not memory that both ends of a pipe share. */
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
      // Plain bytes, whose slices are copies; a Buffer's are not.
      const { buffer, byteOffset, length } = bytes
      this.#received(
        this.isOwn ? new Uint8Array(buffer, byteOffset, length) : new Uint8Array(bytes),
      )
    })
    socket.on('error', (error: Error) => this.#ended(asCoded(error)))
    socket.on('end', () => {
      this.#ended(undefined)
      // Nobody waits for our half any more; what was written last may still leave.
      if (!socket.writableEnded) socket.destroy()
    })
    socket.on('close', () => this.#ended(undefined))
    socket.pause()
  }

  /** The next unit. One call at a time. Rejects when the socket ends first. */
  read(bytesMax: number): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      this.#waiting = { bytesMax, resolve, reject }
      this.#deliver()
      if (this.#waiting !== undefined && !this.#isEnded) this.#socket.resume()
    })
  }

  /** From now on all units go to the listener. */
  stream(listener: UnitListener): void {
    this.#listener = listener
    this.#deliver()
    if (this.#isEnded) return
    this.#socket.resume()
  }

  /** What was read and belongs to no unit yet; the socket is somebody else's now. */
  release(): Uint8Array {
    this.#socket.uncork()
    // Each piece comes by the listener for data.
    while (this.#socket.read() !== null);
    this.#isEnded = true
    this.#isEndReported = true
    return this.#parser.rest()
  }

  /** What is written in this turn, or is put off to its end by then, leaves as one packet. */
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

  /** The same, past Node's stream if that is empty. */
  writeSmall(bytes: Uint8Array, onSent: () => void): void {
    const socket = this.#socket
    const sentBytes = !this.#isEnded && isTcp(socket) ? writeAtOnce(socket, bytes) : 0
    if (sentBytes === bytes.length) onSent()
    else this.write(bytes.subarray(sentBytes), onSent)
  }

  /** Sends the last bytes and ends our half. */
  end(bytes: Uint8Array): Promise<void> {
    if (this.#isEnded || this.#socket.writableEnded) return Promise.resolve()
    return new Promise((resolve) => {
      this.#socket.once('close', resolve)
      this.#socket.end(bytes, () => resolve())
    })
  }

  /** Nothing more is expected: closes once what was sent has left. */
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
