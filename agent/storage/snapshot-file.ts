// The snapshot file format: the snapshot's bytes in encrypted chunks, followed by Raft's snapshot
// header (index, term and membership).
//
//   file    'SKEPSNAP', format u32, key ID (16 characters), then frames: chunks, header, end mark
//   frame   kind u8 (1 chunk, 2 header, 3 end), length u32, CRC32C u32, body
//   CRC     covers the frame's number, kind, length and body
//   body    encrypted, except in the end mark, which holds the header's offset as a plain u64
//
// All chunks except the last have the same size, so any range can be read without reading the rest.
// The end mark is written last, so a file that has one and fails a check is damaged rather than
// incomplete.

import { CodedError } from '../../core/base/error.ts'
import type { Snapshot } from '../../core/raft/types.ts'
import { createSha256, open, seal, sealOverheadBytes } from '../../net/secure/crypto.ts'
import { decode, encode } from '../../net/wire/codec.ts'
import { crc32c } from './crc32c.ts'
import { type DataKeys, findDataKey } from './data-key.ts'
import type { Disk, DiskFile } from './disk.ts'
import { checkSnapshot, damaged } from './wal-record.ts'

const magic = 'SKEPSNAP'
const format = 1
const keyIdBytes = 16
const headBytes = magic.length + 4 + keyIdBytes
const frameHeadBytes = 9
const frameKinds = { chunk: 1, head: 2, end: 3 } as const
/**
 * Encrypting a chunk of this size takes half a millisecond. Larger chunks would block the event
 * loop for too long.
 */
const chunkBytes = 64 * 1024
const chunkStride = frameHeadBytes + sealOverheadBytes + chunkBytes
const endBytes = frameHeadBytes + 8

/** A snapshot that is stored on disk. */
export interface StoredSnapshot {
  readonly snapshot: Snapshot
  readonly path: string
  /** The ID of the data key that decrypts the file. */
  readonly keyId: string
}

/** A range of a snapshot's bytes. */
export interface ByteRange {
  readonly offset: number
  readonly count: number
}

/** The hash (`id`) and size of a snapshot's bytes. */
export interface SnapshotDigest {
  readonly id: string
  readonly sizeBytes: number
}

/** Writes a snapshot file. */
export class SnapshotWriter {
  readonly #disk: Disk
  readonly #file: DiskFile
  readonly #key: Uint8Array
  readonly #digester = createSha256()
  /** Appended bytes that do not fill a chunk yet. */
  #pending: Uint8Array = new Uint8Array(0)
  #frames = 0
  #position = headBytes
  #sizeBytes = 0
  #isClosed = false

  private constructor(disk: Disk, file: DiskFile, key: Uint8Array) {
    this.#disk = disk
    this.#file = file
    this.#key = key
  }

  /** Creates the file, overwriting any existing one. Throws the disk's error. */
  static async create(
    disk: Disk,
    { path, keys }: { readonly path: string; readonly keys: DataKeys },
  ): Promise<SnapshotWriter> {
    const [{ id, key }] = keys
    const file = await disk.open(path, 'create')
    try {
      await file.resize(0)
      await file.write(0, formatHead(id))
    } catch (error) {
      await file.close()
      throw error
    }
    return new SnapshotWriter(disk, file, key)
  }

  /** Appends bytes. If it throws, nothing was appended and the call can be retried. */
  async append(bytes: Uint8Array): Promise<void> {
    const pending = this.#pending
    let rest = pending.length === 0 ? bytes : new Uint8Array(Buffer.concat([pending, bytes]))
    await this.#undoOnError(async () => {
      for (; rest.length >= chunkBytes; rest = rest.subarray(chunkBytes)) {
        await this.#writeFrame(frameKinds.chunk, seal(this.#key, rest.subarray(0, chunkBytes)))
      }
    })
    this.#digester.update(bytes)
    this.#sizeBytes += bytes.length
    this.#pending = rest.slice()
  }

  /** Returns the hash and size of all appended bytes. Call it once, after the last append. */
  digest(): SnapshotDigest {
    return { id: hex(this.#digester.digest()), sizeBytes: this.#sizeBytes }
  }

  /**
   * Writes the header and the end mark, then syncs and closes the file. It can be retried after a
   * failed write, but not after a failed sync.
   */
  async finish(snapshot: Snapshot): Promise<void> {
    await this.#undoOnError(async () => {
      if (this.#pending.length > 0) {
        await this.#writeFrame(frameKinds.chunk, seal(this.#key, this.#pending))
      }
      const end = new Uint8Array(8)
      new DataView(end.buffer).setBigUint64(0, BigInt(this.#position), true)
      await this.#writeFrame(frameKinds.head, seal(this.#key, encode(snapshot)))
      await this.#writeFrame(frameKinds.end, end)
      await this.#file.resize(this.#position)
    })
    await this.#file.sync()
    await this.#close()
  }

  /** Closes and removes the file. */
  async abandon(): Promise<void> {
    await this.#close()
    await this.#disk.remove(this.#file.path)
  }

  async #writeFrame(kind: number, body: Uint8Array): Promise<void> {
    const bytes = formatFrame({ kind, number: this.#frames, body })
    await this.#file.write(this.#position, bytes)
    this.#position += bytes.length
    this.#frames++
  }

  /**
   * Runs `write` and rewinds the position if it fails, so that a retry overwrites the partial data.
   */
  async #undoOnError(write: () => Promise<void>): Promise<void> {
    const [position, frames] = [this.#position, this.#frames]
    try {
      await write()
    } catch (error) {
      this.#position = position
      this.#frames = frames
      throw error
    }
  }

  async #close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = true
    await this.#file.close()
  }
}

/**
 * Yields the snapshot's bytes in verified chunks. Throws `damaged-data`. If the hash of the whole
 * snapshot is wrong, the error is thrown only after the last chunk.
 */
export async function* readSnapshot(
  disk: Disk,
  { path, keyId, snapshot }: StoredSnapshot,
  keys: DataKeys,
): AsyncGenerator<Uint8Array> {
  const { key } = findDataKey(keys, { id: keyId, path })
  const file = await disk.open(path, 'read')
  const digester = createSha256()
  try {
    for (let number = 0; number * chunkBytes < snapshot.sizeBytes; number++) {
      const chunk = await readChunk(file, { number, key })
      digester.update(chunk)
      yield chunk
    }
  } finally {
    await file.close()
  }
  if (hex(digester.digest()) !== snapshot.id) {
    throw damaged(
      { path, offset: headBytes },
      'the hash of the contents does not match the snapshot ID',
    )
  }
}

/**
 * Reads a range of the snapshot's bytes. The result is shorter if the range extends past the end of
 * the snapshot. Throws `damaged-data`.
 */
export async function readSnapshotRange(
  disk: Disk,
  { path, keyId, snapshot }: StoredSnapshot,
  { offset, count, keys }: ByteRange & { readonly keys: DataKeys },
): Promise<Uint8Array> {
  const { key } = findDataKey(keys, { id: keyId, path })
  const end = Math.min(offset + count, snapshot.sizeBytes)
  const bytes = new Uint8Array(Math.max(0, end - offset))
  const file = await disk.open(path, 'read')
  try {
    for (let at = offset; at < end; ) {
      const number = Math.floor(at / chunkBytes)
      const start = number * chunkBytes
      const chunk = await readChunk(file, { number, key })
      const part = chunk.subarray(at - start, end - start)
      if (part.length === 0) throw damaged({ path, offset: headBytes }, 'a chunk is too short')
      bytes.set(part, at - offset)
      at += part.length
    }
  } finally {
    await file.close()
  }
  return bytes
}

function formatHead(keyId: string): Uint8Array {
  const head = new Uint8Array(headBytes)
  head.set(Buffer.from(magic, 'latin1'))
  new DataView(head.buffer).setUint32(magic.length, format, true)
  head.set(Buffer.from(keyId, 'latin1'), magic.length + 4)
  return head
}

interface Frame {
  readonly kind: number
  readonly number: number
  readonly body: Uint8Array
}

function formatFrame({ kind, number, body }: Frame): Uint8Array {
  const bytes = new Uint8Array(frameHeadBytes + body.length)
  const view = new DataView(bytes.buffer)
  view.setUint8(0, kind)
  view.setUint32(1, body.length, true)
  bytes.set(body, frameHeadBytes)
  view.setUint32(5, frameSum(bytes, number), true)
  return bytes
}

function frameSum(frame: Uint8Array, number: number): number {
  const place = new Uint8Array(4)
  new DataView(place.buffer).setUint32(0, number, true)
  const before = crc32c(frame, { to: 5, before: crc32c(place) })
  return crc32c(frame, { from: frameHeadBytes, before })
}

interface WantedFrame {
  readonly kind: number
  readonly number: number
  readonly path: string
  readonly offset: number
}

/** Verifies a frame and returns its body. Throws `damaged-data`. */
function parseFrame(bytes: Uint8Array, want: WantedFrame): Uint8Array {
  const fail = (why: string): CodedError => damaged({ path: want.path, offset: want.offset }, why)
  if (bytes.length < frameHeadBytes) throw fail('the file is truncated')
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const length = view.getUint32(1, true)
  if (length !== bytes.length - frameHeadBytes)
    throw fail(`a frame has an invalid length of ${length} bytes`)
  if (view.getUint32(5, true) !== frameSum(bytes, want.number)) {
    throw fail('a frame fails its checksum')
  }
  if (view.getUint8(0) !== want.kind) throw fail(`a frame is not of the expected kind ${want.kind}`)
  return bytes.subarray(frameHeadBytes)
}

/**
 * Reads the metadata of a finished snapshot file. The metadata is stored at the start and at the
 * end of the file. Throws `damaged-data` or `not-supported`.
 */
export async function readSnapshotEnds(
  disk: Disk,
  { path, keys }: { readonly path: string; readonly keys: DataKeys },
): Promise<StoredSnapshot> {
  const file = await disk.open(path, 'read')
  try {
    const size = await file.sizeBytes()
    const keyId = parseHead(await file.read(0, headBytes), path)
    const endAt = size - endBytes
    if (endAt < headBytes) throw damaged({ path, offset: size }, 'the file is truncated')
    const end = await file.read(endAt, endBytes)
    const tail = new DataView(end.buffer, end.byteOffset, end.byteLength)
    const headAt = Number(tail.getBigUint64(frameHeadBytes, true))
    if (headAt < headBytes || headAt >= endAt) {
      throw damaged({ path, offset: endAt }, 'the file has no end mark')
    }
    const chunks = Math.ceil((headAt - headBytes) / chunkStride)
    parseFrame(end, { kind: frameKinds.end, number: chunks + 1, path, offset: endAt })
    const head = await file.read(headAt, endAt - headAt)
    const { key } = findDataKey(keys, { id: keyId, path })
    const want = { kind: frameKinds.head, number: chunks, path, offset: headAt }
    const plain = open(key, parseFrame(head, want))
    if (plain === undefined)
      throw damaged({ path, offset: headAt }, 'the header cannot be decrypted')
    return { snapshot: checkSnapshot(decode(plain), { path, offset: headAt }), path, keyId }
  } finally {
    await file.close()
  }
}

function parseHead(head: Uint8Array, path: string): string {
  if (Buffer.from(head.subarray(0, magic.length)).toString('latin1') !== magic) {
    throw damaged({ path, offset: 0 }, 'the file is not a snapshot')
  }
  if (head.length < headBytes) throw damaged({ path, offset: head.length }, 'the file is truncated')
  const found = new DataView(head.buffer, head.byteOffset).getUint32(magic.length, true)
  if (found > format) {
    const text = `${path}: the snapshot has format ${found}, but this agent supports formats up to ${format}; `
    throw new CodedError('not-supported', `${text}run the newer agent version that wrote this file`)
  }
  if (found !== format) throw damaged({ path, offset: magic.length }, `format ${found} is unknown`)
  return Buffer.from(head.subarray(magic.length + 4)).toString('latin1')
}

async function readChunk(
  file: DiskFile,
  { number, key }: { readonly number: number; readonly key: Uint8Array },
): Promise<Uint8Array> {
  const offset = headBytes + number * chunkStride
  const place = { path: file.path, offset }
  // The last chunk is shorter, so this read may include the frames after it.
  const bytes = await file.read(offset, chunkStride)
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const length = bytes.length < frameHeadBytes ? 0 : view.getUint32(1, true)
  const frame = bytes.subarray(0, frameHeadBytes + length)
  const plain = open(key, parseFrame(frame, { kind: frameKinds.chunk, number, ...place }))
  if (plain === undefined) throw damaged(place, `chunk ${number} cannot be decrypted`)
  return plain
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex')
}
