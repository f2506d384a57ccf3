// Small files that must be whole: either the old one or the new one, whenever the power goes.
//
// Written to a file beside it, synced (fsync), renamed over the old one, and the folder synced: only then has
// the file changed for good.
//
//   file    +----------+------------+-----------+------------------------------------+
//           | SKEPFILE | CRC32C, 4  | kind, 4   | MessagePack of the value, or sealed |
//           +----------+------------+-----------+------------------------------------+
//           the CRC covers all behind it; kind 0: plain, 1: sealed (nacl.secretbox)
//
// Nobody else writes files that must outlive the power (scripts/test/tidy.ts). What another program or the
// next start makes anew may be written by `writeVolatile` of agent/base.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import { open, seal } from '../../net/secure/crypto.ts'
import { decode, encode } from '../../net/wire/codec.ts'
import { crc32c } from './crc32c.ts'
import { type Disk, isAbsent, isNoSpace, tooLarge } from './disk.ts'

const magic = 'SKEPFILE'
const headBytes = magic.length + 8
const kinds = { plain: 0, sealed: 1 } as const
/** What a file is called while it is written. Left-overs are overwritten by the next one. */
const asideSuffix = '.new'
/** Larger things belong into a snapshot. */
const fileBytesMax = 64 * 1024 * 1024

/** A file as read: its value, or that it needs a key which was not given or is another. */
export type StateFile =
  | { readonly type: 'absent' }
  | { readonly type: 'sealed' }
  | { readonly type: 'value'; readonly value: unknown; readonly isSealed: boolean }

/**
 * Puts bytes in the place of a file, whole or not at all; on the disk when it resolves.
 * Throws disk-full, and then the old file stands; other errors of node:fs as they are.
 */
export async function replaceFile(disk: Disk, path: string, bytes: Uint8Array): Promise<void> {
  await replaceFiles(disk, [[path, bytes]])
}

/**
 * The same for several files of one folder, with the disk waited for once. They take their places in
 * this order: whoever finds the last one finds all.
 */
export async function replaceFiles(
  disk: Disk,
  files: readonly (readonly [path: string, bytes: Uint8Array])[],
): Promise<void> {
  const [first = ''] = files[0] ?? []
  try {
    await Promise.all(files.map(([path, bytes]) => writeAside(disk, path, bytes)))
    for (const [path] of files) await disk.rename(`${path}${asideSuffix}`, path)
    await disk.syncDirectory(parentOf(first))
  } catch (error) {
    if (!isNoSpace(error)) throw error
    const text = `${first} cannot be written: ${reasonOf(error)}. Make room on its file system`
    throw new CodedError('disk-full', text, { detail: { path: first }, cause: error })
  }
}

async function writeAside(disk: Disk, path: string, bytes: Uint8Array): Promise<void> {
  const file = await disk.open(`${path}${asideSuffix}`, 'create')
  try {
    await file.resize(0)
    await file.write(0, bytes)
    await file.sync()
  } finally {
    await file.close()
  }
}

/** The folder of a path. */
export function parentOf(path: string): string {
  return path.slice(0, path.lastIndexOf('/')) || '/'
}

/** A file that follows a value: one write at a time, and of those that wait the newest is enough. */
export class LatestFile {
  readonly #disk: Disk
  readonly #path: string
  #newest: Uint8Array | undefined
  /** The write that has not begun: it takes what is the newest then. */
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
   * Replaces the file, or removes it (undefined). That, or something newer, is on the disk when it
   * resolves. Throws as `replaceFile`.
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

/** The bytes of a file, undefined if there is none. Throws too-large beyond 64 MiB. */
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

/** The same, at once, for what is read while the agent starts. */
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
  /** Seals it. */
  readonly key?: Uint8Array | undefined
}

/** Stores plain data as a whole, sealed if a key is given. Errors as `replaceFile`. */
export async function saveState(disk: Disk, path: string, content: StateContent): Promise<void> {
  await replaceFile(disk, path, encodeState(content))
}

/** The bytes of such a file. */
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

/** Reads what `saveState` stored. Throws damaged-data, naming the file, if it is not that. */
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
      `${path} ${reason}: restore it from a backup of the state folder`,
      { detail: { path, reason: `it ${reason}` } },
    )
  if (Buffer.from(bytes.subarray(0, magic.length)).toString('latin1') !== magic) {
    throw fail('is no state file')
  }
  if (bytes.length < headBytes) throw fail('is cut off')
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  if (view.getUint32(magic.length, true) !== crc32c(bytes, { from: magic.length + 4 })) {
    throw fail('fails its checksum')
  }
  const kind = view.getUint32(magic.length + 4, true)
  if (kind !== kinds.plain && kind !== kinds.sealed) {
    const text = `${path} is of a newer agent (kind ${kind}): start that one again`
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
