// Decides where files are cut into blobs. Restic reads any cuts, so these need not match its own.
//
// A database changes pages in place, so its files are cut at fixed offsets into small blobs. Other
// files are cut by content (FastCDC), so that an insertion changes only the blobs around it.

import { deriveKey } from '../../../net/secure/crypto.ts'
import type { Clock } from '../../base/clock.ts'

/**
 * Returns the length of the first blob in `bytes`. The caller passes at least `chunkBytesMax` bytes,
 * except at the end of a file.
 */
export type Cutter = (bytes: Uint8Array) => number

const chunkBytesMin = 512 * 1024
export const chunkBytesMax = 2 * 1024 * 1024
/** After the minimum, a cut follows on average every 512 KiB, so blobs average 1 MiB. */
const cutMask = -1 << (32 - 19)
export const blockBytesMin = 64 * 1024
/** Larger files get larger blocks, which limits the size of their trees and of the index. */
const blocksMax = 65_536

/** The cuts depend on the repository's key, so that blob sizes do not identify a known file. */
export function contentCutter(secret: Uint8Array): Cutter {
  const gear = new Int32Array(deriveKey({ secret, purpose: 'skep chunks', bytes: 1024 }).buffer)
  return (bytes) => {
    const end = Math.min(bytes.length, chunkBytesMax)
    let hash = 0
    for (let at = chunkBytesMin; at < end; at++) {
      hash = ((hash << 1) + (gear[bytes[at] ?? 0] ?? 0)) | 0
      if ((hash & cutMask) === 0) return at + 1
    }
    return end
  }
}

/** Returns the distance between the cuts of a file that is cut at fixed offsets. */
export function blockBytesOf(fileBytes: number): number {
  let blockBytes = blockBytesMin
  while (blockBytes * blocksMax < fileBytes && blockBytes < chunkBytesMax) blockBytes *= 2
  return blockBytes
}

/** Reports whether a file consists of whole pages, as the files of databases and disk images do. */
export function isPaged(fileBytes: number): boolean {
  return fileBytes % 4096 === 0
}

/**
 * Returns a random irreducible polynomial of degree 53, which restic needs for its own cuts. Because
 * 53 is prime, a polynomial is irreducible exactly if x^(2^53) = x modulo that polynomial.
 */
export function createPolynomial(clock: Clock): string {
  for (;;) {
    const modulus = (Buffer.from(clock.randomBytes(8)).readBigUInt64LE() >> 11n) | (1n << 53n) | 1n
    let power = 2n
    for (let round = 0; round < 53; round++) {
      let square = 0n
      for (let bit = 52n; bit >= 0n; bit--) {
        square = (square << 1n) ^ (((power >> bit) & 1n) * power)
        if (square >> 53n === 1n) square ^= modulus
      }
      power = square
    }
    if (power === 2n) return modulus.toString(16)
  }
}
