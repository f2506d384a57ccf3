// The record layer. It splits a TCP stream into length-prefixed units. After the handshake, each
// unit is an encrypted (AEAD) record.
//
//   unit     +-----------------+------------------+     a handshake message or a record
//            | length, u16 BE  | length bytes     |
//            +-----------------+------------------+
//   record   +---------------------+---------+
//            | ciphertext          | tag, 16 |          the nonce is the implicit sequence number
//            +---------------------+---------+
//
// Both sides count records, so decryption fails permanently if a record is replayed, dropped or
// reordered. An empty record signals a graceful close, and a stream that ends without one was
// interrupted. Both sides switch to the next key after `recordsPerKey` records.
//
// This module does no I/O. secure-stream.ts connects it to a socket.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { type CipherName, MessageCipher } from '../native/aead.ts'
import { aeadNonceBytes, aeadTagBytes, deriveKey } from './crypto.ts'
import { nextKey, noiseNonce } from './noise.ts'

const lengthBytes = 2
/**
 * The maximum size of a unit, which is a handshake message or an encrypted record. Its length must
 * fit into a 16-bit prefix. Noise messages have the same limit.
 */
export const unitBytesMax = 65_535
/** The maximum plaintext size of one record. */
export const recordBytesMax = unitBytesMax - aeadTagBytes
/** The size of a record's length prefix and tag. */
export const unitOverheadBytes = lengthBytes + aeadTagBytes
/**
 * The number of records that are encrypted before the key changes. This number is far below the
 * cipher's limit, so that a compromised key exposes little data.
 */
export const recordsPerKey = 2 ** 20

/** Returns a unit, which is the body preceded by its length. */
export function encodeUnit(body: Uint8Array): Uint8Array {
  assert(body.length <= unitBytesMax, 'a unit fits into its length field')
  const unit = new Uint8Array(lengthBytes + body.length)
  writeLength(unit, body.length)
  unit.set(body, lengthBytes)
  return unit
}

function writeLength(unit: Uint8Array, length: number): void {
  unit[0] = length >>> 8
  unit[1] = length & 0xff
}

/**
 * Splits a byte stream into length-prefixed messages (units). It buffers at most one unit plus the
 * most recently pushed bytes.
 */
export interface UnitParser {
  readonly push: (bytes: Uint8Array) => void
  /**
   * Returns the next complete message, which can share memory with the pushed bytes. If the length
   * prefix exceeds `bytesMax`, throws `bad-request` without allocating a buffer, and throws again
   * on later calls.
   */
  readonly next: (bytesMax: number) => Uint8Array | undefined
  /** Returns the pushed bytes that have not been parsed. Call it only between two messages. */
  readonly rest: () => Uint8Array
}

export function createUnitParser(): UnitParser {
  let input: Uint8Array = new Uint8Array(0)
  let body: Uint8Array | undefined
  let filled = 0
  const take = (count: number): Uint8Array => {
    const part = input.subarray(0, count)
    input = input.subarray(count)
    return part
  }
  return {
    push: (bytes) => {
      if (input.length === 0) input = bytes
      else input = new Uint8Array(Buffer.concat([input, bytes]))
    },
    next: (bytesMax) => {
      if (body === undefined) {
        if (input.length < lengthBytes) return undefined
        const length = (input[0] ?? 0) * 256 + (input[1] ?? 0)
        if (length > bytesMax) {
          throw new CodedError(
            'bad-request',
            `the peer announces ${length} bytes, at most ${bytesMax} are allowed here`,
          )
        }
        if (input.length >= lengthBytes + length) return take(lengthBytes + length).subarray(2)
        take(lengthBytes)
        body = new Uint8Array(length)
        filled = 0
      }
      const part = take(Math.min(body.length - filled, input.length))
      body.set(part, filled)
      filled += part.length
      if (filled < body.length) return undefined
      const whole = body
      body = undefined
      return whole
    },
    rest: () => {
      assert(body === undefined, 'nothing is taken out of a unit')
      return take(input.length)
    },
  }
}

/**
 * Returns a function that yields the key and nonce for each record of one direction. Each call
 * overwrites the previous nonce.
 */
function createKeySchedule(firstKey: Uint8Array, perKey: number): () => KeyUse {
  let key = firstKey
  let count = 0
  const nonce = new Uint8Array(aeadNonceBytes)
  return () => {
    if (count > 0 && count % perKey === 0) key = nextKey(key)
    return { key, nonce: noiseNonce(count++, nonce) }
  }
}

interface KeyUse {
  readonly key: Uint8Array
  readonly nonce: Uint8Array
}

const ciphers: { [name in CipherName]?: MessageCipher } = {}

function cipherOf(name: CipherName): MessageCipher {
  ciphers[name] ??= new MessageCipher(name)
  return ciphers[name]
}

/** Options of the record layer. Only tests override `perKey`. */
export interface RecordOptions {
  readonly perKey?: number
  /** The cipher. The default is ChaCha20-Poly1305, as in the handshake. */
  readonly cipher?: CipherName
}

/**
 * Returns a function that encrypts consecutive records and adds their length prefixes. If the
 * buffer `room` is given, the result is written at the start of that buffer.
 */
export function createRecordSealer(
  key: Uint8Array,
  { perKey = recordsPerKey, cipher = 'chacha20-poly1305' }: RecordOptions = {},
): (plain: Uint8Array, room?: Uint8Array) => Uint8Array {
  const next = createKeySchedule(key, perKey)
  return (plain, room) => {
    assert(plain.length <= recordBytesMax, 'a record fits into a unit')
    const length = plain.length + unitOverheadBytes
    const unit = room?.subarray(0, length) ?? new Uint8Array(length)
    writeLength(unit, length - lengthBytes)
    const { key, nonce } = next()
    cipherOf(cipher).seal({ key, nonce, plain, to: unit.subarray(lengthBytes) })
    return unit
  }
}

/**
 * Derives the AES key for one direction of a connection. It is used after both sides have switched
 * to AES.
 */
export function aesKey(key: Uint8Array): Uint8Array {
  return deriveKey({ secret: key, purpose: 'records, aes-256-gcm' })
}

/**
 * Returns a function that decrypts consecutive records in place, overwriting the ciphertext. It
 * throws `bad-request` if a record was modified, replayed, reordered or encrypted with another key.
 * All later calls then fail too.
 */
export function createRecordOpener(
  key: Uint8Array,
  { perKey = recordsPerKey, cipher = 'chacha20-poly1305' }: RecordOptions = {},
): (sealed: Uint8Array) => Uint8Array {
  const next = createKeySchedule(key, perKey)
  let isDead = false
  return (sealed) => {
    const { key, nonce } = next()
    const plain = isDead ? undefined : cipherOf(cipher).open({ key, nonce, sealed })
    if (plain !== undefined) return plain
    isDead = true
    throw new CodedError(
      'bad-request',
      'a record does not decrypt: it was modified or is out of order',
    )
  }
}
