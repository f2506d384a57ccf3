// Tar archives, read as they come: bytes are pushed in, members and their contents come out.
//
//   +--------+---------+---------+--------+---------+--- - -+------+------+
//   | header | content | padding | header | content |       | zero | zero |
//   | 512    | size    | to 512  |        |         |       | 512  | 512  |
//   +--------+---------+---------+--------+---------+--- - -+------+------+
//
// Three dialects add to a header what does not fit: pax (members `x` before the one they are about),
// GNU (`L` and `K` with a long name), and numbers in base 256. All three are read, and files with holes
// (tar-sparse.ts).
//
// Names are bytes, not text: each character of a name here stands for one byte (latin1), so that a
// name in no known encoding survives.

import { CodedError } from '../../../../core/base/error.ts'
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
  /** Bytes of content that follow; 0 for all but files. */
  readonly size: number
  /** Where they belong, for a file with holes. */
  readonly sparse?: SparseMap
  /** The lower 12 bits: permissions, setuid, setgid, sticky. */
  readonly mode: number
  readonly uid: number
  readonly gid: number
  /** Seconds since 1970; what was before, or is beyond what 64 bits hold in nanoseconds, is 0, as with Docker. */
  readonly mtime: number
  /** Of links. */
  readonly target: string
  /** Name -> value, both as bytes. */
  readonly attributes: ReadonlyMap<string, Uint8Array>
}

export interface TarHandler {
  readonly entry: (entry: TarEntry) => void
  /** Content of the last entry. The bytes are only lent. */
  readonly content: (bytes: Uint8Array) => void
  /** All that is not content of files, as it stands in the archive. Lent as well. */
  readonly rest?: (bytes: Uint8Array) => void
}

const blockBytes = 512
/** A header's additions: names and attributes, at most 64 KiB each for the kernel. */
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

/** Reads one archive. Every method throws invalid-argument for what is no tar. */
export class TarReader {
  readonly #handler: TarHandler
  readonly #block = Buffer.alloc(blockBytes)
  #blockFilled = 0
  #contentLeft = 0
  #paddingLeft = 0
  #addition: { type: string; parts: Buffer[] } | undefined
  /** What members before the next header have set for it. */
  #pax = new Map<string, Buffer>()
  /** Of all those members together. */
  #additionBytes = 0
  /** Of pax 0.0, which says the same keys again and again. */
  #sparsePairs: string[] = []
  /** A member whose map goes on in the next block. */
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
        // What follows the end is padding. Taken here, for without `rest` the call takes nothing.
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

  /** True behind the last member. */
  get isEnded(): boolean {
    return this.#isEnded
  }

  /** To be called when all has come: an archive that breaks off is refused. */
  finish(): void {
    const isWithin = this.#contentLeft + this.#paddingLeft + this.#blockFilled > 0
    if (isWithin || this.#pax.size > 0 || this.#mapped !== undefined) {
      throw notTar('it breaks off in the middle of a file: fetch or write it again')
    }
  }

  /**
   * Passes over the content of the last entry: returns how many bytes are not to be pushed. None of what says
   * something about the next entry.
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
        `${this.#additionBytes} bytes of names and attributes for one file, ${additionBytesMax} allowed`,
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
    // A global header (g) describes the archive as a whole, git's commit for example.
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
      throw notTar(`${path}: members of type ${JSON.stringify(flag)} are not read`)
    }
    // Old archives mark a folder by the slash alone.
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
      attributes: this.#attributes(),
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
      if (this.#contentLeft < blockBytes) throw notTar(`${entry.path}: its map breaks off`)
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
      throw notTar(`${entry.path}: ${size} bytes are stored, its map has ${storedBytes(sparse)}`)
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
    if (!isFine) throw notTar(`${key} ${JSON.stringify(given.toString('latin1'))} is no number`)
    return value
  }

  #attributes(): ReadonlyMap<string, Uint8Array> {
    const prefix = 'SCHILY.xattr.'
    const found = [...this.#pax].filter(([key]) => key.startsWith(prefix))
    return new Map(found.map(([key, value]) => [key.slice(prefix.length), value]))
  }
}

/** What fills the last block of that many bytes. */
export function paddingOf(size: number): number {
  return (blockBytes - (size % blockBytes)) % blockBytes
}

/** "ustar" archives keep the first folders of a long path apart. */
function headerPath(block: Buffer): string {
  const name = untilZero(block.subarray(0, 100)).toString('latin1')
  const isPosix = block.toString('latin1', 257, 263) === 'ustar\0'
  const prefix = isPosix ? untilZero(block.subarray(345, 500)).toString('latin1') : ''
  return prefix === '' ? name : `${prefix}/${name}`
}

/** Octal digits, or with the first bit set a number in base 256. */
function readNumber(block: Buffer, at: number, length: number): number {
  const first = block[at] ?? 0
  if ((first & 0x80) === 0) {
    const digits = block
      .toString('latin1', at, at + length)
      .replaceAll('\0', ' ')
      .trim()
    if (!/^[0-7]*$/.test(digits)) throw notTar(`${JSON.stringify(digits)} is no octal number`)
    return digits === '' ? 0 : Number.parseInt(digits, 8)
  }
  // Negative ones count from the top: times before 1970, of which nothing here needs to know more.
  if ((first & 0x40) !== 0) return 0
  let value = first & 0x3f
  for (const byte of block.subarray(at + 1, at + length)) value = value * 256 + byte
  if (!Number.isSafeInteger(value)) throw notTar('a number is too large')
  return value
}

/** Before any field is read: what is no archive at all shall not be called a wrong number. */
function checkSum(block: Buffer): void {
  const [, given = ''] = /^[ \0]*([0-7]*)/.exec(block.toString('latin1', 148, 156)) ?? []
  let sum = 8 * 0x20
  for (let at = 0; at < blockBytes; at++) if (at < 148 || at >= 156) sum += block[at] ?? 0
  if (given === '' || sum !== Number.parseInt(given, 8)) {
    throw notTar('it is no tar archive, or damaged: fetch or write it again')
  }
}

/** "LENGTH KEY=VALUE\n", where the length counts all of it. */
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
