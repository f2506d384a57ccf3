// Implements restic's encryption and key files. All data is encrypted with AES-256-CTR and
// authenticated with Poly1305-AES. A key file holds the master key, encrypted with a password.
//
//   +--------+------------+---------+
//   | IV, 16 | ciphertext | MAC, 16 |
//   +--------+------------+---------+

import {
  type Cipheriv,
  createCipheriv,
  createHash,
  createMac,
  type Hash,
  hash,
  type Mac,
  randomBytes,
  scryptSync,
} from 'node:crypto'
import { libc } from '../../../net/native/ffi.ts'
import { isEqual } from '../../../net/secure/crypto.ts'
import { count, oneOf, refine, struct, text } from '../../../net/wire/check.ts'

/** 32 bytes for AES-256, followed by the 16-byte keys "k" and "r" of Poly1305-AES. */
export type Key = Buffer

const ivBytes = 16
const macBytes = 16
/** Each encryption or decryption holds about this much outside the heap until a garbage collection. */
export const cipherBytes = 4096
/** These are restic's defaults. They need 32 MB of memory. */
const scryptCost = { N: 32_768, r: 8, p: 1 }
/** A key file is not authenticated, so its parameters must not exhaust the memory. */
const scryptBytesMax = 272 * 1024 * 1024

/** Creating a cipher takes longer than encrypting a small blob, and ECB has no state between blocks. */
const padCiphers = new WeakMap<Key, Cipheriv>()

export const base64 = refine(text(1 << 20), (value) => Buffer.from(value, 'base64'))

export const readKeyFile = struct<
  typeof scryptCost & { kdf: 'scrypt'; salt: Buffer; data: Buffer }
>('key', {
  kdf: oneOf('scrypt'),
  N: count(2, 1 << 20),
  r: count(1, 32),
  p: count(1, 256),
  salt: base64,
  data: base64,
})

const readMasterKey = struct<{ encrypt: Buffer; mac: { k: Buffer; r: Buffer } }>('master key', {
  encrypt: base64,
  mac: struct('mac', { k: base64, r: base64 }),
})

/** Returns the ID of a blob or file, which is its SHA-256 digest. */
export function idOf(bytes: Uint8Array): string {
  return hash('sha256', bytes, 'hex')
}

export function encrypt(key: Key, plain: Uint8Array): Buffer {
  const iv = randomBytes(ivBytes)
  const ciphertext = startKeyStream(key, iv).update(plain)
  return Buffer.concat([iv, ciphertext, macOf(key, iv, ciphertext)])
}

/** Returns undefined if the key is wrong or the data was modified. */
export function decrypt(key: Key, sealed: Uint8Array): Buffer | undefined {
  if (sealed.length < ivBytes + macBytes) return undefined
  const iv = sealed.subarray(0, ivBytes)
  const ciphertext = sealed.subarray(ivBytes, -macBytes)
  if (!isEqual(macOf(key, iv, ciphertext), sealed.subarray(-macBytes))) return undefined
  return startKeyStream(key, iv).update(ciphertext)
}

/** Works like `idOf` for data in parts. */
export function createIdHash(): Hash {
  return createHash('sha256')
}

export function* encryptParts(key: Key, parts: Iterable<Uint8Array>): Generator<Buffer> {
  const iv = randomBytes(ivBytes)
  const [cipher, mac] = [startKeyStream(key, iv), startMac(key, iv)]
  yield iv
  for (const part of parts) {
    const ciphertext = cipher.update(part)
    mac.update(ciphertext)
    yield ciphertext
  }
  yield mac.final()
}

/** Works like `decrypt`, and checks all data first. The result can be iterated several times. */
export function decryptParts(
  key: Key,
  sealed: { readonly length: number; parts(start: number, end: number): Iterable<Uint8Array> },
): Iterable<Buffer> | undefined {
  const end = sealed.length - macBytes
  const iv = Buffer.concat([...sealed.parts(0, ivBytes)])
  const mac = startMac(key, iv)
  for (const part of sealed.parts(ivBytes, end)) mac.update(part)
  if (!isEqual(mac.final(), Buffer.concat([...sealed.parts(end, sealed.length)]))) return undefined
  return {
    *[Symbol.iterator]() {
      const cipher = startKeyStream(key, iv)
      for (const part of sealed.parts(ivBytes, end)) yield cipher.update(part)
    },
  }
}

/** Generates a master key and its key file. */
export function createKey(password: string, created: string): { key: Key; file: Buffer } {
  const [key, salt] = [randomBytes(64), randomBytes(64)]
  // Restic clears these bits of "r" when it changes the password, which would move the cuts of all files (chunks.ts).
  for (const at of [51, 55, 59, 63]) key.writeUInt8(key.readUInt8(at) & 0x0f, at)
  for (const at of [52, 56, 60]) key.writeUInt8(key.readUInt8(at) & 0xfc, at)
  const part = (from: number, to: number): string => key.toString('base64', from, to)
  const master = JSON.stringify({ mac: { k: part(32, 48), r: part(48, 64) }, encrypt: part(0, 32) })
  const userKey = deriveKey(password, salt, scryptCost)
  const data = encrypt(userKey, Buffer.from(master)).toString('base64')
  const file = { created, kdf: 'scrypt', ...scryptCost, salt: salt.toString('base64'), data }
  return { key, file: Buffer.from(JSON.stringify(file)) }
}

/** Returns the master key, or undefined if the key file has another password. */
export function openKey(file: ReturnType<typeof readKeyFile>, password: string): Key | undefined {
  const plain = decrypt(deriveKey(password, file.salt, file), file.data)
  if (plain === undefined) return undefined
  const master = readMasterKey(JSON.parse(plain.toString()))
  return Buffer.concat([master.encrypt, master.mac.k, master.mac.r], 64)
}

/**
 * Malloc keeps the memory that the previous thread has freed, and scrypt would add its own on top. It
 * would also keep scrypt's memory if that is less than 32 MB, as with restic's keys on slow machines.
 */
function deriveKey(password: string, salt: Buffer, { N, r, p }: typeof scryptCost): Key {
  libc().malloc_trim(0n)
  const key = scryptSync(password, salt, 64, { N, r, p, maxmem: scryptBytesMax })
  libc().malloc_trim(0n)
  return key
}

function startKeyStream(key: Key, iv: Uint8Array): Cipheriv {
  return createCipheriv('aes-256-ctr', key.subarray(0, 32), iv)
}

function startMac(key: Key, iv: Uint8Array): Mac {
  const cipher = padCiphers.get(key) ?? createCipheriv('aes-128-ecb', key.subarray(32, 48), null)
  padCiphers.set(key, cipher)
  const pad = cipher.update(iv)
  return createMac('poly1305', Buffer.concat([key.subarray(48), pad]))
}

function macOf(key: Key, iv: Uint8Array, ciphertext: Uint8Array): Uint8Array {
  return startMac(key, iv).update(ciphertext).final()
}
