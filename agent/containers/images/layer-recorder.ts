// Writes a layer record (see layer-record.ts) while the layer is unpacked.

import { closeSync, openSync, writeSync } from 'node:fs'
import { zstdCompressSync } from 'node:zlib'
import { kinds } from './layer-record.ts'

const frameBytes = 256 * 1024

export class LayerRecorder {
  readonly #fd: number
  #frame: Buffer[] = []
  #filled = 0
  #isWhole = true

  constructor(path: string) {
    this.#fd = openSync(path, 'wx', 0o600)
  }

  get isWhole(): boolean {
    return this.#isWhole
  }

  /** Notes that the archive can no longer be rebuilt from the unpacked files. */
  markIncomplete(): void {
    this.#isWhole = false
  }

  rest(bytes: Uint8Array): void {
    // The bytes are copied because the caller reuses its buffer.
    this.#add(kinds.rest, Buffer.from(bytes))
  }

  content(path: string, size: number): void {
    const tail = Buffer.alloc(8)
    tail.writeBigUInt64LE(BigInt(size))
    this.#add(kinds.content, Buffer.concat([Buffer.from(path, 'latin1'), tail]))
  }

  close(): void {
    this.#flush()
    closeSync(this.#fd)
  }

  #add(kind: number, body: Buffer): void {
    const head = Buffer.alloc(5)
    head[0] = kind
    head.writeUInt32LE(body.length, 1)
    this.#frame.push(head, body)
    this.#filled += head.length + body.length
    if (this.#filled >= frameBytes) this.#flush()
  }

  #flush(): void {
    if (this.#filled === 0) return
    const packed = zstdCompressSync(Buffer.concat(this.#frame))
    const length = Buffer.alloc(4)
    length.writeUInt32LE(packed.length)
    const bytes = Buffer.concat([length, packed])
    for (let at = 0; at < bytes.length; ) at += writeSync(this.#fd, bytes, at)
    this.#frame = []
    this.#filled = 0
  }
}
