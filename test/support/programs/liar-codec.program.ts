// The codec of an agent that lies: what it says to other nodes is changed on its way out, in places that
// are drawn from LIAR_SEED. Stands in the place of net/wire/codec.ts there (liar.program.ts), and is
// honest until the process gets SIGUSR2.

import { below, numberedRandom } from '../../../core/base/random.ts'
import { encode as honest } from '../../../net/wire/codec.ts'
import { spoil } from '../fuzz/spoil.ts'

export { decode, decodeLimits, decodeViews } from '../../../net/wire/codec.ts'

const random = numberedRandom(Number(process.env['LIAR_SEED'] ?? 1))
let isLying = false
process.on('SIGUSR2', () => {
  isLying = true
})

export function encode(value: unknown): Uint8Array {
  if (!isLying || below(random, 3) > 0) return honest(value)
  try {
    return honest(spoil(random, value, [5, 15, 50][below(random, 3)] ?? 15))
  } catch {
    // No value that can be sent at all.
    return honest(value)
  }
}
