// A seeded pseudorandom generator. Core has no access to system randomness. Each state machine
// receives a seed in its first event, so the same events always produce the same output. Keys and
// token secrets never come from this generator; they are passed in as part of a command.

import { assert } from './assert.ts'

/** A source of random 32-bit numbers. */
export interface Random {
  /** Returns an integer from 0 to 2^32 - 1. */
  readonly uint32: () => number
}

/**
 * Returns an sfc32 generator (Chris Doty-Humphrey, PractRand). It has 128 bits of state, passes
 * BigCrush, and is good enough for IDs and jitter. `seed` must have at least 16 bytes, and further
 * bytes are ignored.
 */
export function seededRandom(seed: Uint8Array): Random {
  assert(seed.length >= 16, 'a seed has at least 16 bytes')
  const view = new DataView(seed.buffer, seed.byteOffset, 16)
  let [a, b, c, d] = [0, 4, 8, 12].map((at) => view.getUint32(at, true)) as [
    number,
    number,
    number,
    number,
  ]
  const uint32 = (): number => {
    const sum = (a + b + d) | 0
    d = (d + 1) | 0
    a = b ^ (b >>> 9)
    b = (c + (c << 3)) | 0
    c = ((c << 21) | (c >>> 11)) + sum
    return sum >>> 0
  }
  for (let round = 0; round < 12; round++) uint32()
  return { uint32 }
}

/** Returns a generator that is seeded with a number, for tests and simulations. */
export function numberedRandom(seed: number): Random {
  const bytes = new Uint8Array(16)
  const view = new DataView(bytes.buffer)
  view.setUint32(0, seed >>> 0, true)
  view.setUint32(4, Math.floor(seed / 2 ** 32), true)
  view.setUint32(8, 0x9e3779b9, true)
  view.setUint32(12, 1, true)
  return seededRandom(bytes)
}

/** Returns a uniformly distributed integer from 0 to `bound` - 1. */
export function below(random: Random, bound: number): number {
  assert(bound >= 1 && bound <= 2 ** 32, 'a bound is 1 to 2^32')
  const limit = Math.floor(2 ** 32 / bound) * bound
  for (;;) {
    const value = random.uint32()
    if (value < limit) return value % bound
  }
}
