// A layer's archive becomes a folder, as overlayfs wants its lower ones.
//
//   .wh.NAME       ->  NAME is gone from the layers below: a character device 0:0
//   .wh..wh..opq   ->  nothing of this folder in the layers below is seen: an attribute
//   .wh..wh.*      ->  notes of an older file system, left out
//
// The archive is a stranger's. Its names lead nowhere but into the folder (layer-directory.ts), it has
// bounds, and of what it wants to be, only files, folders, links and pipes are made: devices are left
// out, since a container's /dev is the runtime's.

import {
  closeSync,
  constants,
  fchmodSync,
  fchownSync,
  ftruncateSync,
  futimesSync,
  lchownSync,
  linkSync,
  lstatSync,
  lutimesSync,
  mkdirSync,
  openSync,
  type Stats,
  statfsSync,
  symlinkSync,
  writeSync,
} from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { makeFifo, makeWhiteout, setAttribute } from '../../../net/linux/file.ts'
import { overlayAttribute } from '../../../net/linux/user-namespace.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import { LayerDirectory, partsOf, removeTree } from './layer-directory.ts'
import type { LayerRecorder } from './layer-record.ts'
import { noRoom } from './spool.ts'
import type { TarEntry, TarHandler } from './tar/tar-reader.ts'
import { SparseCursor } from './tar/tar-sparse.ts'

/** What one layer may take. */
export interface LayerLimits {
  readonly bytesMax: number
  readonly entriesMax: number
  /** Left free on the disk, whatever the layer wants: the cluster's own log may be there. */
  readonly freeBytesMin: number
}

type Recorder = Pick<LayerRecorder, 'rest' | 'content' | 'lose'>

export interface LayerWriterOptions {
  readonly recorder: Recorder
  readonly limits: LayerLimits
  /** Asked before something that is there gives way to a member of that type; throws if it must stay. */
  readonly mayReplace?: (path: string, there: Stats, by: TarEntry['type']) => void
}

const whiteoutPrefix = '.wh.'
const opaqueMark = '.wh..wh..opq'
const opaqueAttribute = overlayAttribute('opaque')
const fileFlags = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | constants.O_NOFOLLOW
/** How many bytes are written at most between two looks at the disk's free space. */
const lookBytes = 32 * 1024 * 1024
/** A file costs the disk about so much besides its content. */
const entryBytes = 512

export class LayerWriter implements TarHandler {
  readonly #directory: LayerDirectory
  /** Another way in, for targets of hard links: the first one stays where the work is. */
  readonly #targets: LayerDirectory
  readonly #recorder: Recorder
  readonly #limits: LayerLimits
  readonly #path: string
  readonly #mayReplace: LayerWriterOptions['mayReplace']
  #file:
    | { readonly fd: number; readonly entry: TarEntry; readonly holes?: SparseCursor }
    | undefined
  /** Devices, and links to them: left out, as what links to them is. */
  readonly #devices = new Set<string>()
  /** Folders that no member has described. */
  readonly #implied = new Set<string>()
  #entries = 0
  #sizeBytes = 0
  #lookAtBytes = 0

  constructor(path: string, options: LayerWriterOptions) {
    this.#path = path
    this.#mayReplace = options.mayReplace
    this.#recorder = options.recorder
    this.#limits = options.limits
    this.#directory = new LayerDirectory(path, { isChanged: true })
    this.#targets = new LayerDirectory(path, { isChanged: false })
  }

  get entries(): number {
    return this.#entries
  }

  get sizeBytes(): number {
    return this.#sizeBytes
  }

  /** Folders that the archive has files for, and says nothing about: root's, with mode 0755. */
  get impliedDirectories(): readonly string[] {
    return [...this.#implied]
  }

  entry(entry: TarEntry): void {
    this.#endFile()
    this.#count(entry)
    const parts = partsOf(entry.path)
    if (parts.includes('..')) throw refused(entry, 'its name leads out of the layer')
    const name = parts.pop()
    this.#directory.go(parts, (part) => {
      mkdirSync(this.#directory.place(part), 0o755)
      this.#implied.add(this.#pathOf(part))
    })
    if (name === undefined) this.#dressDirectory(entry)
    else if (name === opaqueMark) setAttribute(this.#directory.here.fd, opaqueAttribute, opaqueYes)
    else if (name.startsWith(whiteoutPrefix)) this.#hide(name.slice(whiteoutPrefix.length))
    else this.#make(name, entry)
    if (entry.size > 0 && this.#file === undefined) {
      throw refused(entry, 'a whiteout has no content')
    }
  }

  content(bytes: Uint8Array): void {
    if (this.#file === undefined) throw new Error('content without a file')
    const { fd, holes } = this.#file
    for (let at = 0; at < bytes.length; ) {
      const place = holes?.next()
      const size = Math.min(bytes.length - at, place?.size ?? Infinity)
      const written = writeSync(fd, bytes, at, size, place?.offset ?? null)
      holes?.pass(written)
      at += written
    }
  }

  rest(bytes: Uint8Array): void {
    this.#recorder.rest(bytes)
  }

  /** All files are whole. Not on the disk yet: that is one call for all of them. */
  finish(): void {
    this.#endFile()
  }

  close(): void {
    if (this.#file !== undefined) closeSync(this.#file.fd)
    this.#file = undefined
    this.#directory.close()
    this.#targets.close()
  }

  #count(entry: TarEntry): void {
    const { bytesMax, entriesMax, freeBytesMin } = this.#limits
    this.#entries += 1
    this.#sizeBytes += entry.size
    if (this.#entries > entriesMax) {
      throw new CodedError('too-large', `the layer has over ${entriesMax} files, the most allowed`)
    }
    if (this.#sizeBytes > bytesMax) {
      throw new CodedError(
        'too-large',
        `the layer unpacks to over ${bytesMax} bytes, the most allowed`,
      )
    }
    const usedBytes = this.#sizeBytes + this.#entries * entryBytes
    if (usedBytes < this.#lookAtBytes) return
    const { bavail, bsize } = statfsSync(this.#path)
    // What is about to come counts: a file of a terabyte is refused before its first byte.
    const spareBytes = bavail * bsize - entry.size - freeBytesMin
    this.#lookAtBytes = usedBytes + Math.min(lookBytes, spareBytes)
    if (spareBytes >= 0) return
    throw noRoom(this.#path, bavail * bsize, freeBytesMin)
  }

  #make(name: string, entry: TarEntry): void {
    switch (entry.type) {
      case 'directory':
        return this.#makeDirectory(name, entry)
      case 'file': {
        const fd = this.#place(name, entry, (place) => openSync(place, fileFlags, 0o600))
        const { sparse, size } = entry
        this.#file = { fd, entry, ...(sparse && { holes: new SparseCursor(sparse) }) }
        this.#recorder.content(this.#pathOf(name), size)
        // Its pieces cannot be told from what else is zero in it.
        if (sparse !== undefined) this.#recorder.lose()
        return
      }
      case 'hard-link':
        return this.#linkHard(name, entry)
      case 'symlink':
        this.#place(name, entry, (place) => {
          symlinkSync(Buffer.from(entry.target, 'latin1'), place)
        })
        return this.#dressPlace(name, entry)
      case 'fifo':
        this.#place(name, entry, makeFifo)
        return this.#dressPlace(name, entry)
      case 'character':
      case 'block':
        this.#devices.add(this.#pathOf(name))
    }
  }

  /** Of something in the folder where we are. */
  #pathOf(name: string): string {
    return joined(this.#directory.path, name)
  }

  /** Makes something of that name; what an earlier member has put there gives way. */
  #place<T>(name: string, entry: TarEntry, make: (place: Buffer) => T): T {
    const place = this.#directory.place(name)
    try {
      return make(place)
    } catch (error) {
      if (codeOf(error) !== 'EEXIST' && !hasErrno(error, 'EEXIST')) throw error
      this.#remove(name, entry, lstatSync(place))
      return make(place)
    }
  }

  #remove(name: string, { type }: TarEntry, there: Stats): void {
    const place = this.#directory.place(name)
    this.#mayReplace?.(this.#pathOf(name), there, type)
    // Its content cannot be written into an archive again.
    if (!isWhiteout(there)) this.#recorder.lose()
    this.#targets.leave()
    removeTree(place)
  }

  #makeDirectory(name: string, entry: TarEntry): void {
    const place = this.#directory.place(name)
    const there = lstatSync(place, { throwIfNoEntry: false })
    if (there?.isDirectory() !== true) {
      if (there !== undefined) this.#remove(name, entry, there)
      mkdirSync(place, 0o755)
    }
    this.#directory.go([...partsOf(this.#directory.path), name], () => undefined)
    // It was hidden and is made anew: what lies below it stays hidden.
    if (there !== undefined && isWhiteout(there)) {
      setAttribute(this.#directory.here.fd, opaqueAttribute, opaqueYes)
    }
    this.#dressDirectory(entry)
  }

  #linkHard(name: string, entry: TarEntry): void {
    const parts = partsOf(entry.target)
    const target = parts.pop()
    if (target === undefined || parts.includes('..')) {
      throw refused(
        entry,
        `it is a link to ${JSON.stringify(entry.target)}, which is not in the layer`,
      )
    }
    const missing = (): never => {
      throw refused(entry, `it is a link to ${entry.target}, which is not there`)
    }
    const find = (): { readonly from: Buffer; readonly there: Stats } | undefined => {
      this.#targets.go(parts, missing)
      const from = this.#targets.place(target)
      const there = lstatSync(from, { throwIfNoEntry: false })
      if (there === undefined && this.#devices.has(joined(this.#targets.path, target))) return
      return there === undefined || there.isDirectory() ? missing() : { from, there }
    }
    const place = this.#directory.place(name)
    const own = lstatSync(place, { throwIfNoEntry: false })
    const found = find()
    // A link onto itself would first remove what it links to.
    if (found !== undefined && own?.ino === found.there.ino) return
    if (own !== undefined) this.#remove(name, entry, own)
    const from = find()?.from
    if (from === undefined) this.#devices.add(this.#pathOf(name))
    else linkSync(from, place)
  }

  /** A file of the layers below is gone. One of this layer is not: it came after. */
  #hide(name: string): void {
    if (['', '.', '..'].includes(name) || name.startsWith(whiteoutPrefix)) return
    const place = this.#directory.place(name)
    const there = lstatSync(place, { throwIfNoEntry: false })
    if (there === undefined) return makeWhiteout(place)
    if (!there.isDirectory()) return
    const fd = openSync(place, constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW)
    try {
      setAttribute(fd, opaqueAttribute, opaqueYes)
    } finally {
      closeSync(fd)
    }
  }

  #endFile(): void {
    if (this.#file === undefined) return
    const { fd, entry } = this.#file
    if (entry.sparse !== undefined) lengthen(fd, entry, entry.sparse.size)
    dress(fd, entry)
    futimesSync(fd, entry.mtime, entry.mtime)
    closeSync(fd)
    this.#file = undefined
  }

  #dressDirectory(entry: TarEntry): void {
    if (entry.type !== 'directory') throw refused(entry, 'the layer itself is a folder')
    const step = this.#directory.here
    this.#implied.delete(this.#directory.path)
    dress(step.fd, entry)
    step.mtime = entry.mtime
  }

  #dressPlace(name: string, { uid, gid, mtime }: TarEntry): void {
    const place = this.#directory.place(name)
    lchownSync(place, uid, gid)
    lutimesSync(place, mtime, mtime)
  }
}

const opaqueYes = Buffer.from('y')

function joined(directory: string, name: string): string {
  return directory === '' ? name : `${directory}/${name}`
}

/** A hole at the end has no piece behind it. */
function lengthen(fd: number, entry: TarEntry, size: number): void {
  try {
    ftruncateSync(fd, size)
  } catch (error) {
    if (codeOf(error) !== 'EFBIG') throw error
    throw refused(entry, `${size} bytes with its holes are more than this file system takes`)
  }
}

/** Owner first: changing it takes setuid and capabilities away. */
function dress(fd: number, entry: TarEntry): void {
  fchownSync(fd, entry.uid, entry.gid)
  fchmodSync(fd, entry.mode)
  for (const [name, value] of entry.attributes) {
    // Attributes of overlayfs and of the host's security modules are not a stranger's to set.
    if (name !== 'security.capability' && !name.startsWith('user.')) continue
    try {
      setAttribute(fd, name, value)
    } catch (error) {
      if (!hasErrno(error, 'ENOTSUP', 'EPERM')) throw error
    }
  }
}

function isWhiteout(stat: Stats): boolean {
  return stat.isCharacterDevice() && stat.rdev === 0
}

function refused(entry: TarEntry, why: string): CodedError {
  return new CodedError('invalid-argument', `the layer cannot be unpacked: ${entry.path}: ${why}`)
}
