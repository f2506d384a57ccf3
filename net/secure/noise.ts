// The Noise Protocol Framework, revision 34: a handshake that gives both sides keys that only they know, and
// proves to each the other's static key. Noise_XX_25519_ChaChaPoly_SHA256:
//
//   initiator                              responder
//      | -- e ------------------------------> |   payload in clear
//      | <- e, ee, s, es ------------------- |   responder's identity, hidden from listeners
//      | -- s, se --------------------------> |   initiator's identity, hidden from all but the responder
//
// And KK, where both know each other's static keys: two messages without identities, and the first one already
// proves who sends it.
//
// A pure machine: bytes in, bytes and keys out. What the payloads mean, and whether the other's static key is
// trusted, is left to handshake.ts.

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

/** The tokens of each message of a pattern; the initiator writes the first. */
const patterns: Readonly<Record<NoisePattern, readonly (readonly Token[])[]>> = {
  XX: [['e'], ['e', 'ee', 's', 'es'], ['s', 'se']],
  KK: [
    ['e', 'es', 'ss'],
    ['e', 'ee', 'se'],
  ],
}

/** What both messages of KK are longer than their payloads. */
export const noiseKnownOverheadBytes: number = keyBytes + aeadTagBytes

/** The protocols' names are 32 bytes long, so they are the first hash as they stand. */
const protocolNames: Readonly<Record<NoisePattern, Uint8Array>> = {
  XX: encodeText('Noise_XX_25519_ChaChaPoly_SHA256'),
  KK: encodeText('Noise_KK_25519_ChaChaPoly_SHA256'),
}

/** What both have when the last message is through. */
export interface NoiseResult {
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  /** The other's static key: proven to be its own. */
  readonly peersKey: Uint8Array
  /** Hash of all that was sent; the same on both sides, and on no other connection. */
  readonly hash: Uint8Array
}

/** One handshake. After an error it is dead: throw it away with its connection. */
export interface Noise {
  /** Our next message with this payload. A call out of turn is a bug. */
  readonly write: (payload: Uint8Array) => Uint8Array
  /** The payload of the other's next message. Throws bad-request for any other bytes. */
  readonly read: (message: Uint8Array) => Uint8Array
  /** The other's static key, as soon as it was received. */
  readonly peersKey: () => Uint8Array | undefined
  /** After the last message: the keys. */
  readonly finish: () => NoiseResult
}

export interface NoiseOptions {
  readonly side: NoiseSide
  readonly staticKeys: KeyPair
  /** KK, where both static keys are known beforehand: the other's. XX without. */
  readonly knownPeersKey?: Uint8Array
  /** What both must have in mind already, or nothing fits. */
  readonly prologue: Uint8Array
  /** For the published vectors only; otherwise drawn afresh. */
  readonly ephemeralKeys?: KeyPair
}

/** A handshake at its start. */
export function createNoise(options: NoiseOptions): Noise {
  return new HandshakeState(options)
}

/** Noise §5.3. */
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
      if (message.length - at < count) throw refused(`message ${this.#turn} is cut off`)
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
    // The letters name the initiator's key and the responder's; ours is the first if we initiate.
    const [first, second] = side === 'initiator' ? [token[0], token[1]] : [token[1], token[0]]
    const ours = first === 'e' ? present(this.#ephemeralKeys, 'our ephemeral key') : staticKeys
    const theirs = second === 'e' ? this.#peersEphemeral : this.#peersStatic
    const secret = exchange(ours.privateKey, present(theirs, "the peer's key"))
    if (secret === undefined) throw refused("the peer's key has a low order")
    this.#symmetric.mixKey(secret)
  }
}

/** Noise §5.2: the hash of all that was sent, the chaining key, and the current key. */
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

  /** EncryptAndHash. Before the first secret, the text stays open. */
  encrypt(plain: Uint8Array): Uint8Array {
    const [key, context] = [this.#key, this.#hash]
    const sealed =
      key === undefined
        ? plain
        : sealFrame({ key, nonce: noiseNonce(this.#count++), plain, context })
    this.mixHash(sealed)
    return sealed
  }

  /** DecryptAndHash. undefined for what was changed. */
  decrypt(sealed: Uint8Array): Uint8Array | undefined {
    const [key, context] = [this.#key, this.#hash]
    const plain =
      key === undefined
        ? sealed
        : openFrame({ key, nonce: noiseNonce(this.#count++), sealed, context })
    if (plain !== undefined) this.mixHash(sealed)
    return plain
  }

  /** The keys of both directions, the initiator's first. */
  split(): readonly [Uint8Array, Uint8Array] {
    return twoKeys(this.#chainingKey, new Uint8Array(0))
  }
}

/** The nonce of ChaChaPoly in Noise §12.3: four zero bytes, then the count, little-endian. May overwrite an earlier one. */
export function noiseNonce(count: number, nonce = new Uint8Array(aeadNonceBytes)): Uint8Array {
  const high = Math.floor(count / 2 ** 32)
  for (let at = 0; at < 4; at++) {
    nonce[4 + at] = count >>> (8 * at)
    nonce[8 + at] = high >>> (8 * at)
  }
  return nonce
}

/** The next key after this one (Noise §4.2, REKEY): who finds the new one cannot go back. */
export function nextKey(key: Uint8Array): Uint8Array {
  const nonce = new Uint8Array(aeadNonceBytes).fill(0xff, 4)
  return sealFrame({ key, nonce, plain: new Uint8Array(keyBytes) }).slice(0, keyBytes)
}

/** Noise's HKDF with two outputs is RFC 5869's with the chain as salt and nothing as info. */
function twoKeys(chain: Uint8Array, secret: Uint8Array): readonly [Uint8Array, Uint8Array] {
  const both = deriveKey({ secret, salt: chain, purpose: '', bytes: 2 * keyBytes })
  return [both.slice(0, keyBytes), both.slice(keyBytes)]
}

function refused(why: string): CodedError {
  return new CodedError('bad-request', `handshake: ${why}`)
}
