// Keeps a repository's snapshots, index files and small packs of trees on the node, encrypted as at the
// target, so that a job need not read a file for each earlier backup. Any failure is a cache miss.
//
// The cache must not hide damage at the target:
//
// - A copy is used only if it matches its hash, and if the target has just listed the file with the
//   same size and modification time. This leaves only damage that the target cannot see itself.
// - Each job therefore reads a few files from the target anyway. A round ends when every file that the
//   jobs use has had its turn. A damaged file is never cached, so later jobs see the damage too.
// - Restores and checks read all blobs from the target. snapshots.ts reads the snapshots from the
//   target that a result depends on.
//
//   ROOT/REPOSITORY/KIND-ID-SIZE-TIME   A copy of a file.
//   ROOT/REPOSITORY/NAME.note           The state of a round, or of pruning (forget.ts).

import {
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statfsSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { dayMs } from '../../../core/base/time.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import type { ByteRange, Store, StoredFile } from '../contracts.ts'
import { spaceOf } from '../files/free-space.ts'
import { pathBelow } from '../stores/store-files.ts'
import { idOf } from './keys.ts'

export interface CacheOptions {
  readonly store: Store
  /** The directory for the caches of all repositories. */
  readonly root: string
  readonly repository: string
  /** Backups and pruning read different trees, so each has its own round. Other jobs use no cached trees. */
  readonly job: 'backup' | 'prune' | 'other'
}

type Kind = 'snapshots' | 'index' | 'data'
type Version = Pick<StoredFile, 'sizeBytes' | 'modifiedMs'>

interface Round {
  /** The abbreviated IDs of the files that have been read from the target. */
  readonly done: Set<string>
  readsLeft: number
  isComplete: boolean
}

/** The limit for all repositories together. */
const totalBytesMax = 256 * 1024 * 1024
/** Each copy counts as this much larger, which also limits the number of copies. */
const overheadBytes = 8192
/** A quarter of the cache is reserved for small files, which save the most requests. */
const smallBytesMax = 64 * 1024
/** A whole pack is hashed for each read of a blob. */
const packBytesMax = 1024 * 1024
/** A monthly schedule keeps its cache. */
const unusedMsMax = 35 * dayMs
const readsPerJob: Readonly<Record<Kind, number>> = { snapshots: 5, index: 3, data: 8 }
/** New backups reuse trees, so this many rounds end before the retention has replaced all backups. */
const treeRoundsPerHistory = 4

/** Returns undefined if the disk has no room for a cache, and then deletes the caches that it has. */
export function openCache(options: CacheOptions): FileCache | undefined {
  const { root, repository } = options
  return attempt(() => {
    const directory = pathBelow(root, repository)
    attempt(() => mkdirSync(directory, { recursive: true, mode: 0o700 }))
    if (spareBytesOf(root) <= 0) return void remove(root)
    // This also fails on a read-only disk, where no round could advance.
    writeFileSync(`${directory}/used.note`, '')
    const usedMs = (name: string): number =>
      attempt(() => statSync(`${root}/${name}/used.note`).mtimeMs) ?? 0
    for (const name of readdirSync(root)) {
      if (Math.abs(usedMs(repository) - usedMs(name)) > unusedMsMax) remove(`${root}/${name}`)
    }
    return new FileCache(options, directory)
  })
}

export class FileCache {
  readonly #options: CacheOptions
  readonly #directory: string
  readonly #entries: Set<string>
  readonly #rounds = new Map<string, Round>()
  #totalBytes: number | undefined

  constructor(options: CacheOptions, directory: string) {
    this.#options = options
    this.#directory = directory
    this.#entries = new Set(readdirSync(directory))
  }

  /** Deletes the copies of the files that the target's listing lacks, or that have changed. */
  retain(kind: Kind, findListed: (id: string) => Version | undefined): void {
    for (const entry of this.#entriesOf(kind)) {
      const [, id = ''] = entry.split('-')
      const listed = findListed(id)
      if (listed === undefined || entryOf(kind, id, listed) !== entry) this.#delete(entry)
    }
  }

  /** Reads a file that the target has listed. With `isFresh`, the copy is only updated. */
  async read(kind: Kind, file: StoredFile, isFresh = false): Promise<Uint8Array> {
    const id = file.name.slice(-64)
    const entry = entryOf(kind, id, file)
    const round = isFresh ? undefined : this.#roundOf(kind)
    const copy = this.#readCopy(entry, id)
    if (copy !== undefined && round !== undefined) {
      if (round.done.has(id.slice(0, 12))) return copy
      round.isComplete = round.readsLeft-- > 0
      if (!round.isComplete) return copy
    }
    const bytes = await this.#options.store.read(file.name).catch((error: unknown) => {
      this.#delete(entry)
      throw error
    })
    round?.done.add(id.slice(0, 12))
    if (idOf(bytes) !== id) this.#delete(entry)
    else if (copy === undefined && this.#hasRoom(bytes.length)) this.#add(entry, bytes)
    return bytes
  }

  async readTrees(pack: StoredFile, range: ByteRange): Promise<Uint8Array> {
    const { store, job } = this.#options
    const isCacheable =
      job !== 'other' &&
      pack.sizeBytes <= packBytesMax &&
      (this.#entries.has(entryOf('data', pack.name.slice(-64), pack)) ||
        this.#hasRoom(pack.sizeBytes))
    if (!isCacheable) return await store.read(pack.name, range)
    return (await this.read('data', pack)).subarray(range.offset, range.offset + range.sizeBytes)
  }

  /** A note is empty if it is missing, and may have any content after a crash. */
  readNote(name: string): string {
    return attempt(() => readFileSync(`${this.#directory}/${name}.note`, 'latin1')) ?? ''
  }

  writeNote(name: string, text: string): void {
    try {
      writeFileSync(`${this.#directory}/${name}.note`, text)
    } catch {
      this.clear()
    }
  }

  /** Deletes the cache of this repository. */
  clear(): void {
    remove(this.#directory)
    this.#entries.clear()
  }

  close(): void {
    for (const [name, { done, isComplete }] of this.#rounds) {
      this.writeNote(name, isComplete ? '' : [...done].join(' '))
    }
  }

  #roundOf(kind: Kind): Round {
    const name = kind === 'data' ? `trees.${this.#options.job}` : kind
    const known = this.#rounds.get(name)
    if (known !== undefined) return known
    const packsPerBackup =
      kind === 'data'
        ? this.#entriesOf(kind).length / (this.#entriesOf('snapshots').length || 1)
        : 0
    const round = {
      done: new Set(this.readNote(name).split(' ')),
      readsLeft: Math.max(readsPerJob[kind], treeRoundsPerHistory * packsPerBackup),
      isComplete: true,
    }
    this.#rounds.set(name, round)
    return round
  }

  #entriesOf(kind: Kind): string[] {
    return [...this.#entries].filter((entry) => entry.startsWith(`${kind}-`))
  }

  #readCopy(entry: string, id: string): Buffer | undefined {
    if (!this.#entries.has(entry)) return undefined
    const copy = attempt(() => readFileSync(`${this.#directory}/${entry}`))
    noteBuffer(copy?.length ?? 0)
    return copy && idOf(copy) === id ? copy : void this.#delete(entry)
  }

  #hasRoom(sizeBytes: number): boolean {
    const { root } = this.#options
    this.#totalBytes ??= attempt(() =>
      readdirSync(root)
        .flatMap((name) => readdirSync(`${root}/${name}`))
        .reduce((sum, entry) => sum + weightOf(entry), 0),
    )
    const bytesMax = sizeBytes > smallBytesMax ? 0.75 * totalBytesMax : totalBytesMax
    const roomBytes = Math.min(bytesMax - (this.#totalBytes ?? Infinity), spareBytesOf(root))
    return sizeBytes + overheadBytes <= roomBytes
  }

  #add(entry: string, bytes: Uint8Array): void {
    attempt(() => writeFileSync(`${this.#directory}/${entry}`, bytes))
    this.#entries.add(entry)
    this.#totalBytes = (this.#totalBytes ?? 0) + weightOf(entry)
  }

  #delete(entry: string): void {
    if (this.#entries.delete(entry)) remove(`${this.#directory}/${entry}`)
  }
}

function entryOf(kind: Kind, id: string, { sizeBytes, modifiedMs = 0 }: Version): string {
  return `${kind}-${id}-${sizeBytes}-${modifiedMs}`
}

function weightOf(entry: string): number {
  return overheadBytes + (Number(entry.split('-')[2]) || 0)
}

/** The cache stays clear of twice the reserve, because copies and restores need the space more. */
function spareBytesOf(directory: string): number {
  const space = attempt(() => spaceOf(statfsSync(directory)))
  return space === undefined ? 0 : space.freeBytes - 2 * space.reserveBytes
}

function remove(path: string): void {
  attempt(() => rmSync(path, { recursive: true, force: true }))
}

function attempt<T>(work: () => T): T | undefined {
  try {
    return work()
  } catch {
    return undefined
  }
}
