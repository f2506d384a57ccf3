// A codec that corrupts the messages that an agent sends to other nodes, at positions chosen by
// LIAR_SEED. liar.program.ts substitutes it for net/wire/codec.ts. It corrupts nothing until the
// process receives SIGUSR2.

import { below, numberedRandom } from '../../../core/base/random.ts'
import { encode as honest } from '../../../net/wire/codec.ts'
import { corrupt } from '../fuzz/corrupt.ts'

export { decode, decodeLimits, decodeViews } from '../../../net/wire/codec.ts'

const random = numberedRandom(Number(process.env['LIAR_SEED'] ?? 1))
let isLying = false
process.on('SIGUSR2', () => {
  isLying = true
})

export function encode(value: unknown): Uint8Array {
  if (!isLying || below(random, 3) > 0) return honest(value)
  try {
    return honest(corrupt(random, value, [5, 15, 50][below(random, 3)] ?? 15))
  } catch {
    // The corrupted value cannot be encoded, so the original is sent.
    return honest(value)
  }
}
