// Implements the handshakes of the Noise Protocol Framework, revision 34. A handshake establishes
// secret session keys and authenticates each side's static key. Noise_XX_25519_ChaChaPoly_SHA256
// has three messages:
//
//   initiator                              responder
//      | -- e -----------------------------> |   the payload is not encrypted
//      | <- e, ee, s, es ------------------- |   responder's identity, hidden from eavesdroppers
//      | -- s, se -------------------------> |   initiator's identity, visible only to the responder
//
// The KK pattern is for peers that already know each other's static keys. It has two messages that
// carry no identities, and the first message already authenticates its sender.
//
// This is a pure state machine. handshake.ts defines the payloads and decides whether a static key
// is trusted.

import { assert, present } from '../../core/base/assert.ts'
import { concatBytes } from '../../core/base/bytes.ts'
import { CodedError } from '../../core/base/error.ts'
import { encodeText } from '../../core/base/text.ts'
import {
  aeadNonceBytes,
  aeadTagBytes,
  deriveKey,
  exchange,
  type KeyPair,
  keyBytes,
  makeExchangeKeys,
  openFrame,
  sealFrame,
  sha256,
} from './crypto.ts'

export type NoiseSide = 'initiator' | 'responder'

type Token = 'e' | 's' | 'ee' | 'es' | 'se' | 'ss'
export type NoisePattern = 'XX' | 'KK'

/**
 * For each Noise handshake pattern, the steps (called tokens) of each message. The initiator writes
 * the first message.
 */
const patterns: Readonly<Record<NoisePattern, readonly (readonly Token[])[]>> = {
  XX: [['e'], ['e', 'ee', 's', 'es'], ['s', 'se']],
  KK: [
    ['e', 'es', 'ss'],
    ['e', 'ee', 'se'],
  ],
}

/** The number of bytes that each message of the Noise KK handshake adds to its payload. */
export const noiseKnownOverheadBytes: number = keyBytes + aeadTagBytes

/**
 * The protocol names are exactly 32 bytes long, so they serve as the initial hash without padding
 * or hashing.
 */
const protocolNames: Readonly<Record<NoisePattern, Uint8Array>> = {
  XX: encodeText('Noise_XX_25519_ChaChaPoly_SHA256'),
  KK: encodeText('Noise_KK_25519_ChaChaPoly_SHA256'),
}

/** The result of a completed handshake. */
export interface NoiseResult {
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  /** The peer's authenticated static public key. */
  readonly peersKey: Uint8Array
  /**
   * The hash of the handshake transcript. It is equal on both sides and unique to this connection.
   */
  readonly hash: Uint8Array
}

/** One handshake. After an error it cannot be used again, and its connection must be closed. */
export interface Noise {
  /**
   * Returns the next outgoing message with this payload. It is a bug to call this function when the
   * peer should send next.
   */
  readonly write: (payload: Uint8Array) => Uint8Array
  /**
   * Returns the payload of the peer's next message. Throws `bad-request` if the message is invalid.
   */
  readonly read: (message: Uint8Array) => Uint8Array
  /** Returns the peer's static key, or undefined if it has not been received yet. */
  readonly peersKey: () => Uint8Array | undefined
  /** Returns the session keys. Call it after the last message. */
  readonly finish: () => NoiseResult
}

export interface NoiseOptions {
  readonly side: NoiseSide
  readonly staticKeys: KeyPair
  /** The peer's static key. If it is set, the handshake uses the KK pattern instead of XX. */
  readonly knownPeersKey?: Uint8Array
  /** Data that must be identical on both sides. If it differs, the handshake fails. */
  readonly prologue: Uint8Array
  /** Fixed ephemeral keys for the published test vectors. Normally they are generated randomly. */
  readonly ephemeralKeys?: KeyPair
}

/** Starts a new handshake. */
export function createNoise(options: NoiseOptions): Noise {
  return new HandshakeState(options)
}

/** The HandshakeState object of the Noise specification (§5.3). */
class HandshakeState implements Noise {
  readonly #options: NoiseOptions
  readonly #pattern: (typeof patterns)[NoisePattern]
  readonly #symmetric: SymmetricState
  #ephemeralKeys: KeyPair | undefined
  #peersEphemeral: Uint8Array | undefined
  #peersStatic: Uint8Array | undefined
  #turn = 0
  #isDead = false

  constructor(options: NoiseOptions) {
    const { side, staticKeys, knownPeersKey, prologue } = options
    this.#options = options
    const pattern = knownPeersKey === undefined ? 'XX' : 'KK'
    this.#pattern = patterns[pattern]
    this.#symmetric = new SymmetricState(protocolNames[pattern], prologue)
    this.#peersStatic = knownPeersKey
    if (knownPeersKey === undefined) return
    const own = staticKeys.publicKey
    const inOrder = side === 'initiator' ? [own, knownPeersKey] : [knownPeersKey, own]
    for (const key of inOrder) this.#symmetric.mixHash(key)
  }

  write(payload: Uint8Array): Uint8Array {
    const { staticKeys, ephemeralKeys } = this.#options
    const parts: Uint8Array[] = []
    for (const token of this.#takeTurn(true)) {
      if (token === 'e') {
        this.#ephemeralKeys = ephemeralKeys ?? makeExchangeKeys()
        this.#symmetric.mixHash(this.#ephemeralKeys.publicKey)
        parts.push(this.#ephemeralKeys.publicKey)
      } else if (token === 's') parts.push(this.#symmetric.encrypt(staticKeys.publicKey))
      else this.#mix(token)
    }
    parts.push(this.#symmetric.encrypt(payload))
    return concatBytes(parts)
  }

  read(message: Uint8Array): Uint8Array {
    try {
      return this.#read(message)
    } catch (error) {
      this.#isDead = true
      throw error
    }
  }

  peersKey(): Uint8Array | undefined {
    return this.#peersStatic
  }

  finish(): NoiseResult {
    assert(this.#turn === this.#pattern.length && !this.#isDead, 'the handshake is over')
    const [forth, back] = this.#symmetric.split()
    const peersKey = present(this.#peersStatic, "the peer's static key")
    const { hash } = this.#symmetric
    return this.#options.side === 'initiator'
      ? { sendKey: forth, receiveKey: back, peersKey, hash }
      : { sendKey: back, receiveKey: forth, peersKey, hash }
  }

  #read(message: Uint8Array): Uint8Array {
    let at = 0
    const take = (count: number): Uint8Array => {
      if (message.length - at < count) throw refused(`message ${this.#turn} is truncated`)
      at += count
      return message.slice(at - count, at)
    }
    for (const token of this.#takeTurn(false)) {
      if (token === 'e') {
        this.#peersEphemeral = take(keyBytes)
        this.#symmetric.mixHash(this.#peersEphemeral)
      } else if (token === 's') this.#peersStatic = this.#decrypt(take(keyBytes + aeadTagBytes))
      else this.#mix(token)
    }
    return this.#decrypt(message.slice(at))
  }

  #decrypt(sealed: Uint8Array): Uint8Array {
    const plain = this.#symmetric.decrypt(sealed)
    if (plain === undefined) throw refused(`message ${this.#turn} does not decrypt`)
    return plain
  }

  #takeTurn(isWriting: boolean): readonly Token[] {
    const isOurTurn = this.#turn % 2 === (this.#options.side === 'initiator' ? 0 : 1)
    assert(!this.#isDead, 'a handshake that failed is not used again')
    assert(isWriting === isOurTurn, 'noise: not our turn')
    return present(this.#pattern[this.#turn++], 'a message of the pattern')
  }

  #mix(token: 'ee' | 'es' | 'se' | 'ss'): void {
    const { side, staticKeys } = this.#options
    // In a key exchange token such as "es", the first letter selects the initiator's key and the
    // second letter selects the responder's key (e is ephemeral, s is static).
    const [first, second] = side === 'initiator' ? [token[0], token[1]] : [token[1], token[0]]
    const ours = first === 'e' ? present(this.#ephemeralKeys, 'our ephemeral key') : staticKeys
    const theirs = second === 'e' ? this.#peersEphemeral : this.#peersStatic
    const secret = exchange(ours.privateKey, present(theirs, "the peer's key"))
    if (secret === undefined) throw refused("the peer's key has a low order")
    this.#symmetric.mixKey(secret)
  }
}

/**
 * The SymmetricState object (Noise §5.2), which holds the transcript hash, the chaining key and the
 * current key.
 */
class SymmetricState {
  #hash: Uint8Array
  #chainingKey: Uint8Array
  #key: Uint8Array | undefined
  #count = 0

  constructor(protocolName: Uint8Array, prologue: Uint8Array) {
    this.#hash = sha256(protocolName, prologue)
    this.#chainingKey = protocolName
  }

  get hash(): Uint8Array {
    return this.#hash
  }

  mixHash(data: Uint8Array): void {
    this.#hash = sha256(this.#hash, data)
  }

  mixKey(secret: Uint8Array): void {
    const [chainingKey, key] = twoKeys(this.#chainingKey, secret)
    this.#chainingKey = chainingKey
    this.#key = key
    this.#count = 0
  }

  /** Implements EncryptAndHash. Until the first key exchange, the data stays unencrypted. */
  encrypt(plain: Uint8Array): Uint8Array {
    const [key, context] = [this.#key, this.#hash]
    const sealed =
      key === undefined
        ? plain
        : sealFrame({ key, nonce: noiseNonce(this.#count++), plain, context })
    this.mixHash(sealed)
    return sealed
  }

  /** Implements DecryptAndHash. Returns undefined if authentication fails. */
  decrypt(sealed: Uint8Array): Uint8Array | undefined {
    const [key, context] = [this.#key, this.#hash]
    const plain =
      key === undefined
        ? sealed
        : openFrame({ key, nonce: noiseNonce(this.#count++), sealed, context })
    if (plain !== undefined) this.mixHash(sealed)
    return plain
  }

  /** Returns the keys for both directions, with the initiator's sending key first. */
  split(): readonly [Uint8Array, Uint8Array] {
    return twoKeys(this.#chainingKey, new Uint8Array(0))
  }
}

/**
 * Builds a ChaChaPoly nonce (Noise §12.3) from four zero bytes and the little-endian count. Pass
 * `nonce` to reuse a buffer.
 */
export function noiseNonce(count: number, nonce = new Uint8Array(aeadNonceBytes)): Uint8Array {
  const high = Math.floor(count / 2 ** 32)
  for (let at = 0; at < 4; at++) {
    nonce[4 + at] = count >>> (8 * at)
    nonce[8 + at] = high >>> (8 * at)
  }
  return nonce
}

/**
 * Derives the next key (REKEY, Noise §4.2). The previous key cannot be computed from the new key.
 */
export function nextKey(key: Uint8Array): Uint8Array {
  const nonce = new Uint8Array(aeadNonceBytes).fill(0xff, 4)
  return sealFrame({ key, nonce, plain: new Uint8Array(keyBytes) }).slice(0, keyBytes)
}

/**
 * Implements Noise's HKDF with two outputs, which equals RFC 5869 with the chaining key as salt and
 * an empty info.
 */
function twoKeys(chain: Uint8Array, secret: Uint8Array): readonly [Uint8Array, Uint8Array] {
  const both = deriveKey({ secret, salt: chain, purpose: '', bytes: 2 * keyBytes })
  return [both.slice(0, keyBytes), both.slice(keyBytes)]
}

function refused(why: string): CodedError {
  return new CodedError('bad-request', `handshake: ${why}`)
}
