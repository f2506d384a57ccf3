// Holds the resources that all socket streams of the web proxy share: the event loop, the TLS
// engine and four buffers. An idle connection therefore needs no buffer of its own.
//
//   socket --> received --TLS--> plain --> user        user --> staged --TLS--> sealed --> socket

import { Memory } from '../native/memory.ts'
import { recordBytesMax, TlsEngine } from './tls-session.ts'
import type { WebLoop } from './web-loop.ts'

export const readBytesMax = 65_536
/**
 * The size of the staging buffer, which collects outgoing data. It has room for the data of one
 * full socket read, plus HTTP headers and the framing of chunked encoding.
 */
export const stagedBytesMax = readBytesMax + 2 * recordBytesMax

/** A region of memory, as a Buffer for JavaScript and as an address for C. */
export interface Area {
  readonly bytes: Buffer
  readonly at: number
}

export class StreamTools {
  readonly loop: WebLoop
  readonly received: Area
  readonly plain: Area
  readonly staged: Area
  readonly sealed: Area
  stagedCount = 0
  /** The stream whose data is in the staging buffer. */
  writer: { readonly flush: () => void } | undefined
  #isFlushDue = false
  #tls: TlsEngine | undefined

  constructor(loop: WebLoop) {
    const sizes = [readBytesMax, readBytesMax + 2 * recordBytesMax, stagedBytesMax] as const
    const sealedBytes = stagedBytesMax + 1_024
    const memory = new Memory(sizes[0] + sizes[1] + sizes[2] + sealedBytes)
    const take = (size: number): Area => {
      const offset = memory.take(size)
      return { bytes: Buffer.from(memory.bytes.buffer, offset, size), at: memory.locate(offset) }
    }
    this.loop = loop
    this.received = take(sizes[0])
    this.plain = take(sizes[1])
    this.staged = take(sizes[2])
    this.sealed = take(sealedBytes)
  }

  get tls(): TlsEngine {
    this.#tls ??= new TlsEngine()
    return this.#tls
  }

  /**
   * Assigns the shared staging buffer for outgoing data to this writer. Any data from the previous
   * writer is sent first. The new writer's data is sent no later than the end of this event loop
   * iteration.
   */
  stageFor(writer: NonNullable<StreamTools['writer']>): void {
    this.writer?.flush()
    this.writer = writer
    if (this.#isFlushDue) return
    this.#isFlushDue = true
    this.loop.soon(this.#flushLast)
  }

  close(): void {
    this.#tls?.close()
  }

  readonly #flushLast = (): void => {
    this.#isFlushDue = false
    this.writer?.flush()
  }
}
