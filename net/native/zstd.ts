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
})

const fastestLevel = 1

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
