// Backs up directories or a stream. Directories are read in passes while their containers run, and
// each pass has less to store than the previous one. A last pass in a pause makes the backup
// consistent: it holds what the directories would hold after a crash at that moment.

import { hasCode } from '../../../core/base/error.ts'
import type { BackupOrigin } from '../../../core/object/volume/data-identity.ts'
import { weightOf } from '../../../core/object/volume/destruction.ts'
import { historyOf, nextStamp } from '../../../core/object/volume/retention.ts'
import { bootId } from '../../base/boot-id.ts'
import type { Progress } from '../contracts.ts'
import { BlockTagger, makeTagKey } from '../files/block-tags.ts'
import { blockBytesMin, chunkBytesMax, contentCutter } from './chunks.ts'
import { type Item, readContents, syntheticEntry, writeContents } from './contents.ts'
import { prepareForBackup } from './damage.ts'
import { Lock, withLock } from './lock.ts'
import { Packs } from './packs.ts'
import { type KnownItem, type KnownItems, type PassOptions, runPass } from './passes.ts'
import { openOrCreateRepository, type RepositoryAccess } from './repository.ts'
import { pathOf, readListing, type Snapshot, writeSnapshot } from './snapshots.ts'
import { Spool } from './spool.ts'

export interface Author {
  readonly origin: BackupOrigin
  /** True if the user has confirmed that the data was meant to shrink. */
  readonly isShrinkAccepted?: boolean | undefined
}

export interface BackupOptions {
  /** Each directory has its own repository. `name` becomes the path of the snapshot. */
  readonly sources: readonly (Author & {
    readonly access: RepositoryAccess
    readonly directory: string
    readonly name: string
  })[]
  readonly spoolDirectory: string
  /** Runs `work` while nothing writes to the directories. Throws `timeout` if that took too long. */
  readonly paused?: <T>(work: () => Promise<T> | T) => Promise<T>
  readonly onProgress?: (progress: Progress) => void
}

interface Destination {
  readonly author: Author
  readonly packs: Packs
  /** The snapshots that the repository already has. */
  readonly snapshots: readonly Snapshot[]
}

interface Source extends Destination {
  readonly directory: string
  readonly path: string
  known: KnownItems
}

/** A pass that is this short leaves too few changes to justify another pass. */
const shortPassMs = 500
/** Each attempt pauses the containers, so a volume that is too busy gets only a few. */
const pausesMax = 3
/** A file that changed this shortly before a snapshot can change again and keep its times. */
const racyMs = 2_000

/** Creates missing repositories, and returns one snapshot for each source. */
export async function backUp(options: BackupOptions): Promise<Snapshot[]> {
  const locks: Lock[] = []
  const sources: Source[] = []
  const tagger = new BlockTagger(makeTagKey(), blockBytesMin, chunkBytesMax / blockBytesMin)
  try {
    for (const { access, directory, name, ...author } of options.sources) {
      const lock = new Lock(await openOrCreateRepository(access), 'append')
      locks.push(lock)
      await lock.acquire()
      const { snapshots } = await readListing(lock.repository)
      const packs = await Packs.open(lock)
      sources.push({
        directory,
        path: pathOf(name),
        author,
        packs,
        snapshots,
        known: await readParent({ author, packs, snapshots }),
      })
    }
    for (const { packs } of sources) await prepareForBackup(packs)
    return await new Backup(options, sources, tagger).run()
  } finally {
    tagger.close()
    for (const lock of locks) await lock.close()
  }
}

/** Stores a stream as a snapshot with one file. No snapshot is written if the stream throws. */
export async function backUpStream(
  options: Author & {
    readonly access: RepositoryAccess
    readonly fileName: string
    readonly stream: AsyncIterable<Uint8Array> | Iterable<Uint8Array>
    readonly onProgress?: (progress: Progress) => void
  },
): Promise<Snapshot> {
  const repository = await openOrCreateRepository(options.access)
  return withLock(repository, 'append', async (lock) => {
    const timeMs = repository.clock.nowMs()
    const packs = await Packs.open(lock)
    await prepareForBackup(packs)
    const cutter = contentCutter(repository.key)
    const window = Buffer.allocUnsafe(chunkBytesMax)
    const rows: number[] = []
    let [filled, readBytes] = [0, 0]
    const addBlob = async (): Promise<void> => {
      const length = cutter(window.subarray(0, filled))
      rows.push(await packs.add('data', window.subarray(0, length)))
      filled = window.copy(window, 0, length, filled)
      readBytes += length
      options.onProgress?.({ readBytes, totalBytes: 0, sentBytes: packs.sentBytes })
    }
    for await (let bytes of options.stream) {
      while (bytes.length > 0) {
        const length = Math.min(bytes.length, window.length - filled)
        window.set(bytes.subarray(0, length), filled)
        filled += length
        bytes = bytes.subarray(length)
        if (filled === window.length) await addBlob()
      }
    }
    while (filled > 0) await addBlob()
    const path = pathOf(options.fileName)
    const entry = syntheticEntry('file', timeMs, readBytes)
    const tree = await writeContents(packs, path, [{ entry, rows }])
    const { snapshots } = await readListing(repository)
    const fields = { timeMs, path, tree, sizeBytes: readBytes, isStream: true }
    return writeStamped({ author: options, packs, snapshots }, fields, readBytes)
  })
}

class Backup {
  readonly #options: BackupOptions
  readonly #sources: readonly Source[]
  readonly #tagger: BlockTagger
  #readBytes = 0
  #totalBytes = 0

  constructor(options: BackupOptions, sources: readonly Source[], tagger: BlockTagger) {
    this.#options = options
    this.#sources = sources
    this.#tagger = tagger
  }

  async run(): Promise<Snapshot[]> {
    const { paused, spoolDirectory } = this.#options
    const clock = this.#sources[0]?.packs.lock.repository.clock
    if (clock === undefined) return []
    let timeMs = clock.nowMs()
    for (let lastMs = Infinity; ; ) {
      const startMs = clock.steadyMs()
      await this.#passWhileRunning(lastMs === Infinity ? 'first' : 'running')
      if (paused === undefined) return this.#finish(timeMs, ({ known }) => [...known.values()])
      const tookMs = clock.steadyMs() - startMs
      if (tookMs < shortPassMs || tookMs > lastMs / 2) break
      lastMs = tookMs
    }
    for (let attempt = 1; ; attempt++) {
      const spool = new Spool(spoolDirectory)
      const results = new Map<Source, KnownItems>()
      try {
        await paused?.(async () => {
          timeMs = clock.nowMs()
          for (const source of this.#sources) {
            results.set(source, await this.#pass(source, 'paused', (bytes) => spool.add(bytes)))
          }
        })
      } catch (error) {
        spool.close()
        if (attempt === pausesMax || !hasCode(error, 'timeout', 'resource-exhausted')) throw error
        await this.#passWhileRunning('running')
        continue
      }
      return this.#finish(timeMs, (source) =>
        spool.upload(source.packs, results.get(source)?.values() ?? [], () => this.#count(0, 0)),
      ).finally(() => spool.close())
    }
  }

  async #passWhileRunning(phase: 'first' | 'running'): Promise<void> {
    for (const source of this.#sources) {
      source.known = await this.#pass(source, phase, async (bytes) => {
        for (const { packs } of this.#sources) await packs.lock.renew()
        return source.packs.add('data', bytes)
      })
    }
  }

  #pass(
    { directory, known, packs }: Source,
    phase: PassOptions['phase'],
    add: PassOptions['add'],
  ): Promise<KnownItems> {
    return runPass({
      directory,
      known,
      phase,
      index: packs.index,
      cutter: contentCutter(packs.lock.repository.key),
      tagger: this.#tagger,
      add,
      count: (readBytes, totalBytes) => this.#count(readBytes, totalBytes),
    })
  }

  /** Writes the snapshots last, so that a failure rarely leaves only some of the volumes with one. */
  async #finish(
    timeMs: number,
    itemsOf: (source: Source) => Promise<Item[]> | Item[],
  ): Promise<Snapshot[]> {
    const pending: Parameters<typeof writeStamped>[] = []
    for (const source of this.#sources) {
      const { packs, path } = source
      const items = await itemsOf(source)
      const tree = await writeContents(packs, path, items)
      await packs.flush()
      const sizeBytes = items.reduce((sum, { entry }) => sum + entry.size, 0)
      const weightBytes = items
        .filter(({ entry }) => entry.type === 'file')
        .reduce((sum, { entry }) => sum + weightOf(entry.path, entry.size), 0)
      pending.push([source, { timeMs, path, tree, sizeBytes, isStream: false }, weightBytes])
      this.#count(0, 0)
    }
    const snapshots: Snapshot[] = []
    for (const each of pending) snapshots.push(await writeStamped(...each))
    return snapshots
  }

  #count(readBytes: number, totalBytes: number): void {
    this.#readBytes += readBytes
    this.#totalBytes += totalBytes
    this.#options.onProgress?.({
      readBytes: this.#readBytes,
      totalBytes: this.#totalBytes,
      sentBytes: this.#sources.reduce((sum, { packs }) => sum + packs.sentBytes, 0),
    })
  }
}

/** Returns the files of the previous snapshot. If that snapshot is damaged, all files are read. */
async function readParent({ author, packs, snapshots }: Destination): Promise<KnownItems> {
  const nowMs = packs.lock.repository.clock.nowMs()
  const parent = historyOf(snapshots, author.origin).findLast(
    (each) => !each.isStream && each.timeMs <= nowMs,
  )
  const known = new Map<string, KnownItem>()
  if (parent === undefined) return known
  const settledNs = BigInt(parent.timeMs - racyMs) * 1_000_000n
  try {
    for (const { entry, rows } of await readContents(packs, parent)) {
      const { inode, size, mtimeNs, ctimeNs } = entry
      const stamp = ctimeNs < settledNs ? `${inode} ${size} ${mtimeNs} ${ctimeNs}` : undefined
      known.set(entry.path, { entry, rows, stamp, tags: [] })
    }
  } catch (error) {
    if (!hasCode(error, 'damaged-data')) throw error
  }
  return known
}

function writeStamped(
  { author: { origin, isShrinkAccepted }, packs, snapshots }: Destination,
  fields: Parameters<typeof writeSnapshot>[1],
  weightBytes: number,
): Promise<Snapshot> {
  const bootMs = packs.lock.repository.clock.bootMs()
  const next = { ...fields, origin, isShrinkAccepted, weightBytes, bootId: bootId(), bootMs }
  return writeSnapshot(packs, fields, nextStamp(snapshots, next))
}
