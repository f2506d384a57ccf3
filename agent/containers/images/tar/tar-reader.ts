// A streaming parser for tar archives. The caller pushes bytes, and a handler receives the members
// and their contents.
//
//   +--------+---------+---------+--------+---------+--- - -+------+------+
//   | header | content | padding | header | content |       | zero | zero |
//   | 512    | size    | to 512  |        |         |       | 512  | 512  |
//   +--------+---------+---------+--------+---------+--- - -+------+------+
//
// The parser supports three header extensions: pax (an `x` member before the member that it
// describes), GNU long names (`L` and `K`), and base-256 numbers. It also supports sparse files
// (see tar-sparse.ts).
//
// Each character of a name represents one byte (latin1), so that names in any encoding are
// preserved.

import { joinDeviceNumber } from '../../../../core/base/device-number.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { Xattr } from '../../../../net/linux/file-metadata.ts'
import {
  readOldMap,
  readPaxMap,
  type SparseMap,
  type SparseReader,
  storedBytes,
} from './tar-sparse.ts'

export type TarType =
  | 'file'
  | 'hard-link'
  | 'symlink'
  | 'character'
  | 'block'
  | 'directory'
  | 'fifo'

export interface TarEntry {
  readonly type: TarType
  readonly path: string
  /** The number of content bytes that follow. It is 0 for everything except regular files. */
  readonly size: number
  /** For a sparse file, the positions of the stored bytes. */
  readonly sparse?: SparseMap
  /** The lower 12 bits: permissions, setuid, setgid, sticky. */
  readonly mode: number
  readonly uid: number
  readonly gid: number
  /**
   * The modification time in seconds since 1970. As in Docker, it is set to 0 if the time is
   * negative, or is too large for a 64-bit count of nanoseconds.
   */
  readonly mtime: number
  /** The target of a symbolic or hard link. */
  readonly target: string
  /** The number of a device (st_rdev), and 0 for other types. */
  readonly device: bigint
  readonly xattrs: readonly Xattr[]
}

export interface TarHandler {
  readonly entry: (entry: TarEntry) => void
  /** Receives content of the current entry. The bytes are valid only during the call. */
  readonly content: (bytes: Uint8Array) => void
  /**
   * Receives the bytes of the archive that are not file content, such as headers and padding. The
   * bytes are valid only during the call.
   */
  readonly rest?: (bytes: Uint8Array) => void
}

/** The start of the pax records that hold extended attributes. */
export const xattrPrefix = 'SCHILY.xattr.'
const blockBytes = 512
/**
 * The size limit for the extended headers of one archive entry. The kernel limits each attribute to
 * 64 KiB.
 */
const additionBytesMax = 1024 * 1024
const mtimeMax = 2 ** 63 / 1e9

const types: Readonly<Record<string, TarType>> = {
  '\0': 'file',
  '0': 'file',
  '7': 'file',
  S: 'file',
  '1': 'hard-link',
  '2': 'symlink',
  '3': 'character',
  '4': 'block',
  '5': 'directory',
  '6': 'fifo',
}

/**
 * Parses one archive. Every method throws `invalid-argument` if the input is not a valid tar archive.
 */
export class TarReader {
  readonly #handler: TarHandler
  readonly #block = Buffer.alloc(blockBytes)
  #blockFilled = 0
  #contentLeft = 0
  #paddingLeft = 0
  #addition: { type: string; parts: Buffer[] } | undefined
  /** The values that extended headers have set for the next archive entry. */
  #pax = new Map<string, Buffer>()
  /** The total size of the extended headers for the next member. */
  #additionBytes = 0
  /**
   * The offsets and sizes of a pax 0.0 sparse map. That format repeats the same keys for each data
   * segment.
   */
  #sparsePairs: string[] = []
  /**
   * The current archive member, if it is a sparse file whose list of data segments continues in the
   * next block.
   */
  #mapped: { readonly entry: TarEntry; readonly map: SparseReader } | undefined
  #isEnded = false

  constructor(handler: TarHandler) {
    this.#handler = handler
  }

  push(bytes: Uint8Array): void {
    let at = 0
    const take = (most: number): Uint8Array => {
      const part = bytes.subarray(at, at + most)
      at += part.length
      return part
    }
    while (at < bytes.length) {
      const isContent = this.#mapped === undefined
      if (isContent && this.#contentLeft > 0) this.#takeContent(take(this.#contentLeft))
      else if (isContent && this.#paddingLeft > 0) {
        const part = take(this.#paddingLeft)
        this.#paddingLeft -= part.length
        this.#handler.rest?.(part)
      } else if (this.#isEnded) {
        // Bytes after the end marker are padding, and `take` must consume them even if there is no
        // `rest` handler. `take` is therefore called in a separate statement, because `rest?.()`
        // does not evaluate its arguments if `rest` is undefined.
        const padding = take(bytes.length)
        this.#handler.rest?.(padding)
      } else {
        const part = take(blockBytes - this.#blockFilled)
        this.#block.set(part, this.#blockFilled)
        this.#blockFilled += part.length
        if (this.#blockFilled === blockBytes) {
          this.#blockFilled = 0
          this.#handler.rest?.(this.#block)
          if (this.#mapped === undefined) this.#takeHeader(this.#block)
          else this.#takeMap(this.#mapped)
        }
      }
    }
  }

  /** Whether the end-of-archive marker has been read. */
  get isEnded(): boolean {
    return this.#isEnded
  }

  /**
   * Must be called after the last push. Throws if the archive is truncated. Some builders omit the
   * padding of a layer's last file, which is accepted if a digest proves that nothing else is missing.
   */
  finish({ hasDigest = false }: { readonly hasDigest?: boolean } = {}): void {
    const paddingLeft = hasDigest ? 0 : this.#paddingLeft
    const isWithin = this.#contentLeft + paddingLeft + this.#blockFilled > 0
    if (isWithin || this.#pax.size > 0 || this.#mapped !== undefined) {
      throw notTar('it is truncated in the middle of a file; download or create it again')
    }
  }

  /**
   * Skips the content of the current entry. Returns the number of bytes that the caller must skip
   * in its input. Extended headers and sparse maps are never skipped.
   */
  skipContent(): number {
    if (this.#addition !== undefined || this.#mapped !== undefined) return 0
    const count = this.#contentLeft + this.#paddingLeft
    this.#contentLeft = 0
    this.#paddingLeft = 0
    return count
  }

  #takeContent(part: Uint8Array): void {
    this.#contentLeft -= part.length
    if (this.#addition === undefined) this.#handler.content(part)
    else {
      this.#addition.parts.push(Buffer.from(part))
      this.#handler.rest?.(part)
      if (this.#contentLeft === 0) this.#endAddition()
    }
  }

  #takeHeader(block: Buffer): void {
    if (block.every((byte) => byte === 0)) {
      this.#isEnded = true
      return
    }
    checkSum(block)
    const type = String.fromCharCode(block[156] ?? 0)
    const size = this.#number('size', readNumber(block, 124, 12))
    if ('xgLK'.includes(type)) this.#beginAddition(type, readNumber(block, 124, 12))
    else this.#beginEntry(block, { type, size })
  }

  #beginAddition(type: string, size: number): void {
    this.#additionBytes += size
    if (this.#additionBytes > additionBytesMax) {
      throw notTar(
        `one file has ${this.#additionBytes} bytes of names and attributes, but the limit is ${additionBytesMax}`,
      )
    }
    this.#addition = { type, parts: [] }
    this.#contentLeft = size
    this.#paddingLeft = paddingOf(size)
    if (size === 0) this.#endAddition()
  }

  #endAddition(): void {
    const { type, parts } = this.#addition ?? { type: 'g', parts: [] }
    const content = Buffer.concat(parts)
    this.#addition = undefined
    if (type === 'x') this.#takeRecords(content)
    // A global header (g) is ignored. It describes the whole archive, for example its Git commit.
    else if (type !== 'g') this.#pax.set(type === 'L' ? 'path' : 'linkpath', untilZero(content))
  }

  #takeRecords(content: Buffer): void {
    for (const [key, value] of readRecords(content)) {
      if (key === 'GNU.sparse.offset' || key === 'GNU.sparse.numbytes') {
        this.#sparsePairs.push(value.toString('latin1'))
      }
      this.#pax.set(key, value)
    }
  }

  #beginEntry(block: Buffer, { type: flag, size }: { type: string; size: number }): void {
    const type = types[flag]
    const path = this.#name('GNU.sparse.name', () => this.#name('path', () => headerPath(block)))
    if (type === undefined) {
      throw notTar(`${path}: members of type ${JSON.stringify(flag)} are not supported`)
    }
    // Old archives mark a directory only by a trailing slash.
    const isDirectory = type === 'directory' || (type === 'file' && path.endsWith('/'))
    const contentBytes = type === 'file' && !isDirectory ? size : 0
    const target = this.#name('linkpath', () =>
      untilZero(block.subarray(157, 257)).toString('latin1'),
    )
    const mtime = this.#number('mtime', readNumber(block, 136, 12))
    this.#contentLeft = contentBytes
    this.#paddingLeft = paddingOf(contentBytes)
    const entry: TarEntry = {
      type: isDirectory ? 'directory' : type,
      path,
      size: contentBytes,
      mode: readNumber(block, 100, 8) & 0o7777,
      uid: this.#number('uid', readNumber(block, 108, 8)),
      gid: this.#number('gid', readNumber(block, 116, 8)),
      mtime: mtime >= 0 && mtime < mtimeMax ? mtime : 0,
      target,
      device:
        type === 'character' || type === 'block'
          ? BigInt(joinDeviceNumber(readNumber(block, 329, 8), readNumber(block, 337, 8)))
          : 0n,
      xattrs: this.#xattrs(),
    }
    const text = (key: string): string | undefined => this.#pax.get(key)?.toString('latin1')
    const map = flag === 'S' ? readOldMap(block, readNumber) : readPaxMap(text, this.#sparsePairs)
    this.#pax = new Map()
    this.#additionBytes = 0
    this.#sparsePairs = []
    if (map === undefined || entry.type !== 'file') this.#handler.entry(entry)
    else if ('take' in map) this.#mapped = { entry, map }
    else this.#beginSparse(entry, map)
  }

  #takeMap({ entry, map }: { readonly entry: TarEntry; readonly map: SparseReader }): void {
    if (map.isContent) {
      if (this.#contentLeft < blockBytes) throw notTar(`${entry.path}: its sparse map is truncated`)
      this.#contentLeft -= blockBytes
    }
    const whole = map.take(this.#block)
    if (whole === undefined) return
    this.#mapped = undefined
    this.#beginSparse(entry, whole)
  }

  #beginSparse(entry: TarEntry, sparse: SparseMap): void {
    const size = this.#contentLeft
    if (storedBytes(sparse) !== size) {
      throw notTar(
        `${entry.path}: ${size} bytes are stored, but its sparse map lists ${storedBytes(sparse)}`,
      )
    }
    this.#handler.entry({ ...entry, size, sparse })
  }

  #name(key: string, otherwise: () => string): string {
    const name = this.#pax.get(key)?.toString('latin1') ?? otherwise()
    if (name.includes('\0')) throw notTar(`the name ${JSON.stringify(name)} has a zero byte`)
    return name
  }

  #number(key: string, otherwise: number): number {
    const given = this.#pax.get(key)
    if (given === undefined) return otherwise
    const value = Number(given.toString('latin1'))
    const isFine =
      Number.isFinite(value) && (key === 'mtime' || (Number.isSafeInteger(value) && value >= 0))
    if (!isFine)
      throw notTar(`${key} ${JSON.stringify(given.toString('latin1'))} is not a valid number`)
    return value
  }

  #xattrs(): readonly Xattr[] {
    const found = [...this.#pax].filter(([key]) => key.startsWith(xattrPrefix))
    return found.map(([key, value]) => [key.slice(xattrPrefix.length), value])
  }
}

/** Returns the padding that rounds `size` up to a whole block. */
export function paddingOf(size: number): number {
  return (blockBytes - (size % blockBytes)) % blockBytes
}

/**
 * Returns the path in a header. The ustar format stores the leading directories of a long path in a
 * separate prefix field.
 */
function headerPath(block: Buffer): string {
  const name = untilZero(block.subarray(0, 100)).toString('latin1')
  const isPosix = block.toString('latin1', 257, 263) === 'ustar\0'
  const prefix = isPosix ? untilZero(block.subarray(345, 500)).toString('latin1') : ''
  return prefix === '' ? name : `${prefix}/${name}`
}

/** Reads a numeric field. It is octal, or base 256 if its first bit is set. */
function readNumber(block: Buffer, at: number, length: number): number {
  const first = block[at] ?? 0
  if ((first & 0x80) === 0) {
    const digits = block
      .toString('latin1', at, at + length)
      .replaceAll('\0', ' ')
      .trim()
    if (!/^[0-7]*$/.test(digits)) throw notTar(`${JSON.stringify(digits)} is not an octal number`)
    return digits === '' ? 0 : Number.parseInt(digits, 8)
  }
  // A negative number can only be a time before 1970. Such a time is treated as 0.
  if ((first & 0x40) !== 0) return 0
  let value = first & 0x3f
  for (const byte of block.subarray(at + 1, at + length)) value = value * 256 + byte
  if (!Number.isSafeInteger(value)) throw notTar('a number is too large')
  return value
}

/**
 * Verifies the header checksum. This runs before any field is parsed, so that a file of another
 * format gets a clear error.
 */
function checkSum(block: Buffer): void {
  const [, given = ''] = /^[ \0]*([0-7]*)/.exec(block.toString('latin1', 148, 156)) ?? []
  let sum = 8 * 0x20
  for (let at = 0; at < blockBytes; at++) if (at < 148 || at >= 156) sum += block[at] ?? 0
  if (given === '' || sum !== Number.parseInt(given, 8)) {
    throw notTar('it is damaged or is not a tar archive; download or create it again')
  }
}

/**
 * Parses pax records of the form "LENGTH KEY=VALUE\n", where LENGTH is the size of the whole
 * record.
 */
function* readRecords(content: Buffer): Generator<readonly [string, Buffer]> {
  let at = 0
  while (at < content.length) {
    const blank = content.indexOf(' ', at)
    const length = Number(content.toString('latin1', at, Math.max(blank, at)))
    const end = at + length
    const equals = content.indexOf('=', blank)
    const isFine =
      blank > at &&
      Number.isInteger(length) &&
      end <= content.length &&
      equals > blank &&
      equals < end
    if (!isFine || content[end - 1] !== 0x0a) throw notTar('an extended header is malformed')
    yield [content.toString('latin1', blank + 1, equals), content.subarray(equals + 1, end - 1)]
    at = end
  }
}

function untilZero(bytes: Buffer): Buffer {
  const end = bytes.indexOf(0)
  return end < 0 ? bytes : bytes.subarray(0, end)
}

function notTar(why: string): CodedError {
  return new CodedError('invalid-argument', `the archive cannot be read: ${why}`)
}
