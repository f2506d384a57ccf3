// Divides a file into blocks of a fixed size, hashes them, and compresses them for a transfer. Two
// builds with the same Node version differ only in a few blocks at the start and at the end.
//
// The block size, the hash and the compression are part of the protocol between releases. Each
// step handles a few blocks and then waits for I/O, so memory stays bounded and timers keep running.

import { createHash } from 'node:crypto'
import { type FileHandle, open } from 'node:fs/promises'
import { Readable, type Transform } from 'node:stream'
import { constants, createZstdCompress, createZstdDecompress } from 'node:zlib'
import { CodedError } from '../../../core/base/error.ts'
import { noteFileChunk } from '../../../net/native/gc-pressure.ts'

export const blockBytes = 64 * 1024
/** A block's hash is the start of its SHA-256. The hash of the whole file is the authority. */
export const hashBytes = 16
/** Each read waits for another thread, which takes long on a busy machine. */
const blocksPerRead = 16

/** A higher level would save another 10% of the bytes, but need several times the memory. */
const compression = { params: { [constants.ZSTD_c_compressionLevel]: 6 } }
/** A small window needs 0.7 MB instead of 5 MB, and adds 15% to the transfer of a whole executable. */
const leanCompression = {
  params: {
    ...compression.params,
    [constants.ZSTD_c_windowLog]: 16,
    [constants.ZSTD_c_hashLog]: 14,
  },
}
const decompression = { chunkSize: blockBytes, params: { [constants.ZSTD_d_windowLogMax]: 23 } }

export interface FileIndex {
  readonly sha256: string
  readonly sizeBytes: number
  /** The hashes of all blocks, in order. */
  readonly hashes: Buffer
}

export interface Scan {
  readonly signal?: AbortSignal
  /** Receives each block. The bytes are valid only during the call. */
  readonly onBlock?: (block: Buffer, offset: number) => void
}

/** Hashes a file and each of its blocks. */
export async function indexFile(handle: FileHandle, scan: Scan = {}): Promise<FileIndex> {
  const whole = createHash('sha256')
  const hashes: Buffer[] = []
  let sizeBytes = 0
  for await (const block of allBlocks(handle, scan.signal)) {
    whole.update(block)
    hashes.push(hashOf(block))
    scan.onBlock?.(block, sizeBytes)
    sizeBytes += block.length
  }
  return { sha256: whole.digest('hex'), sizeBytes, hashes: Buffer.concat(hashes) }
}

/** Yields the blocks of a file. Each block is overwritten by the next one. */
export async function* allBlocks(handle: FileHandle, signal?: AbortSignal): AsyncGenerator<Buffer> {
  const buffer = Buffer.allocUnsafe(blocksPerRead * blockBytes)
  for (let position = 0; ; position += buffer.length) {
    const { bytesRead } = await handle.read(buffer, 0, buffer.length, position)
    for (let at = 0; at < bytesRead; at += blockBytes) {
      signal?.throwIfAborted()
      yield buffer.subarray(at, Math.min(at + blockBytes, bytesRead))
    }
    if (bytesRead < buffer.length) return
  }
}

/** Yields some blocks of a file. Throws `damaged-data` if a block no longer has its hash. */
export async function* readBlocks(
  handle: FileHandle,
  { hashes, indexes }: { readonly hashes: Buffer; readonly indexes: readonly number[] },
): AsyncGenerator<Buffer> {
  for (const index of indexes) {
    const block = await readBlock(handle, index, Buffer.allocUnsafe(blockBytes))
    if (!hashOf(block).equals(hashAt(hashes, index))) {
      throw new CodedError('damaged-data', 'the file has changed since it was checked')
    }
    noteFileChunk(block.length)
    yield block
  }
}

/** Reads a block into `buffer`. The last block of a file may be shorter than the others. */
export async function readBlock(
  handle: FileHandle,
  index: number,
  buffer: Buffer,
): Promise<Buffer> {
  const { bytesRead } = await handle.read(buffer, 0, blockBytes, index * blockBytes)
  return buffer.subarray(0, bytesRead)
}

/** Compresses blocks into one zstd stream. */
export function packBlocks(
  blocks: AsyncIterable<Uint8Array>,
  { isLean = false }: { readonly isLean?: boolean } = {},
): AsyncGenerator<Buffer> {
  return through(blocks, createZstdCompress(isLean ? leanCompression : compression))
}

/**
 * Reverses `packBlocks`. Each block is overwritten by the next one. If the input fails, the blocks
 * that arrived before the failure are yielded first.
 */
export async function* unpackBlocks(packed: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  const block = Buffer.allocUnsafe(blockBytes)
  let filled = 0
  for await (const bytes of through(packed, createZstdDecompress(decompression))) {
    noteFileChunk(bytes.length)
    for (let at = 0; at < bytes.length; ) {
      const count = bytes.copy(block, filled, at)
      at += count
      filled = (filled + count) % blockBytes
      if (filled === 0) yield block
    }
  }
  if (filled > 0) yield block.subarray(0, filled)
}

async function* through(
  input: AsyncIterable<Uint8Array>,
  codec: Transform,
): AsyncGenerator<Buffer> {
  const source = Readable.from(input, { objectMode: false })
  let failure: unknown
  source.on('error', (error) => {
    failure = error
    codec.end()
  })
  try {
    yield* source.pipe(codec)
  } catch (cause) {
    failure ??= new CodedError('damaged-data', 'the compressed blocks are invalid', { cause })
  } finally {
    source.destroy()
    codec.destroy()
  }
  if (failure !== undefined) throw failure
}

export function blockCount(sizeBytes: number): number {
  return Math.ceil(sizeBytes / blockBytes)
}

export function hashOf(block: Uint8Array): Buffer {
  return createHash('sha256').update(block).digest().subarray(0, hashBytes)
}

export function hashAt(hashes: Buffer, index: number): Buffer {
  return hashes.subarray(index * hashBytes, (index + 1) * hashBytes)
}

/** Runs `work` with an open file, and closes the file afterwards. */
export async function withFile<T>(
  path: string,
  flags: string | number,
  work: (handle: FileHandle) => Promise<T>,
): Promise<T> {
  const handle = await open(path, flags, 0o700)
  try {
    return await work(handle)
  } finally {
    await handle.close()
  }
}
