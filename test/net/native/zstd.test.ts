// The direct calls to zstd agree with node:zlib.

import { randomBytes } from 'node:crypto'
import { zstdCompressSync, zstdDecompressSync } from 'node:zlib'
import t from 'tap'
import {
  compressInto,
  compressParts,
  decompressInto,
  decompressParts,
} from '../../../net/native/zstd.ts'

t.test('node:zlib reads the output of compressInto, and the reverse', async (t) => {
  for (const size of [0, 1, 60, 300_000]) {
    const plain = Buffer.alloc(size + 3, randomBytes(50)).subarray(3)
    const compressed = compressInto(Buffer.alloc(size + 100).subarray(5), plain)
    t.ok(zstdDecompressSync(compressed).equals(plain))
    t.ok(decompressInto(Buffer.alloc(size), zstdCompressSync(plain)).equals(plain))
  }
})

t.test('a short buffer is not overrun, and invalid data is refused', async (t) => {
  const plain = randomBytes(1000)
  const memory = Buffer.alloc(2000)
  const output = memory.subarray(0, 999)
  t.equal(compressInto(output, plain), undefined)
  t.throws(() => decompressInto(output, zstdCompressSync(plain)), { code: 'damaged-data' })
  t.throws(() => decompressInto(output, plain), { code: 'damaged-data' })
  t.ok(memory.subarray(999).equals(Buffer.alloc(1001)))
})

t.test('a stream is one frame, and a truncated stream is refused', async (t) => {
  const join = (parts) => Buffer.concat(Array.from(parts, (part) => Buffer.from(part)))
  const split = (bytes) => [bytes.subarray(0, 3), bytes.subarray(3, 3), bytes.subarray(3)]
  for (const plain of [Buffer.alloc(0), Buffer.alloc(1 << 20), randomBytes((1 << 19) - 1)]) {
    const compressed = join(compressParts(split(plain)))
    t.ok(zstdDecompressSync(compressed).equals(plain))
    t.ok(join(decompressParts(split(zstdCompressSync(plain)))).equals(plain))
    t.throws(() => join(decompressParts([compressed.subarray(0, -1)])), { code: 'damaged-data' })
  }
})
