// Authenticated encryption by OpenSSL's EVP, called in place and all at once by a syscall batch: 0.3 us a
// small packet instead of the 4.5 of node:crypto, whose objects cost more than the sealing. OpenSSL is
// part of Node and of our executable.
//
// A key with its direction is one context, keyed once; each message sets its nonce of 12 bytes. Who
// makes sure that no nonce comes twice is the caller.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { type FastFunctions, fastLibc } from './ffi.ts'
import { Memory } from './memory.ts'
import { syscallBatch } from './syscall-batch.ts'

export type CipherName = 'aes-256-gcm' | 'chacha20-poly1305'

export const cipherKeyBytes = 32
export const tagBytes = 16

const EVP_CTRL_AEAD_GET_TAG = 0x10
const EVP_CTRL_AEAD_SET_TAG = 0x11

/** Seals with one key. Addresses are `Memory.locate`'s, of memory that the caller keeps. free() it. */
export class Sealer {
  readonly #syscalls = syscallBatch()
  readonly #callees = this.#syscalls.callees
  readonly #context: bigint
  readonly #at: number
  readonly #scratch = new Memory(64)
  readonly #length = this.#scratch.locate(0)
  #isFreed = false

  constructor(cipher: CipherName, key: Uint8Array) {
    this.#context = openContext(fastLibc(), { cipher, key, isSealing: true })
    this.#at = Number(this.#context)
  }

  /** Starts a message with this nonce. It is sealed when it is finished, all at once. */
  begin(nonce: number): void {
    assert(!this.#isFreed, 'nothing is sealed with a key that was given up')
    this.#syscalls.add(this.#callees.EVP_CipherInit_ex, this.#at, 0, 0, 0, nonce, 1)
  }

  /** Seals the next part. `to` may be `from`. */
  add(to: number, from: number, length: number): void {
    this.#syscalls.add(this.#callees.EVP_EncryptUpdate, this.#at, to, this.#length, from, length)
  }

  /** Ends the message and writes its tag. */
  finish(tagTo: number): void {
    this.#syscalls.add(this.#callees.EVP_EncryptFinal_ex, this.#at, tagTo, this.#length)
    this.#syscalls.add(
      this.#callees.EVP_CIPHER_CTX_ctrl,
      this.#at,
      EVP_CTRL_AEAD_GET_TAG,
      tagBytes,
      tagTo,
    )
    this.#syscalls.run()
  }

  free(): void {
    if (this.#isFreed) return
    this.#isFreed = true
    fastLibc().EVP_CIPHER_CTX_free(this.#context)
  }
}

/** Opens with one key. free() it. */
export class Opener {
  readonly #syscalls = syscallBatch()
  readonly #callees = this.#syscalls.callees
  readonly #context: bigint
  readonly #at: number
  readonly #scratch = new Memory(64)
  readonly #length = this.#scratch.locate(0)
  #isFreed = false

  constructor(cipher: CipherName, key: Uint8Array) {
    this.#context = openContext(fastLibc(), { cipher, key, isSealing: false })
    this.#at = Number(this.#context)
  }

  /**
   * Opens a message in place, `length` bytes without its tag. False if it was not sealed with this
   * key and nonce, or was changed, or the key was given up: what lies at `at` then means nothing.
   */
  open(nonce: number, at: number, length: number, tag: number): boolean {
    if (this.#isFreed) return false // OpenSSL would end the process.
    const list = this.#syscalls
    const callees = this.#callees
    const context = this.#at
    list.add(callees.EVP_CipherInit_ex, context, 0, 0, 0, nonce, 0)
    list.add(callees.EVP_DecryptUpdate, context, at, this.#length, at, length)
    list.add(callees.EVP_CIPHER_CTX_ctrl, context, EVP_CTRL_AEAD_SET_TAG, tagBytes, tag)
    list.add(callees.EVP_DecryptFinal_ex, context, tag, this.#length)
    return list.run() === 1
  }

  free(): void {
    if (this.#isFreed) return
    this.#isFreed = true
    fastLibc().EVP_CIPHER_CTX_free(this.#context)
  }
}

/**
 * Seals and opens single messages, each with whatever key it has: for whoever has many keys and wants
 * no context to free for each. What is made for a message is its result alone, and not even that where
 * the caller gives the room.
 */
export class MessageCipher {
  readonly #calls: FastFunctions = fastLibc()
  readonly #sealing: bigint
  readonly #opening: bigint
  readonly #scratch = new Memory(64)
  readonly #length = this.#scratch.address(0)

  constructor(cipher: CipherName) {
    const key = new Uint8Array(cipherKeyBytes)
    this.#sealing = openContext(this.#calls, { cipher, key, isSealing: true })
    this.#opening = openContext(this.#calls, { cipher, key, isSealing: false })
  }

  /** Writes the sealed bytes and the tag behind them to `to`, which is that long. */
  seal(message: KeyUse & { readonly plain: Uint8Array; readonly to: Uint8Array }): void {
    const { key, nonce, plain, to } = message
    const calls = this.#calls
    const context = this.#sealing
    const tag = to.subarray(plain.length) as Buffer
    calls.EVP_CipherInit_ex(context, null, null, key as Buffer, nonce as Buffer, 1)
    // Without bytes it would be taken for the end.
    if (plain.length > 0) {
      const [from, into] = [plain as Buffer, to as Buffer]
      calls.EVP_EncryptUpdate(context, into, this.#length, from, plain.length)
    }
    calls.EVP_EncryptFinal_ex(context, tag, this.#length)
    calls.EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_GET_TAG, tagBytes, tag)
  }

  /**
   * Opens a message where it lies: the plain bytes, or undefined if it was not sealed with this key
   * and nonce, or was changed; what lies there then means nothing.
   */
  open(message: KeyUse & { readonly sealed: Uint8Array }): Uint8Array | undefined {
    const { key, nonce, sealed } = message
    const length = sealed.length - tagBytes
    if (length < 0) return undefined
    const calls = this.#calls
    const context = this.#opening
    const plain = sealed.subarray(0, length)
    const tag = sealed.subarray(length) as Buffer
    calls.EVP_CipherInit_ex(context, null, null, key as Buffer, nonce as Buffer, 0)
    if (length > 0) {
      calls.EVP_DecryptUpdate(context, plain as Buffer, this.#length, plain as Buffer, length)
    }
    calls.EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_SET_TAG, tagBytes, tag)
    return calls.EVP_DecryptFinal_ex(context, tag, this.#length) === 1 ? plain : undefined
  }
}

/** A key, and a nonce of 12 bytes that it is used with only once. */
interface KeyUse {
  readonly key: Uint8Array
  readonly nonce: Uint8Array
}

function openContext(
  calls: FastFunctions,
  options: { readonly cipher: CipherName; readonly key: Uint8Array; readonly isSealing: boolean },
): bigint {
  const { cipher, key, isSealing } = options
  if (key.length !== cipherKeyBytes) {
    throw new CodedError('internal', `a key has ${cipherKeyBytes} bytes, not ${key.length}`)
  }
  const context = calls.EVP_CIPHER_CTX_new()
  const kind = cipher === 'aes-256-gcm' ? calls.EVP_aes_256_gcm() : calls.EVP_chacha20_poly1305()
  const result = calls.EVP_CipherInit_ex(context, kind, null, key, null, isSealing ? 1 : 0)
  if (result === 1) return context
  calls.EVP_CIPHER_CTX_free(context)
  throw new CodedError('unavailable', `OpenSSL refuses ${cipher}: it may run in FIPS mode`)
}
