// Replaces small files atomically, so that a power failure leaves either the old or the new
// contents.
//
// The data is written to a temporary file, which is synced and renamed over the old file. The
// change is durable once the directory has been synced too.
//
//   file    +----------+------------+-----------+---------------------------------------+
//           | SKEPFILE | CRC32C, 4  | kind, 4   | MessagePack value, plain or encrypted |
//           +----------+------------+-----------+---------------------------------------+
//           the CRC covers everything after it; kind 0: plain, 1: encrypted (nacl.secretbox)
//
// Other code must not write durable files directly. scripts/test/tidy.ts enforces this rule.
// `writeVolatile` from agent/base can be used for files that are recreated by another program or at
// the next startup.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import { open, seal } from '../../net/secure/crypto.ts'
import { decode, encode } from '../../net/wire/codec.ts'
import { crc32c } from './crc32c.ts'
import { type Disk, isAbsent, isNoSpace, spaceRemedy, tooLarge } from './disk.ts'

const magic = 'SKEPFILE'
const headBytes = magic.length + 8
const kinds = { plain: 0, sealed: 1 } as const
/** The suffix of the temporary file. A leftover temporary file is overwritten by the next write. */
const asideSuffix = '.new'
/** The size limit for these files. Larger data belongs in a snapshot. */
const fileBytesMax = 64 * 1024 * 1024

/**
 * The result of loading a state file. `sealed` means that the file is encrypted and the key is
 * missing or wrong.
 */
export type StateFile =
  | { readonly type: 'absent' }
  | { readonly type: 'sealed' }
  | { readonly type: 'value'; readonly value: unknown; readonly isSealed: boolean }

/** The bytes of a file, as a whole or in pieces. */
type Content = Uint8Array | Generator<Uint8Array>

/**
 * Replaces a file atomically and resolves when it is durable. Throws `disk-full`, in which case the
 * old file is unchanged. Other node:fs errors are passed through.
 */
export async function replaceFile(disk: Disk, path: string, bytes: Content): Promise<void> {
  await replaceFiles(disk, [[path, bytes]])
}

/**
 * Replaces several files in one directory, and waits for the disk only once. The files are renamed
 * in the given order, so if the last file exists, all of them exist.
 */
export async function replaceFiles(
  disk: Disk,
  files: readonly (readonly [path: string, bytes: Content])[],
): Promise<void> {
  const [first = ''] = files[0] ?? []
  try {
    await Promise.all(files.map(([path, bytes]) => writeAside(disk, path, bytes)))
    for (const [path] of files) await disk.rename(`${path}${asideSuffix}`, path)
    await disk.syncDirectory(parentOf(first))
  } catch (error) {
    if (!isNoSpace(error)) throw error
    const text = `${first} cannot be written: ${reasonOf(error)}; ${spaceRemedy(error)}`
    throw new CodedError('disk-full', text, { detail: { path: first }, cause: error })
  }
}

async function writeAside(disk: Disk, path: string, bytes: Content): Promise<void> {
  const file = await disk.open(`${path}${asideSuffix}`, 'create')
  try {
    await file.resize(0)
    let offset = 0
    for (const piece of bytes instanceof Uint8Array ? [bytes] : bytes) {
      await file.write(offset, piece)
      offset += piece.length
    }
    await file.sync()
  } finally {
    await file.close()
  }
}

/** Returns the directory part of a path. */
export function parentOf(path: string): string {
  return path.slice(0, path.lastIndexOf('/')) || '/'
}

/**
 * A file that tracks a changing value. Writes run one at a time, and only the newest pending value
 * is written.
 */
export class LatestFile {
  readonly #disk: Disk
  readonly #path: string
  #newest: Uint8Array | undefined
  /** The queued write. It uses whichever value is newest when it starts. */
  #next: Promise<void> | undefined
  #last: Promise<unknown> = Promise.resolve()
  #isWriting = false

  constructor(disk: Disk, path: string) {
    this.#disk = disk
    this.#path = path
  }

  get isIdle(): boolean {
    return this.#next === undefined && !this.#isWriting
  }

  /**
   * Replaces the file, or removes it if `bytes` is undefined. Resolves when this change or a newer
   * one is durable. Throws the errors of `replaceFile`.
   */
  put(bytes: Uint8Array | undefined): Promise<void> {
    this.#newest = bytes
    if (this.#next === undefined) {
      this.#next = this.#last.then(() => this.#write())
      this.#last = this.#next.catch(() => undefined)
    }
    return this.#next
  }

  async #write(): Promise<void> {
    this.#next = undefined
    this.#isWriting = true
    try {
      if (this.#newest !== undefined) {
        await replaceFile(this.#disk, this.#path, this.#newest)
      } else {
        await this.#disk.remove(this.#path)
        await this.#disk.syncDirectory(parentOf(this.#path))
      }
    } finally {
      this.#isWriting = false
    }
  }
}

/**
 * Reads a whole file, or returns undefined if it does not exist. Throws `too-large` if the file
 * exceeds 64 MiB.
 */
export async function readWhole(disk: Disk, path: string): Promise<Uint8Array | undefined> {
  try {
    const file = await disk.open(path, 'read')
    try {
      const sizeBytes = await file.sizeBytes()
      if (sizeBytes <= fileBytesMax) return await file.read(0, sizeBytes)
      throw tooLarge(path, { sizeBytes, bytesMax: fileBytesMax })
    } finally {
      await file.close()
    }
  } catch (error) {
    if (isAbsent(error)) return undefined
    throw error
  }
}

/** Like `readWhole`, but synchronous, for use at startup. */
export function readWholeNow(disk: Disk, path: string): Uint8Array | undefined {
  try {
    return disk.readNow(path, fileBytesMax)
  } catch (error) {
    if (isAbsent(error)) return undefined
    throw error
  }
}

export interface StateContent {
  readonly value: unknown
  /** If set, the value is encrypted with this key. */
  readonly key?: Uint8Array | undefined
}

/** Saves a value atomically, encrypted if a key is given. Throws the errors of `replaceFile`. */
export async function saveState(disk: Disk, path: string, content: StateContent): Promise<void> {
  await replaceFile(disk, path, encodeState(content))
}

/** Encodes a value in the state file format. */
export function encodeState({ value, key }: StateContent): Uint8Array {
  const plain = encode(value)
  const body = key === undefined ? plain : seal(key, plain)
  const bytes = new Uint8Array(headBytes + body.length)
  const view = new DataView(bytes.buffer)
  bytes.set(Buffer.from(magic, 'latin1'))
  view.setUint32(magic.length + 4, key === undefined ? kinds.plain : kinds.sealed, true)
  bytes.set(body, headBytes)
  view.setUint32(magic.length, crc32c(bytes, { from: magic.length + 4 }), true)
  return bytes
}

/**
 * Loads a file that `saveState` wrote. Throws `damaged-data` with the path if the file is invalid.
 */
export async function loadState(
  disk: Disk,
  path: string,
  key?: Uint8Array | undefined,
): Promise<StateFile> {
  const bytes = await readWhole(disk, path)
  if (bytes === undefined) return { type: 'absent' }
  const fail = (reason: string): CodedError =>
    new CodedError(
      'damaged-data',
      `${path} ${reason}; restore it from a backup of the state directory`,
      { detail: { path, reason: `it ${reason}` } },
    )
  if (Buffer.from(bytes.subarray(0, magic.length)).toString('latin1') !== magic) {
    throw fail('is not a state file')
  }
  if (bytes.length < headBytes) throw fail('is truncated')
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  if (view.getUint32(magic.length, true) !== crc32c(bytes, { from: magic.length + 4 })) {
    throw fail('fails its checksum')
  }
  const kind = view.getUint32(magic.length + 4, true)
  if (kind !== kinds.plain && kind !== kinds.sealed) {
    const text = `${path} was written by a newer agent (kind ${kind}); start that version again`
    throw new CodedError('not-supported', text, { detail: { path } })
  }
  const isSealed = kind === kinds.sealed
  const body = bytes.subarray(headBytes)
  const plain = isSealed ? openBody(key, body) : body
  if (plain === undefined) return { type: 'sealed' }
  try {
    return { type: 'value', value: decode(plain), isSealed }
  } catch (error) {
    throw fail(`cannot be read (${reasonOf(error)})`)
  }
}

function openBody(key: Uint8Array | undefined, body: Uint8Array): Uint8Array | undefined {
  return key === undefined ? undefined : open(key, body)
}
