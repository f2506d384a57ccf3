// A layer's archive without its files: headers and paddings, and where each content lies. With it
// and the unpacked folder the archive can be written again, byte for byte, for `image save` and for
// other nodes; kept whole, it would take the disk's room twice.
//
//   frame: length, 4 | zstd of     rows:  1 | length, 4 | bytes as they stand in the archive
//                                         2 | length, 4 | path | size, 8
//
// An archive that holds a file twice cannot be written again from its folder. Its record says so
// (isWhole), and the archive itself is kept instead.

import { closeSync, openSync, readFileSync, writeSync } from 'node:fs'
import { zstdCompressSync, zstdDecompressSync } from 'node:zlib'
import { CodedError } from '../../../core/base/error.ts'

/** What a layer's folder has in it. */
export const layerParts = {
  /** The unpacked files: what overlayfs takes. */
  files: 'fs',
  record: 'record',
  /** Only where the record does not do. */
  archive: 'archive',
  /** Folders whose owner and mode the layers below are still to say (implied-directories.ts). */
  implied: 'implied',
} as const

const kinds = { rest: 1, content: 2 } as const
const frameBytes = 256 * 1024

/** One piece of the archive: bytes as they are, or a file of the layer's folder. */
export type RecordRow =
  | { readonly type: 'rest'; readonly bytes: Uint8Array }
  /** Each character of the path is a byte (latin1). */
  | { readonly type: 'content'; readonly path: string; readonly size: number }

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

  /** Something that was recorded is not in the folder any more. */
  lose(): void {
    this.#isWhole = false
  }

  rest(bytes: Uint8Array): void {
    // Copied: they are only lent.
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

/** The rows of a record, in the order of the archive. Throws damaged-data. */
export function* readLayerRecord(path: string): Generator<RecordRow> {
  const file = readFileSync(path)
  for (let at = 0; at < file.length; ) {
    const length = file.readUInt32LE(at)
    const frame = zstdDecompressSync(file.subarray(at + 4, at + 4 + length))
    at += 4 + length
    for (let row = 0; row < frame.length; ) {
      const kind = frame[row]
      const end = row + 5 + frame.readUInt32LE(row + 1)
      const body = frame.subarray(row + 5, end)
      row = end
      if (kind === kinds.rest) yield { type: 'rest', bytes: body }
      else if (kind === kinds.content) {
        const size = Number(body.readBigUInt64LE(body.length - 8))
        yield { type: 'content', path: body.toString('latin1', 0, body.length - 8), size }
      } else throw new CodedError('damaged-data', `${path}: an unknown entry: load the image again`)
    }
  }
}
