// The receiver's copy of a group, and its state directory:
//
//   state          The latest round, and a digest of the stamps that the files had after it.
//   journal.part   The changes of a round that is still arriving.
//   journal.ID     A whole round, synced. It is applied, again after a crash, and then removed.

import { createReadStream, existsSync, mkdirSync, readdirSync, rmSync, statSync } from 'node:fs'
import { unreachable } from '../../../core/base/assert.ts'
import type { CopyState } from '../../../core/machine/volume/order-steps.ts'
import { createSha256 } from '../../../net/secure/crypto.ts'
import { realDisk } from '../../storage/disk.ts'
import { isEmptyTree, scanTree, stampOf } from '../files/tree-reader.ts'
import { TreeWriter } from '../files/tree-writer.ts'
import { type Change, RecordReader, type RoundRecord, unexpected } from './records.ts'
import type { RoundLocation } from './rounds.ts'
import { loadJson, saveJson } from './state-files.ts'

type Commit = Extract<RoundRecord, { type: 'commit' }>

interface SavedState {
  readonly isComplete: boolean
  readonly roundId?: string
  readonly digest?: string
}

/** Returns the state that the last round has left, without a look at the copy's files. */
export function readSavedState(stateDirectory: string): CopyState {
  const saved = loadJson<SavedState>(`${stateDirectory}/state`)
  const isApplying = readdirSync(stateDirectory).some((name) => /^journal\.(?!part)/.test(name))
  if (isApplying || saved?.isComplete === false) return 'incomplete'
  return saved === undefined ? 'modified' : 'complete'
}

export class Copy {
  readonly #location: RoundLocation
  readonly #writers: readonly TreeWriter[]
  /** The name includes the inodes of the directories, so that other directories never get the journal. */
  readonly journalPath: string

  constructor(location: RoundLocation) {
    mkdirSync(location.stateDirectory, { recursive: true, mode: 0o700 })
    this.#location = location
    this.#writers = location.directories.map((root) => new TreeWriter(root))
    const hash = createSha256()
    for (const root of location.directories)
      hash.update(Buffer.from(`${statSync(root, { bigint: true }).ino} `))
    this.journalPath = this.#pathOf(`journal.${Buffer.from(hash.digest()).toString('hex', 0, 8)}`)
  }

  /** Returns the state of the copy, and its round unless the files have changed since then. */
  inspect(): { readonly state: CopyState; readonly roundId?: string } {
    const saved = loadJson<SavedState>(this.#pathOf('state'))
    if (saved?.roundId !== undefined && saved.digest === this.#digest()) {
      return { state: saved.isComplete ? 'complete' : 'incomplete', roundId: saved.roundId }
    }
    const isEmpty = this.#location.directories.every(isEmptyTree)
    return { state: isEmpty || saved?.isComplete === false ? 'incomplete' : 'modified' }
  }

  /** Marks the copy as incomplete, which allows changes without a journal, and drops any journal. */
  async markIncomplete(): Promise<void> {
    await saveJson(this.#pathOf('state'), { isComplete: false } satisfies SavedState)
    await this.#removeJournals()
  }

  /** Applies the journal, if there is one. */
  async finish(): Promise<void> {
    rmSync(this.#pathOf('journal.part'), { force: true })
    if (this.#journals().length === 0) return
    if (!existsSync(this.journalPath)) return await this.markIncomplete()
    const file = createReadStream(this.journalPath, { highWaterMark: 1 << 18 })
    try {
      await this.commit(
        await this.readChanges(new RecordReader(file), (change) => this.apply(change)),
      )
    } finally {
      file.destroy()
    }
    await this.#removeJournals()
  }

  /** Passes each change to `take`, and returns the record that ends the round. */
  async readChanges(records: RecordReader, take: (change: Change) => void): Promise<Commit> {
    for (;;) {
      const record = await records.next()
      if (record.type === 'commit') return record
      const isChange = 'path' in record && record.type !== 'present'
      if (!isChange || record.volume >= this.#writers.length) throw unexpected(record)
      take(record)
    }
  }

  apply(change: Change): void {
    const writer = this.#writers[change.volume]
    if (writer === undefined) throw unexpected(change)
    const { path } = change
    switch (change.type) {
      case 'create':
        return writer.create({ ...change, type: change.entryType, device: BigInt(change.device) })
      case 'truncate':
        return writer.truncate(path, change.size)
      case 'write':
        return writer.write(path, change.offset, change.data)
      case 'zero':
        return writer.zero(path, change.offset, change.size)
      case 'link':
        return writer.link(path, change.existing)
      case 'remove':
        return writer.remove(path)
      case 'metadata': {
        const xattrs = change.xattrs.map(({ name, value }) => [name, value] as const)
        const mtimeNs = BigInt(change.mtimeNs)
        return writer.setMetadata({ ...change, type: change.entryType, mtimeNs, xattrs })
      }
      default:
        unreachable(change)
    }
  }

  /** Makes the applied changes durable, and records that the copy holds the round. */
  async commit({ roundId, isComplete }: Commit): Promise<void> {
    this.sync()
    const state: SavedState = { isComplete, roundId, digest: this.#digest() }
    await saveJson(this.#pathOf('state'), state)
  }

  sync(): void {
    for (const writer of this.#writers) writer.sync()
  }

  close(): void {
    for (const writer of this.#writers) writer.close()
  }

  #digest(): string {
    const hash = createSha256()
    const add = (path: string, stamp: string): true => {
      hash.update(Buffer.from(`${path}\0${stamp}\0`, 'latin1'))
      return true
    }
    for (const root of this.#location.directories) {
      for (const directory of scanTree(root, (path, stats) => add(path, stampOf(stats)))) {
        add(directory.path, `${directory.inode} ${directory.ctimeNs}`)
      }
    }
    return Buffer.from(hash.digest()).toString('hex')
  }

  #journals(): string[] {
    return readdirSync(this.#location.stateDirectory).filter((name) => name.startsWith('journal.'))
  }

  /** The removal is synced, because a journal that returned after a power cut would undo later writes. */
  async #removeJournals(): Promise<void> {
    for (const name of this.#journals()) rmSync(this.#pathOf(name))
    await realDisk.syncDirectory(this.#location.stateDirectory)
  }

  #pathOf(name: string): string {
    return `${this.#location.stateDirectory}/${name}`
  }
}
