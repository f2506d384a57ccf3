// Provides the cryptographic primitives, with one function for each operation. The functions take
// and return raw bytes, except that the keys of websites are in PEM format.
//
// Data at rest (keys, logs and snapshots on disk) is encrypted with NaCl's secretbox, as in
// SwarmKit. Data in transit (handshakes, frames and signed member tables) uses OpenSSL through
// node:crypto. OpenSSL's signatures are a hundred times faster than tweetnacl's.
//
//   encrypted   +-----------+-----------+------------+
//   at rest     | nonce, 24 | MAC, 16   | ciphertext |
//               +-----------+-----------+------------+
//
// This is the only file that imports tweetnacl, and the only file in this directory that imports
// node:crypto. The keystore and the handshake manage the keys.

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

/** The size of every symmetric key, private key and public key, and of a SHA-256 digest. */
export const keyBytes = 32
export const signatureBytes = 64
/** The sizes of the AEAD nonce and of the authentication tag that follows the ciphertext. */
export const aeadNonceBytes = 12
export const aeadTagBytes = 16
const sealNonceBytes = nacl.secretbox.nonceLength
/** The number of bytes that `seal` adds to the plaintext. */
export const sealOverheadBytes = sealNonceBytes + nacl.secretbox.overheadLength

/**
 * The raw XSalsa20 cipher, which tweetnacl exports without types. Its arguments are the output and
 * its offset, the input and its offset, the length, the nonce and the key.
 */
const { lowlevel } = nacl as unknown as {
  readonly lowlevel: {
    readonly crypto_stream_xor: (
      ...words: [Uint8Array, number, Uint8Array, number, number, Uint8Array, Uint8Array]
    ) => void
  }
}

/** A raw key pair, either Ed25519 for signatures or X25519 for key exchange. */
export interface KeyPair {
  readonly publicKey: Uint8Array
  readonly privateKey: Uint8Array
}

/** Returns secure random bytes from the operating system, for keys and nonces. */
export function makeRandomBytes(count: number): Uint8Array {
  return new Uint8Array(randomBytes(count))
}

/**
 * Random nonces are generated in batches, because a request for 4 KiB of random bytes takes no
 * longer than a request for one 24-byte nonce. Each request takes 15 us, which is more than the
 * time needed to encrypt a record.
 */
const noncesAtOnce = 160
let nonces: Uint8Array = new Uint8Array(0)

/**
 * Returns an unused random nonce. Unlike keys, nonces are not secret, so they can be generated in
 * advance.
 */
function freshNonce(): Uint8Array {
  if (nonces.length === 0) nonces = makeRandomBytes(noncesAtOnce * sealNonceBytes)
  const nonce = nonces.subarray(0, sealNonceBytes)
  nonces = nonces.subarray(sealNonceBytes)
  return nonce
}

/**
 * Encrypts data at rest with XSalsa20-Poly1305 and prepends a random nonce. The result has the
 * format of a NaCl secretbox. This function takes half as long as tweetnacl's secretbox, because it
 * encrypts in place and uses OpenSSL's Poly1305. The speed matters because everything that a
 * manager stores is encrypted here.
 */
export function seal(key: Uint8Array, plain: Uint8Array): Uint8Array {
  assert(key.length === keyBytes, 'an encryption key has 32 bytes')
  const nonce = freshNonce()
  // The first 32 bytes of the key stream are the MAC key. They are stored temporarily in the
  // output, and are then overwritten by the nonce and the MAC.
  const at = sealOverheadBytes - keyBytes
  const sealed = new Uint8Array(sealOverheadBytes + plain.length)
  sealed.set(plain, sealOverheadBytes)
  lowlevel.crypto_stream_xor(sealed, at, sealed, at, keyBytes + plain.length, nonce, key)
  const mac = createMac('poly1305', sealed.subarray(at, sealOverheadBytes))
  sealed.set(mac.update(sealed.subarray(sealOverheadBytes)).final(), sealNonceBytes)
  sealed.set(nonce)
  return sealed
}

/**
 * Decrypts the result of `seal`. Returns undefined if the key is wrong or the data was modified.
 */
export function open(key: Uint8Array, sealed: Uint8Array): Uint8Array | undefined {
  if (key.length !== keyBytes || sealed.length < sealOverheadBytes) return undefined
  const nonce = sealed.subarray(0, sealNonceBytes)
  return nacl.secretbox.open(sealed.subarray(sealNonceBytes), nonce, key) ?? undefined
}

/** Returns the SHA-256 digest of the concatenated parts. */
export function sha256(...parts: readonly Uint8Array[]): Uint8Array {
  const hash = createHash('sha256')
  for (const part of parts) hash.update(part)
  return new Uint8Array(hash.digest())
}

/**
 * Returns the MD5 or SHA-1 digest of the parts. Both algorithms are insecure, and are provided only
 * for htpasswd files and the IDs of Git objects.
 */
export function legacyDigest(
  algorithm: 'md5' | 'sha1',
  parts: Iterable<Uint8Array | string>,
): Buffer {
  const hash = createHash(algorithm)
  for (const part of parts) hash.update(part)
  return hash.digest()
}

/** An incremental SHA-256 hash. Call `digest` once, after the last `update`. */
export interface Digester {
  readonly update: (bytes: Uint8Array) => void
  readonly digest: () => Uint8Array
}

/** Creates an incremental SHA-256 hash. */
export function createSha256(): Digester {
  const hash: Hash = createHash('sha256')
  return { update: (bytes) => void hash.update(bytes), digest: () => new Uint8Array(hash.digest()) }
}

/**
 * Derives a key with HKDF-SHA256 (RFC 5869). `purpose` is the "info" parameter, which separates
 * keys for different uses.
 */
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

/** Computes HMAC-SHA256 (RFC 2104). */
export function hmacSha256(key: Uint8Array, message: Uint8Array): Uint8Array {
  return hmac('sha256', key, message)
}

export function hmac(
  hash: 'sha1' | 'sha224' | 'sha256' | 'sha384' | 'sha512',
  key: Uint8Array,
  message: Uint8Array,
): Uint8Array {
  return new Uint8Array(createHmac(hash, key).update(message).digest())
}

/** Compares two byte strings in constant time. Their lengths are not kept secret. */
export function isEqual(left: Uint8Array, right: Uint8Array): boolean {
  return left.length === right.length && timingSafeEqual(left, right)
}

type Curve = 'ed25519' | 'x25519'
type Part = 'private' | 'public'

/**
 * Caches the KeyObject for each raw key, because the node's and the cluster's keys are used
 * constantly. The cache is indexed by the identity of the byte array. This is safe because these
 * arrays are never modified.
 */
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
  // The KeyObject is cached now, because recreating it from the raw bytes later would cost as much
  // as generating the key.
  imported.set(privateKey, { kind: `${curve} private`, key: pair.privateKey })
  return { publicKey: rawOf(pair.publicKey), privateKey }
}

function rawOf(publicKey: KeyObject): Uint8Array {
  return new Uint8Array(publicKey.export({ format: 'raw-public' }))
}

function publicKeyOf(curve: Curve, privateKey: Uint8Array): Uint8Array {
  return rawOf(createPublicKey(importKey(curve, 'private', privateKey)))
}

/** Generates an Ed25519 key pair (RFC 8032). */
export function makeSigningKeys(): KeyPair {
  return makeKeys('ed25519')
}

/** Returns the public key of an Ed25519 private key. */
export function signingPublicKey(privateKey: Uint8Array): Uint8Array {
  return publicKeyOf('ed25519', privateKey)
}

/** Returns the 64-byte Ed25519 signature of the message. */
export function sign(privateKey: Uint8Array, message: Uint8Array): Uint8Array {
  return new Uint8Array(opensslSign(null, message, importKey('ed25519', 'private', privateKey)))
}

/**
 * Reports whether an Ed25519 signature is valid. Returns false if the key or the signature has the
 * wrong length.
 */
export function verify(
  publicKey: Uint8Array,
  signed: { readonly message: Uint8Array; readonly signature: Uint8Array },
): boolean {
  if (publicKey.length !== keyBytes || signed.signature.length !== signatureBytes) return false
  const key = importKey('ed25519', 'public', publicKey)
  return opensslVerify(null, signed.message, key, signed.signature)
}

/** Generates an X25519 key pair (RFC 7748). */
export function makeExchangeKeys(): KeyPair {
  return makeKeys('x25519')
}

/** Returns the public key of an X25519 private key. */
export function exchangePublicKey(privateKey: Uint8Array): Uint8Array {
  return publicKeyOf('x25519', privateKey)
}

/**
 * Returns the X25519 shared secret. Returns undefined if the peer's key is a low-order point of the
 * curve, because the secret would then be all zeros.
 */
export function exchange(privateKey: Uint8Array, peersKey: Uint8Array): Uint8Array | undefined {
  try {
    const secret = diffieHellman({
      privateKey: importKey('x25519', 'private', privateKey),
      publicKey: importKey('x25519', 'public', peersKey),
    })
    return secret.every((byte) => byte === 0) ? undefined : new Uint8Array(secret)
  } catch {
    // OpenSSL has no specific error code for a weak (low-order) public key, so every error is
    // treated as such a key.
    return undefined
  }
}

/**
 * Encrypts with ChaCha20-Poly1305 (RFC 8439), and returns the ciphertext followed by the 16-byte
 * tag. Never reuse a nonce.
 */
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

/**
 * Decrypts the result of `sealFrame`. Returns undefined if the key, nonce or context is wrong, or
 * the data was modified.
 */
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

/**
 * Generates an ECDSA P-256 key in PEM (PKCS #8) format. All browsers and certificate authorities
 * accept this key type.
 */
export function makeP256Key(): string {
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  return privateKey.export({ format: 'pem', type: 'pkcs8' }).toString()
}

/**
 * Signs with ECDSA and SHA-256. Certificates need the `der` encoding, and JWS needs `ieee-p1363`.
 */
export function signP256(
  key: string,
  message: Uint8Array,
  dsaEncoding: 'der' | 'ieee-p1363',
): Uint8Array {
  return new Uint8Array(opensslSign('sha256', message, { key, dsaEncoding }))
}

export interface PrivateKeyInfo {
  /** The private key, re-encoded as PKCS #8. */
  readonly pem: string
  /** The public key as a DER-encoded SubjectPublicKeyInfo. */
  readonly publicKey: Uint8Array
  /** The key type, such as "rsa" or "ec". */
  readonly type: string
  /** The length of the modulus, for RSA keys. */
  readonly bits: number | undefined
}

/** Parses a PEM private key of any type with OpenSSL. Returns undefined if it is invalid. */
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

/**
 * Reports whether OpenSSL can parse the bytes as a certificate. If a PEM key is given, the key must
 * also match the certificate.
 */
export function isCertificate(bytes: Uint8Array, key?: string): boolean {
  try {
    const certificate = new X509Certificate(bytes)
    return key === undefined || certificate.checkPrivateKey(createPrivateKey(key))
  } catch {
    return false
  }
}
