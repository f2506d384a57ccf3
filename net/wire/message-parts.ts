// Reassembles messages that do not fit into one record and therefore arrive in several frames.

import { concatBytes } from '../../core/base/bytes.ts'
import type { MuxFrame } from './frames.ts'
import { protocolError } from './mux-errors.ts'
import { viewBytesMin } from './mux-stream.ts'

/**
 * The maximum number of partly received messages. It leaves room for a one-way message, a request,
 * a reply and a few messages that the sender has canceled.
 */
const messagesMax = 8
/**
 * The minimum size of a message part. Smaller parts are rejected, because their overhead would be
 * larger than their data. A correct sender never produces parts of less than 57 bytes.
 */
const partBytesMin = 32

export class MessageParts {
  readonly #bytesMax: number
  readonly #byId = new Map<number, { readonly parts: Uint8Array[]; bytes: number }>()

  /** `bytesMax` is the size limit of one message. */
  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  has(id: number): boolean {
    return this.#byId.has(id)
  }

  /**
   * Adds a frame, and returns the message once its last part has arrived. If the frame violates a
   * limit, throws `bad-request` without buffering the frame.
   */
  add({ id, isPart, payload }: MuxFrame): Uint8Array | undefined {
    const held = this.#byId.get(id)
    const bytes = (held?.bytes ?? 0) + payload.length
    if (bytes > this.#bytesMax) {
      throw protocolError(`sends a message of more than ${this.#bytesMax} bytes`)
    }
    if (held === undefined && !isPart) return payload
    if (held === undefined && this.#byId.size >= messagesMax) {
      throw protocolError('sends too many parts')
    }
    if (isPart && payload.length < partBytesMin) {
      throw protocolError('sends parts that are too small')
    }
    const message = held ?? { parts: [], bytes: 0 }
    // A small payload is copied, because a view would keep the whole received buffer in memory.
    message.parts.push(payload.length < viewBytesMin ? payload.slice() : payload)
    message.bytes = bytes
    this.#byId.set(id, message)
    if (isPart) return undefined
    this.#byId.delete(id)
    const [only] = message.parts
    return only !== undefined && message.parts.length === 1 ? only : concatBytes(message.parts)
  }

  delete(id: number): void {
    this.#byId.delete(id)
  }

  clear(): void {
    this.#byId.clear()
  }
}
