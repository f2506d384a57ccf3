// Batches datagrams (pieces) for one address, so that one system call sends them all (UDP_SEGMENT).
// All pieces but the last must have the same length, so a shorter piece ends the batch.
//
//   memory   ... | header | sealed bytes of piece 0 | of piece 1 | of piece 2 | ...
//   iovecs         [ header and piece 0 ] [ header 1 ] [ piece 1 ] [ header 2 ] [ piece 2 ]
//
// A group is encrypted directly into the send buffer. The headers of its later pieces are stored
// separately, and the kernel gathers them through iovecs.

import { EAGAIN, EINVAL } from '../linux/constants.ts'
import type { UdpSocket } from '../linux/sockets/udp.ts'
import type { Memory } from '../native/memory.ts'
import { groupBytesMax, headerBytes } from './wire.ts'

/** The maximum number of datagrams into which the kernel splits one buffer (UDP_MAX_SEGMENTS). */
const batchPiecesMax = 64
/**
 * A batch of datagrams must fit into one IP packet, because the kernel treats it as one packet
 * until it splits the batch.
 */
const batchBytesMax = 65_000
/**
 * The size of the buffer for encrypted messages. The batch is sent when more than `flushBytes` of
 * this buffer is used.
 */
const bufferBytes = 192 * 1024
const flushBytes = bufferBytes - groupBytesMax - 4_096

const EIO = 5
const EMSGSIZE = 90
const EOPNOTSUPP = 95

/** The reason why a batch could not be sent. */
export type SendFault = 'queue-full' | 'too-long' | 'unreachable'

export interface SendBatchOptions {
  readonly memory: Memory
  readonly socket: UdpSocket
  /**
   * Called when a batch could not be sent. The batch is kept if the fault is 'queue-full', and is
   * lost otherwise.
   */
  readonly onFault: (fault: SendFault, addressAt: number) => void
}

export class SendBatch {
  /**
   * Whether the socket's send queue is full. While this is true, the batch accepts no more
   * messages. A successful `flush` resets it.
   */
  isBlocked = false
  readonly #options: SendBatchOptions
  readonly #bufferAt: number
  readonly #headersAt: number
  readonly #iovecsAt: number
  readonly #pieceHeader = new Int32Array(batchPiecesMax)
  readonly #pieceAt = new Int32Array(batchPiecesMax)
  readonly #pieceLength = new Int32Array(batchPiecesMax)
  #groupAt: number
  #addressAt = 0
  #pieces = 0
  #bytes = 0
  #size = 0
  #isClosed = false
  #hasSegments: boolean

  constructor(options: SendBatchOptions) {
    const { memory } = options
    this.#options = options
    this.#bufferAt = memory.take(bufferBytes)
    this.#headersAt = memory.take(batchPiecesMax * headerBytes)
    this.#iovecsAt = memory.take(2 * batchPiecesMax * 16)
    this.#groupAt = this.#bufferAt
    this.#hasSegments = options.socket.hasSegments
  }

  /**
   * The offset at which the caller must write the next message (group): first its header, and then
   * its encrypted bytes.
   */
  get groupAt(): number {
    return this.#groupAt
  }

  /**
   * Adds the message (group) that the caller has written at `groupAt`. `length` counts the
   * encrypted bytes after the header.
   */
  add(group: {
    readonly addressAt: number
    readonly length: number
    readonly stride: number
    readonly count: number
  }): void {
    const { view } = this.#options.memory
    const { length, count } = group
    const headerAt = this.#groupAt
    const sealedAt = headerAt + headerBytes
    const stride = count === 1 ? length : group.stride
    this.#groupAt = sealedAt + length
    for (let index = 0; index < count; index++) {
      const at = sealedAt + index * stride
      const size = Math.min(stride, sealedAt + length - at)
      if (!this.#fits(group.addressAt, size)) this.#sendBatch()
      if (this.isBlocked) return
      const piece = this.#pieces
      const ownHeaderAt = index === 0 ? headerAt : this.#headersAt + piece * headerBytes
      if (index > 0) {
        // For 16 bytes, copying word by word is faster than calling copyWithin.
        for (let byte = 0; byte < headerBytes; byte += 4) {
          view.setUint32(ownHeaderAt + byte, view.getUint32(headerAt + byte, true), true)
        }
        view.setUint8(ownHeaderAt + 1, (index << 4) | (count - 1))
      }
      this.#append(group.addressAt, { headerAt: ownHeaderAt, at, size })
    }
    if (this.#groupAt > this.#bufferAt + flushBytes) this.flush()
  }

  /** Sends the datagrams that are waiting in the batch. */
  flush(): void {
    if (this.#pieces > 0) this.#sendBatch()
    if (this.#pieces === 0) this.#groupAt = this.#bufferAt
  }

  #fits(addressAt: number, size: number): boolean {
    if (this.#pieces === 0) return true
    return (
      !this.#isClosed &&
      addressAt === this.#addressAt &&
      size + headerBytes <= this.#size &&
      this.#pieces < batchPiecesMax &&
      this.#bytes + size + headerBytes <= batchBytesMax
    )
  }

  #append(
    addressAt: number,
    piece: { readonly headerAt: number; readonly at: number; readonly size: number },
  ): void {
    const size = piece.size + headerBytes
    if (this.#pieces === 0) {
      this.#addressAt = addressAt
      this.#size = size
      this.#isClosed = false
      this.#bytes = 0
    }
    if (size < this.#size) this.#isClosed = true
    this.#pieceHeader[this.#pieces] = piece.headerAt
    this.#pieceAt[this.#pieces] = piece.at
    this.#pieceLength[this.#pieces] = piece.size
    this.#pieces++
    this.#bytes += size
  }

  #sendBatch(): void {
    const { socket, onFault } = this.#options
    const pieceBytes = this.#pieces > 1 ? this.#size : 0
    const error =
      this.#hasSegments || pieceBytes === 0
        ? this.#sendPieces(0, this.#pieces, pieceBytes)
        : this.#sendOneByOne()
    if (error === EAGAIN) {
      this.isBlocked = true
      onFault('queue-full', this.#addressAt)
      return
    }
    this.isBlocked = false
    if ((error === EIO || error === EOPNOTSUPP) && this.#hasSegments && socket.hasSegments) {
      // The kernel cannot split a batch into datagrams if the network device lacks checksum
      // offload. From now on, the datagrams are sent one by one.
      this.#hasSegments = false
      this.#sendBatch()
      return
    }
    this.#pieces = 0
    if (error !== 0) onFault(isTooLong(error) ? 'too-long' : 'unreachable', this.#addressAt)
  }

  /**
   * Sends each datagram with its own system call. Datagrams that no longer fit into the socket's
   * queue are dropped.
   */
  #sendOneByOne(): number {
    for (let index = 0; index < this.#pieces; index++) {
      const error = this.#sendPieces(index, index + 1, 0)
      if (error === EAGAIN && index === 0) return error
      if (error !== 0 && error !== EAGAIN) return error
    }
    return 0
  }

  #sendPieces(from: number, to: number, pieceBytes: number): number {
    const { memory, socket } = this.#options
    const first = this.#pieceHeader[from] ?? 0
    if (to - from === 1 && first + headerBytes === this.#pieceAt[from]) {
      const length = headerBytes + (this.#pieceLength[from] ?? 0)
      return socket.sendOne({ addressAt: this.#addressAt, at: first, length })
    }
    let count = 0
    let end = -1
    for (let index = from; index < to; index++) {
      const headerAt = this.#pieceHeader[index] ?? 0
      const at = this.#pieceAt[index] ?? 0
      const length = this.#pieceLength[index] ?? 0
      if (headerAt + headerBytes === at) {
        if (headerAt === end) {
          // Small messages are adjacent in memory, so they share one iovec.
          const sizeAt = this.#iovecsAt + (count - 1) * 16 + 8
          memory.view.setUint32(
            sizeAt,
            memory.view.getUint32(sizeAt, true) + headerBytes + length,
            true,
          )
        } else this.#setIovec(count++, headerAt, headerBytes + length)
      } else {
        this.#setIovec(count++, headerAt, headerBytes)
        this.#setIovec(count++, at, length)
      }
      end = at + length
    }
    return socket.send({
      addressAt: this.#addressAt,
      iovecsAt: this.#iovecsAt,
      iovecs: count,
      pieceBytes,
    })
  }

  #setIovec(index: number, at: number, length: number): void {
    const { memory } = this.#options
    memory.setPointer(this.#iovecsAt + index * 16, at)
    memory.setSize(this.#iovecsAt + index * 16 + 8, length)
  }
}

function isTooLong(error: number): boolean {
  return error === EMSGSIZE || error === EINVAL
}
