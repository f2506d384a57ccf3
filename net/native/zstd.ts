// Calls the zstd library that Node exports. The synchronous functions of node:zlib keep their buffers
// until a major garbage collection, which adds about 70 MB to a backup or a copy.

import { CodedError } from '../../core/base/error.ts'
import { bindFunctions } from './ffi.ts'

// A result is a size, or a negated error code.
const zstd = bindFunctions({
  ZSTD_compress: {
    arguments: ['pointer', 'uint64', 'pointer', 'uint64', 'int32'],
    return: 'int64',
  },
  ZSTD_decompress: { arguments: ['pointer', 'uint64', 'pointer', 'uint64'], return: 'int64' },
  ZSTD_createCCtx: { arguments: [], return: 'pointer' },
  ZSTD_createDCtx: { arguments: [], return: 'pointer' },
  ZSTD_freeCCtx: { arguments: ['pointer'], return: 'int64' },
  ZSTD_freeDCtx: { arguments: ['pointer'], return: 'int64' },
  ZSTD_initCStream: { arguments: ['pointer', 'int32'], return: 'int64' },
  ZSTD_compressStream2_simpleArgs: {
    arguments: ['pointer', 'pointer', 'uint64', 'pointer', 'pointer', 'uint64', 'pointer', 'int32'],
    return: 'int64',
  },
  ZSTD_decompressStream_simpleArgs: {
    arguments: ['pointer', 'pointer', 'uint64', 'pointer', 'pointer', 'uint64', 'pointer'],
    return: 'int64',
  },
})

const fastestLevel = 1
const partBytes = 128 * 1024
const ZSTD_e_continue = 0
const ZSTD_e_end = 2

/** Returns the filled part of `output`, or undefined if the compressed data does not fit. */
export function compressInto(output: Buffer, plain: Uint8Array): Buffer | undefined {
  const [room, length] = [BigInt(output.length), BigInt(plain.length)]
  const size = zstd.ZSTD_compress(output, room, plain, length, fastestLevel)
  return size < 0n ? undefined : output.subarray(0, Number(size))
}

/** Returns the filled part of `output`. Throws `damaged-data` if the data is invalid or does not fit. */
export function decompressInto(output: Buffer, bytes: Uint8Array): Buffer {
  const size = zstd.ZSTD_decompress(output, BigInt(output.length), bytes, BigInt(bytes.length))
  if (size >= 0n) return output.subarray(0, Number(size))
  throw new CodedError('damaged-data', `this is not zstd data of at most ${output.length} bytes`)
}

/** Compresses a stream into one frame. Each yielded part is valid until the next. */
export function* compressParts(parts: Iterable<Uint8Array>): Generator<Buffer> {
  const context = zstd.ZSTD_createCCtx()
  const output = Buffer.allocUnsafe(partBytes)
  const feed = (input: Uint8Array, mode: number): Generator<Buffer, boolean> =>
    pump(input, output, (...views) => zstd.ZSTD_compressStream2_simpleArgs(context, ...views, mode))
  try {
    zstd.ZSTD_initCStream(context, fastestLevel)
    for (const part of parts) yield* feed(part, ZSTD_e_continue)
    while (!(yield* feed(output.subarray(0, 0), ZSTD_e_end)));
  } finally {
    zstd.ZSTD_freeCCtx(context)
  }
}

/** Each yielded part is valid until the next. Throws `damaged-data`. */
export function* decompressParts(parts: Iterable<Uint8Array>): Generator<Buffer> {
  const context = zstd.ZSTD_createDCtx()
  const output = Buffer.allocUnsafe(partBytes)
  const step: Step = (...views) => zstd.ZSTD_decompressStream_simpleArgs(context, ...views)
  try {
    let isComplete = false
    for (const part of parts) if (part.length > 0) isComplete = yield* pump(part, output, step)
    if (!isComplete) throw new CodedError('damaged-data', 'the zstd data is incomplete')
  } finally {
    zstd.ZSTD_freeDCtx(context)
  }
}

/** The library advances the 64-bit position. */
type View = [bytes: Uint8Array, length: bigint, position: Buffer]
type Step = (...outputAndInput: [...View, ...View]) => bigint

/** Yields the output for all of `input`, and reports whether the frame has ended. */
function* pump(input: Uint8Array, output: Buffer, step: Step): Generator<Buffer, boolean> {
  const [written, read] = [Buffer.alloc(8), Buffer.alloc(8)]
  for (;;) {
    const result = step(
      output,
      BigInt(output.length),
      written.fill(0),
      input,
      BigInt(input.length),
      read,
    )
    if (result < 0n) throw new CodedError('damaged-data', `zstd failed with error ${-result}`)
    const length = written.readUInt32LE()
    if (length > 0) yield output.subarray(0, length)
    const isDrained = result === 0n || length < output.length
    if (isDrained && read.readUInt32LE() === input.length) return result === 0n
  }
}
