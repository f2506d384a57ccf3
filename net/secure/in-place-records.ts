// Encrypts and decrypts records in place, in the memory that system calls read and write. The
// payload is never copied, and no objects are allocated for it.
//
//   +---------------------------+------------+---------+
//   | u32: bit 31 AES, length   | ciphertext | tag, 16 |     the nonce is the record's sequence number
//   +---------------------------+------------+---------+
//
// As in records.ts, both sides count records and switch to the next key at a fixed interval. The
// header selects the cipher. Each cipher has its own key, so tampering with that bit only makes
// decryption fail.

import { Opener, Sealer, tagBytes } from '../native/aead.ts'
import { Memory } from '../native/memory.ts'
import { deriveKey } from './crypto.ts'
import { nextKey } from './noise.ts'
import { aesKey, recordsPerKey } from './records.ts'

export const inPlaceHeaderBytes = 4
/** The size of a record's header and tag. */
export const inPlaceOverheadBytes: number = inPlaceHeaderBytes + tagBytes
const aesBit = 0x8000_0000
const lengthMask = 0x7fff_ffff
/** The offset of the sequence number in the nonce, which starts with four zero bytes. */
const countAt = 4

/**
 * The keys of one cipher in one direction. The cipher context is created on first use and must be
 * freed.
 */
class Contexts<T extends { readonly free: () => void }> {
  readonly #make: (key: Uint8Array) => T
  readonly #perKey: number
  #key: Uint8Array
  #epoch = 0
  #context: T | undefined

  constructor(key: Uint8Array, perKey: number, make: (key: Uint8Array) => T) {
    this.#key = key
    this.#perKey = perKey
    this.#make = make
  }

  /** Returns the cipher context for the record with this sequence number. */
  at(count: number): T {
    const epoch = Math.floor(count / this.#perKey)
    if (epoch > this.#epoch) this.free()
    for (; this.#epoch < epoch; this.#epoch++) this.#key = nextKey(this.#key)
    this.#context ??= this.#make(this.#key)
    return this.#context
  }

  free(): void {
    this.#context?.free()
    this.#context = undefined
  }
}

/** Counts records, and writes each sequence number to memory as a nonce. */
class Nonces {
  readonly #memory = new Memory(64)
  readonly at = this.#memory.locate(0)
  count = 0

  next(): number {
    this.#memory.view.setUint32(countAt, this.count >>> 0, true)
    this.#memory.view.setUint32(countAt + 4, Math.floor(this.count / 2 ** 32), true)
    return this.count++
  }
}

/**
 * Derives the AES key and the ChaCha20 key for one direction of a connection whose records are
 * encrypted in place.
 */
function inPlaceKeys(key: Uint8Array): { readonly aes: Uint8Array; readonly chacha: Uint8Array } {
  const own = deriveKey({ secret: key, purpose: 'placed records' })
  return { aes: aesKey(own), chacha: own }
}

/** Encrypts the records of one direction. The caller must call `free` when it is done. */
export class InPlaceSealer {
  readonly #nonces = new Nonces()
  readonly #aes: Contexts<Sealer>
  readonly #chacha: Contexts<Sealer>
  /** Whether to use AES. Set it only if the processors of both nodes have AES instructions. */
  isAes = false

  /**
   * `perKey` is the number of records that are encrypted before the key changes. Only tests
   * override it.
   */
  constructor(key: Uint8Array, perKey: number = recordsPerKey) {
    const keys = inPlaceKeys(key)
    this.#aes = new Contexts(keys.aes, perKey, (next) => new Sealer('aes-256-gcm', next))
    const cipher = 'chacha20-poly1305'
    this.#chacha = new Contexts(keys.chacha, perKey, (next) => new Sealer(cipher, next))
  }

  /**
   * Encrypts the `length` bytes that follow the header at `at`, and returns the offset of the
   * record's end.
   */
  seal(memory: Memory, at: number, length: number): number {
    const count = this.#nonces.next()
    const sealer = (this.isAes ? this.#aes : this.#chacha).at(count)
    memory.view.setUint32(at, (this.isAes ? aesBit : 0) + length)
    const from = memory.locate(at + inPlaceHeaderBytes)
    sealer.begin(this.#nonces.at)
    sealer.add(from, from, length)
    sealer.finish(from + length)
    return at + inPlaceOverheadBytes + length
  }

  free(): void {
    this.#aes.free()
    this.#chacha.free()
  }
}

/** Reads the payload length from a record's header. */
export function inPlaceLength(memory: Memory, at: number): number {
  return memory.view.getUint32(at) & lengthMask
}

/** Decrypts the records of one direction. The caller must call `free` when it is done. */
export class InPlaceOpener {
  readonly #nonces = new Nonces()
  readonly #aes: Contexts<Opener>
  readonly #chacha: Contexts<Opener>

  constructor(key: Uint8Array, perKey: number = recordsPerKey) {
    const keys = inPlaceKeys(key)
    this.#aes = new Contexts(keys.aes, perKey, (next) => new Opener('aes-256-gcm', next))
    const cipher = 'chacha20-poly1305'
    this.#chacha = new Contexts(keys.chacha, perKey, (next) => new Opener(cipher, next))
  }

  /**
   * Decrypts the complete record at `at`. Returns false if the record is out of order or was
   * modified.
   */
  open(memory: Memory, at: number): boolean {
    const length = inPlaceLength(memory, at)
    const isAes = memory.view.getUint32(at) >= aesBit
    const opener = (isAes ? this.#aes : this.#chacha).at(this.#nonces.next())
    const from = memory.locate(at + inPlaceHeaderBytes)
    return opener.open(this.#nonces.at, from, length, from + length)
  }

  free(): void {
    this.#aes.free()
    this.#chacha.free()
  }
}
