// Cryptography: one function for each thing that we do, raw bytes in and out; the keys of web sites are PEM.
//
// Data at rest (keys, logs, snapshots on disk) is encrypted by nacl's secretbox, as SwarmKit does; data in transit
// (handshakes, frames, signed tables) by OpenSSL through node:crypto, a hundred times quicker at signatures.
//
//   sealed   +-----------+-----------+-----------------+
//            | nonce, 24 | MAC, 16   | as long as plain |
//            +-----------+-----------+-----------------+
//
// The only importer of tweetnacl, and of node:crypto in this part. Who holds which key is left to the keystore and to
// the handshake.

import {
  createCipheriv,
  createDecipheriv,
  createHash,
  createHmac,
  createMac,
  createPrivateKey,
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  type Hash,
  hkdfSync,
  type KeyObject,
  sign as opensslSign,
  verify as opensslVerify,
  randomBytes,
  timingSafeEqual,
  X509Certificate,
} from 'node:crypto'
import nacl from 'tweetnacl'
import { assert } from '../../core/base/assert.ts'

/** Bytes of every symmetric key, private key, public key, and of a SHA-256 digest. */
export const keyBytes = 32
export const signatureBytes = 64
/** Bytes of AEAD's nonce and of its tag behind the ciphertext. */
export const aeadNonceBytes = 12
export const aeadTagBytes = 16
const sealNonceBytes = nacl.secretbox.nonceLength
/** What sealing adds to the length. */
export const sealOverheadBytes = sealNonceBytes + nacl.secretbox.overheadLength

/** XSalsa20 by itself, which tweetnacl exports without types: to, at, from, at, count, nonce, key. */
const { lowlevel } = nacl as unknown as {
  readonly lowlevel: {
    readonly crypto_stream_xor: (
      ...words: [Uint8Array, number, Uint8Array, number, number, Uint8Array, Uint8Array]
    ) => void
  }
}

/** A pair of raw keys, Ed25519 for signatures or X25519 for exchanges. */
export interface KeyPair {
  readonly publicKey: Uint8Array
  readonly privateKey: Uint8Array
}

/** Random bytes of the operating system, for keys and nonces. */
export function makeRandomBytes(count: number): Uint8Array {
  return new Uint8Array(randomBytes(count))
}

/** To ask the system for 24 random bytes takes as long as for 4 KiB: 15 us, more than to seal a record. */
const noncesAtOnce = 160
let nonces: Uint8Array = new Uint8Array(0)

/** Each is given once. Nonces are no secret, so they may wait in memory; keys may not. */
function freshNonce(): Uint8Array {
  if (nonces.length === 0) nonces = makeRandomBytes(noncesAtOnce * sealNonceBytes)
  const nonce = nonces.subarray(0, sealNonceBytes)
  nonces = nonces.subarray(sealNonceBytes)
  return nonce
}

/**
 * Seals at rest: XSalsa20-Poly1305 with a random nonce in front. It is nacl's secretbox, but in place and with
 * OpenSSL's Poly1305, which halves its time: all that a manager stores passes here.
 */
export function seal(key: Uint8Array, plain: Uint8Array): Uint8Array {
  assert(key.length === keyBytes, 'a key to seal with has 32 bytes')
  const nonce = freshNonce()
  // The stream's first 32 bytes are the key of the MAC. They lie where nonce and MAC go afterwards.
  const at = sealOverheadBytes - keyBytes
  const sealed = new Uint8Array(sealOverheadBytes + plain.length)
  sealed.set(plain, sealOverheadBytes)
  lowlevel.crypto_stream_xor(sealed, at, sealed, at, keyBytes + plain.length, nonce, key)
  const mac = createMac('poly1305', sealed.subarray(at, sealOverheadBytes))
  sealed.set(mac.update(sealed.subarray(sealOverheadBytes)).final(), sealNonceBytes)
  sealed.set(nonce)
  return sealed
}

/** What was sealed, or undefined if the key is another or a bit was changed. */
export function open(key: Uint8Array, sealed: Uint8Array): Uint8Array | undefined {
  if (key.length !== keyBytes || sealed.length < sealOverheadBytes) return undefined
  const nonce = sealed.subarray(0, sealNonceBytes)
  return nacl.secretbox.open(sealed.subarray(sealNonceBytes), nonce, key) ?? undefined
}

/** SHA-256 of the parts, one after the other. */
export function sha256(...parts: readonly Uint8Array[]): Uint8Array {
  const hash = createHash('sha256')
  for (const part of parts) hash.update(part)
  return new Uint8Array(hash.digest())
}

/** MD5 or SHA-1 of the parts. Both are broken: they are here for the hashes of htpasswd files. */
export function legacyDigest(
  algorithm: 'md5' | 'sha1',
  parts: readonly (Uint8Array | string)[],
): Buffer {
  const hash = createHash(algorithm)
  for (const part of parts) hash.update(part)
  return hash.digest()
}

/** SHA-256 of what comes in pieces. `digest` is called once, last. */
export interface Digester {
  readonly update: (bytes: Uint8Array) => void
  readonly digest: () => Uint8Array
}

/** A SHA-256 to be fed. */
export function createSha256(): Digester {
  const hash: Hash = createHash('sha256')
  return { update: (bytes) => void hash.update(bytes), digest: () => new Uint8Array(hash.digest()) }
}

/** HKDF-SHA256 (RFC 5869). `purpose`, its "info", keeps keys for different uses apart. */
export function deriveKey(options: {
  readonly secret: Uint8Array
  readonly purpose: string | Uint8Array
  readonly salt?: Uint8Array
  readonly bytes?: number
}): Uint8Array {
  const salt = options.salt ?? new Uint8Array(0)
  const length = options.bytes ?? keyBytes
  return new Uint8Array(hkdfSync('sha256', options.secret, salt, options.purpose, length))
}

/** HMAC-SHA256 (RFC 2104). */
export function hmacSha256(key: Uint8Array, message: Uint8Array): Uint8Array {
  return new Uint8Array(createHmac('sha256', key).update(message).digest())
}

/** True if equal, in a time that tells nothing of where they differ (their length is no secret). */
export function isEqual(left: Uint8Array, right: Uint8Array): boolean {
  return left.length === right.length && timingSafeEqual(left, right)
}

type Curve = 'ed25519' | 'x25519'
type Part = 'private' | 'public'

/** By their bytes, which nobody changes: a node's own keys and the cluster's are used all the time. */
const imported = new WeakMap<Uint8Array, { readonly kind: string; readonly key: KeyObject }>()

function importKey(curve: Curve, part: Part, raw: Uint8Array): KeyObject {
  assert(raw.length === keyBytes, `a ${curve} ${part} key has 32 bytes`)
  const kind = `${curve} ${part}`
  const known = imported.get(raw)
  if (known?.kind === kind) return known.key
  const key =
    part === 'private'
      ? createPrivateKey({ key: raw, format: 'raw-private', asymmetricKeyType: curve })
      : createPublicKey({ key: raw, format: 'raw-public', asymmetricKeyType: curve })
  imported.set(raw, { kind, key })
  return key
}

function makeKeys(curve: Curve): KeyPair {
  const pair = curve === 'ed25519' ? generateKeyPairSync('ed25519') : generateKeyPairSync('x25519')
  const privateKey = new Uint8Array(pair.privateKey.export({ format: 'raw-private' }))
  // To import it would cost as much as to make it.
  imported.set(privateKey, { kind: `${curve} private`, key: pair.privateKey })
  return { publicKey: rawOf(pair.publicKey), privateKey }
}

function rawOf(publicKey: KeyObject): Uint8Array {
  return new Uint8Array(publicKey.export({ format: 'raw-public' }))
}

function publicKeyOf(curve: Curve, privateKey: Uint8Array): Uint8Array {
  return rawOf(createPublicKey(importKey(curve, 'private', privateKey)))
}

/** A new Ed25519 pair (RFC 8032). */
export function makeSigningKeys(): KeyPair {
  return makeKeys('ed25519')
}

/** The public part of an Ed25519 private key. */
export function signingPublicKey(privateKey: Uint8Array): Uint8Array {
  return publicKeyOf('ed25519', privateKey)
}

/** Ed25519 signature, 64 bytes. */
export function sign(privateKey: Uint8Array, message: Uint8Array): Uint8Array {
  return new Uint8Array(opensslSign(null, message, importKey('ed25519', 'private', privateKey)))
}

/** True for a good Ed25519 signature; false for anything else, of whatever length. */
export function verify(
  publicKey: Uint8Array,
  signed: { readonly message: Uint8Array; readonly signature: Uint8Array },
): boolean {
  if (publicKey.length !== keyBytes || signed.signature.length !== signatureBytes) return false
  const key = importKey('ed25519', 'public', publicKey)
  return opensslVerify(null, signed.message, key, signed.signature)
}

/** A new X25519 pair (RFC 7748). */
export function makeExchangeKeys(): KeyPair {
  return makeKeys('x25519')
}

/** The public part of an X25519 private key. */
export function exchangePublicKey(privateKey: Uint8Array): Uint8Array {
  return publicKeyOf('x25519', privateKey)
}

/**
 * The X25519 shared secret, or undefined for a peer's key of low order, which would give zeros to
 * everybody.
 */
export function exchange(privateKey: Uint8Array, peersKey: Uint8Array): Uint8Array | undefined {
  try {
    const secret = diffieHellman({
      privateKey: importKey('x25519', 'private', privateKey),
      publicKey: importKey('x25519', 'public', peersKey),
    })
    return secret.every((byte) => byte === 0) ? undefined : new Uint8Array(secret)
  } catch {
    // OpenSSL refuses such keys with an error that has no better name.
    return undefined
  }
}

/** ChaCha20-Poly1305 (RFC 8439): ciphertext, then the tag of 16 bytes. Never reuse a nonce. */
export function sealFrame(options: {
  readonly key: Uint8Array
  readonly nonce: Uint8Array
  readonly plain: Uint8Array
  readonly context?: Uint8Array
}): Uint8Array {
  const cipher = createCipheriv('chacha20-poly1305', options.key, options.nonce, {
    authTagLength: aeadTagBytes,
  })
  if (options.context !== undefined) {
    cipher.setAAD(options.context, { plaintextLength: options.plain.length })
  }
  const sealed = new Uint8Array(options.plain.length + aeadTagBytes)
  sealed.set(cipher.update(options.plain))
  cipher.final()
  sealed.set(cipher.getAuthTag(), options.plain.length)
  return sealed
}

/** The plain bytes of a sealed frame, or undefined if key, nonce, context or a bit is another. */
export function openFrame(options: {
  readonly key: Uint8Array
  readonly nonce: Uint8Array
  readonly sealed: Uint8Array
  readonly context?: Uint8Array
}): Uint8Array | undefined {
  const length = options.sealed.length - aeadTagBytes
  if (length < 0) return undefined
  const decipher = createDecipheriv('chacha20-poly1305', options.key, options.nonce, {
    authTagLength: aeadTagBytes,
  })
  if (options.context !== undefined) {
    decipher.setAAD(options.context, { plaintextLength: length })
  }
  decipher.setAuthTag(options.sealed.subarray(length))
  const plain = decipher.update(options.sealed.subarray(0, length))
  try {
    decipher.final()
  } catch {
    return undefined
  }
  return new Uint8Array(plain)
}

/** A new ECDSA key on P-256, as PEM (PKCS #8): what all browsers and authorities take. */
export function makeP256Key(): string {
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  return privateKey.export({ format: 'pem', type: 'pkcs8' }).toString()
}

/** ECDSA with SHA-256. Certificates want its two numbers as `der`, JWS side by side: `ieee-p1363`. */
export function signP256(
  key: string,
  message: Uint8Array,
  dsaEncoding: 'der' | 'ieee-p1363',
): Uint8Array {
  return new Uint8Array(opensslSign('sha256', message, { key, dsaEncoding }))
}

export interface PrivateKeyInfo {
  /** The key again, as PKCS #8. */
  readonly pem: string
  /** SubjectPublicKeyInfo, DER. */
  readonly publicKey: Uint8Array
  /** "rsa", "ec", ... */
  readonly type: string
  /** Of RSA's modulus. */
  readonly bits: number | undefined
}

/** What OpenSSL makes of a private key in PEM, of whatever kind; undefined if nothing. */
export function readPrivateKey(pem: string): PrivateKeyInfo | undefined {
  try {
    const key = createPrivateKey(pem)
    return {
      pem: key.export({ format: 'pem', type: 'pkcs8' }).toString(),
      publicKey: new Uint8Array(createPublicKey(key).export({ format: 'der', type: 'spki' })),
      type: key.asymmetricKeyType ?? '',
      bits: key.asymmetricKeyDetails?.modulusLength,
    }
  } catch {
    return undefined
  }
}

/** True if OpenSSL reads these bytes as a certificate, and the key (PEM), if one is given, is that certificate's. */
export function isCertificate(bytes: Uint8Array, key?: string): boolean {
  try {
    const certificate = new X509Certificate(bytes)
    return key === undefined || certificate.checkPrivateKey(createPrivateKey(key))
  } catch {
    return false
  }
}
