// In-place records: encrypted and decrypted in the memory that system calls read and write, so that what is carried
// is never copied, and no object is made for it.
//
//   +---------------------------+------------------+---------+
//   | u32: bit 31 AES, length   | as long as plain | tag, 16 |     count of the record as nonce
//   +---------------------------+------------------+---------+
//
// As in records.ts both sides count, and go on to the next key after so many records. The header names the cipher.
// Each of the two has a key of its own, so that a bit changed on the way only makes a record that does not open.

import { Opener, Sealer, tagBytes } from '../native/aead.ts'
import { Memory } from '../native/memory.ts'
import { deriveKey } from './crypto.ts'
import { nextKey } from './noise.ts'
import { aesKey, recordsPerKey } from './records.ts'

export const inPlaceHeaderBytes = 4
/** What a record takes beside what it carries. */
export const inPlaceOverheadBytes: number = inPlaceHeaderBytes + tagBytes
const aesBit = 0x8000_0000
const lengthMask = 0x7fff_ffff
/** Of OpenSSL's nonces: four zeros, then the count. */
const countAt = 4

/** One direction's keys for one cipher; the context is made when it is first used, and freed. */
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

  /** For the record with this count. */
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

/** Numbers of records, as nonces in memory. */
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

/** The two keys of a direction whose records are all in place. */
function inPlaceKeys(key: Uint8Array): { readonly aes: Uint8Array; readonly chacha: Uint8Array } {
  const own = deriveKey({ secret: key, purpose: 'placed records' })
  return { aes: aesKey(own), chacha: own }
}

/** Seals the records of one direction. free() it. */
export class InPlaceSealer {
  readonly #nonces = new Nonces()
  readonly #aes: Contexts<Sealer>
  readonly #chacha: Contexts<Sealer>
  /** Where both processors speak it. */
  isAes = false

  /** `perKey` is another only in tests. */
  constructor(key: Uint8Array, perKey: number = recordsPerKey) {
    const keys = inPlaceKeys(key)
    this.#aes = new Contexts(keys.aes, perKey, (next) => new Sealer('aes-256-gcm', next))
    const cipher = 'chacha20-poly1305'
    this.#chacha = new Contexts(keys.chacha, perKey, (next) => new Sealer(cipher, next))
  }

  /** Seals what lies behind the header at `at`; returns where the record ends. */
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

/** What a record's header says it carries. */
export function inPlaceLength(memory: Memory, at: number): number {
  return memory.view.getUint32(at) & lengthMask
}

/** Opens the records of one direction. free() it. */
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

  /** Opens the whole record at `at`. False if it is not the next one, or was changed. */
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
