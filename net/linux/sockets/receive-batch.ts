// Receives several datagrams with one system call (recvmmsg(2)). If a batch is not full, the socket
// is empty, so the caller can skip the final call that would return EAGAIN.
//
//   struct msghdr (56 bytes, bits/socket.h)     struct mmsghdr (64): msghdr, then u32 length at 56
//     0 name  8 its length  16 iovec  24 their count  32 control  40 its length  48 flags

import { errno } from '../../native/ffi.ts'
import type { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'
import { MSG_DONTWAIT } from '../constants.ts'
import { packetInfoBytes } from './packet-info.ts'
import { socketAddressBytes } from './socket-address.ts'

export const SOL_UDP = 17
export const UDP_GRO = 104
export const messageHeaderBytes = 64

const addressBytes = 32
const controlBytes = packetInfoBytes
const iovecBytes = 16
/**
 * The size of one receive buffer. It holds the largest possible datagram, or several datagrams that
 * generic receive offload (GRO) has merged.
 */
const bufferBytes = 65_536
const messagesMax = 8

/** The number of bytes that a ReceiveBatch takes from its `Memory`. */
export const receiveBatchBytes =
  messagesMax * (messageHeaderBytes + addressBytes + controlBytes + iovecBytes + bufferBytes)

/**
 * All positions are offsets in `memory`. Received data is valid until the next call of `receive`.
 */
export class ReceiveBatch {
  readonly memory: Memory
  readonly #syscalls = syscallBatch()
  readonly #headersAt: number
  readonly #headers: number
  readonly #addressesAt: number
  readonly #controlsAt: number
  readonly #buffersAt: number
  /** The views are reused, because creating a DataView needs a call into V8's runtime. */
  readonly #controls: DataView[] = []
  #received = messagesMax

  constructor(memory: Memory) {
    this.memory = memory
    this.#headersAt = memory.take(messagesMax * messageHeaderBytes)
    this.#headers = memory.locate(this.#headersAt)
    this.#addressesAt = memory.take(messagesMax * addressBytes)
    this.#controlsAt = memory.take(messagesMax * controlBytes)
    this.#buffersAt = memory.take(messagesMax * bufferBytes)
    const iovecsAt = memory.take(messagesMax * iovecBytes)
    for (let index = 0; index < messagesMax; index++) {
      const at = this.#headersAt + index * messageHeaderBytes
      const iovecAt = iovecsAt + index * iovecBytes
      memory.setPointer(iovecAt, this.bufferAt(index))
      memory.setSize(iovecAt + 8, bufferBytes)
      memory.setPointer(at, this.addressAt(index))
      memory.setPointer(at + 16, iovecAt)
      memory.setSize(at + 24, 1)
      memory.setPointer(at + 32, this.#controlsAt + index * controlBytes)
    }
  }

  /** Receives up to 8 messages. Returns their number, or a negative errno. */
  receive(fd: number): number {
    const { view } = this.memory
    for (let index = 0; index < this.#received; index++) {
      const at = this.#headersAt + index * messageHeaderBytes
      view.setUint32(at + 8, socketAddressBytes, true)
      view.setUint32(at + 40, controlBytes, true)
    }
    const { recvmmsg } = this.#syscalls.callees
    const count = this.#syscalls.call(recvmmsg, fd, this.#headers, messagesMax, MSG_DONTWAIT)
    this.#received = Math.max(0, count)
    return count >= 0 ? count : -errno()
  }

  /** True if the last `receive` emptied the socket. */
  get isDrained(): boolean {
    return this.#received < messagesMax
  }

  /** Returns the offset of a message's buffer. */
  bufferAt(index: number): number {
    return this.#buffersAt + index * bufferBytes
  }

  /** Returns the length of a message in bytes. */
  lengthOf(index: number): number {
    return this.memory.view.getUint32(this.#headersAt + index * messageHeaderBytes + 56, true)
  }

  /** Returns a view of a message's bytes. */
  bytesOf(index: number): Uint8Array {
    const at = this.bufferAt(index)
    return this.memory.bytes.subarray(at, at + this.lengthOf(index))
  }

  /** Returns the offset of the sender's socket address. */
  addressAt(index: number): number {
    return this.#addressesAt + index * addressBytes
  }

  /** Returns a copy of the sender's socket address. */
  addressOf(index: number): Uint8Array {
    const at = this.addressAt(index)
    return this.memory.bytes.slice(at, at + socketAddressBytes)
  }

  /** Returns a view of a message's control messages. */
  controlOf(index: number): DataView {
    const { view } = this.memory
    const used = view.getUint32(this.#headersAt + index * messageHeaderBytes + 40, true)
    const known = this.#controls[index]
    if (known?.byteLength === used) return known
    const control = new DataView(view.buffer, this.#controlsAt + index * controlBytes, used)
    this.#controls[index] = control
    return control
  }

  /**
   * Returns the size of each datagram in a message that the kernel has merged from several
   * datagrams (GRO). The last datagram may be shorter.
   */
  pieceBytesOf(index: number): number {
    const { view } = this.memory
    const used = view.getUint32(this.#headersAt + index * messageHeaderBytes + 40, true)
    const at = this.#controlsAt + index * controlBytes
    const isBatch =
      used >= 20 &&
      view.getInt32(at + 8, true) === SOL_UDP &&
      view.getInt32(at + 12, true) === UDP_GRO
    return isBatch ? view.getInt32(at + 16, true) : this.lengthOf(index)
  }
}
