// Implements authenticated encryption with OpenSSL's EVP functions, which Node exports. Data is
// encrypted in place, and the calls run in a syscall batch. A small packet takes 0.3 us. With
// node:crypto it takes 4.5 us, because the node:crypto objects cost more than the encryption
// itself.
//
// There is one context for each key and direction. The 12-byte nonce is set for each message. The
// caller must ensure that no nonce is used twice.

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

/**
 * Encrypts with one key. The methods take memory addresses from `Memory.locate`, and the caller
 * must keep that memory alive. Call `free` when the object is no longer needed.
 */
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

  /** Starts a message with this nonce. The encryption is queued, and runs in `finish`. */
  begin(nonce: number): void {
    assert(!this.#isFreed, 'the key has not been freed')
    this.#syscalls.add(this.#callees.EVP_CipherInit_ex, this.#at, 0, 0, 0, nonce, 1)
  }

  /**
   * Adds the next part of the message. To encrypt in place, pass the same address as `to` and
   * `from`.
   */
  add(to: number, from: number, length: number): void {
    this.#syscalls.add(this.#callees.EVP_EncryptUpdate, this.#at, to, this.#length, from, length)
  }

  /** Encrypts the message and writes its authentication tag. */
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

/** Decrypts with one key. The code that creates an `Opener` must call `free`. */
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
   * Decrypts a message in place. `length` excludes the tag. Returns false if authentication fails
   * or the key has been freed, and the bytes at `at` are then meaningless.
   */
  open(nonce: number, at: number, length: number, tag: number): boolean {
    // OpenSSL would crash the process if it were given a freed context.
    if (this.#isFreed) return false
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
 * Encrypts and decrypts single messages, each with its own key. This suits callers that have many
 * keys and do not want to free a context for each key. Results are written into buffers that the
 * caller provides.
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

  /**
   * Writes the ciphertext and then the authentication tag to `to`. The length of `to` must equal
   * their combined length.
   */
  seal(message: KeyUse & { readonly plain: Uint8Array; readonly to: Uint8Array }): void {
    const { key, nonce, plain, to } = message
    const calls = this.#calls
    const context = this.#sealing
    const tag = to.subarray(plain.length) as Buffer
    calls.EVP_CipherInit_ex(context, null, null, key as Buffer, nonce as Buffer, 1)
    // An empty plaintext is skipped, because OpenSSL would treat an empty update as the end of the
    // message.
    if (plain.length > 0) {
      const [from, into] = [plain as Buffer, to as Buffer]
      calls.EVP_EncryptUpdate(context, into, this.#length, from, plain.length)
    }
    calls.EVP_EncryptFinal_ex(context, tag, this.#length)
    calls.EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_GET_TAG, tagBytes, tag)
  }

  /**
   * Decrypts a message in place and returns the plaintext. Returns undefined if authentication
   * fails, and the buffer's contents are then meaningless.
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

/** A key and a 12-byte nonce. The nonce must never be used again with the same key. */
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
    throw new CodedError('internal', `a key must have ${cipherKeyBytes} bytes, not ${key.length}`)
  }
  const context = calls.EVP_CIPHER_CTX_new()
  const kind = cipher === 'aes-256-gcm' ? calls.EVP_aes_256_gcm() : calls.EVP_chacha20_poly1305()
  const result = calls.EVP_CipherInit_ex(context, kind, null, key, null, isSealing ? 1 : 0)
  if (result === 1) return context
  calls.EVP_CIPHER_CTX_free(context)
  throw new CodedError(
    'unavailable',
    `OpenSSL does not support ${cipher}; it may be running in FIPS mode`,
  )
}
