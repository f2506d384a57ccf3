// Backs up directories or a stream. Directories are read in passes while their containers run, and
// each pass has less to store than the previous one. A last pass in a pause makes the backup
// consistent: it holds what the directories would hold after a crash at that moment.

import { hasCode } from '../../../core/base/error.ts'
import type { BackupOrigin } from '../../../core/object/volume/data-identity.ts'
import { historyOf, nextStamp } from '../../../core/object/volume/retention.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { bootId } from '../../base/boot-id.ts'
import type { Progress } from '../contracts.ts'
import { BlockTagger, makeTagKey } from '../files/block-tags.ts'
import type { Scratch } from '../files/scratch.ts'
import { ScratchList, withScratch } from '../files/scratch-list.ts'
import { blockBytesMin, chunkBytesMax, contentCutter } from './chunks.ts'
import { Contents } from './contents.ts'
import { prepareForBackup } from './damage.ts'
import { type Blobs, itemOf, type Span } from './items.ts'
import { withLock } from './lock.ts'
import { syntheticEntry, writeContents } from './new-contents.ts'
import { Packs } from './packs.ts'
import { Inodes, type KnownItems, type PassOptions, runPass } from './passes.ts'
import { JointLock, renewBetween } from './renewal.ts'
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
  readonly blobs: Blobs
  readonly inodes: Inodes
  known: KnownItems | undefined
}

/** A pass that is this short leaves too few changes to justify another pass. */
const shortPassMs = 500
/** Each attempt pauses the containers, so a volume that is too busy gets only a few. */
const pausesMax = 3

/** Creates missing repositories, and returns one snapshot for each source. */
export function backUp(options: BackupOptions): Promise<Snapshot[]> {
  return withScratch((scratch) => backUpSources(options, scratch))
}

async function backUpSources(options: BackupOptions, scratch: Scratch): Promise<Snapshot[]> {
  const locks: JointLock[] = []
  const sources: Source[] = []
  const tagger = new BlockTagger(makeTagKey(), blockBytesMin, chunkBytesMax / blockBytesMin)
  try {
    // Opening a key takes 32 MB, so all keys are opened before the job holds anything else.
    const opened = []
    for (const { access, ...source } of options.sources) {
      opened.push({ ...source, repository: await openOrCreateRepository(access) })
    }
    for (const { repository, directory, name, ...author } of opened) {
      const lock = new JointLock(repository, locks)
      await lock.acquire()
      const { snapshots } = await readListing(lock.repository)
      const packs = await Packs.open(lock)
      const known = await readParent({ author, packs, snapshots }, scratch)
      sources.push({
        directory,
        path: pathOf(name),
        author,
        packs,
        snapshots,
        blobs: known?.blobs ?? new ScratchList(scratch),
        inodes: new Inodes(scratch),
        known,
      })
    }
    for (const { packs } of sources) await prepareForBackup(packs)
    return await new Backup(options, sources, tagger, scratch).run()
  } finally {
    tagger.close()
    for (const lock of locks) await lock.close()
  }
}

interface StreamOptions extends Author {
  readonly access: RepositoryAccess
  readonly fileName: string
  readonly stream: AsyncIterable<Uint8Array> | Iterable<Uint8Array>
  readonly onProgress?: (progress: Progress) => void
}

/** Stores a stream as a snapshot with one file. No snapshot is written if the stream throws. */
export async function backUpStream(options: StreamOptions): Promise<Snapshot> {
  const repository = await openOrCreateRepository(options.access)
  return withLock(repository, 'append', async (lock) => {
    const timeMs = repository.clock.nowMs()
    const packs = await Packs.open(lock)
    await prepareForBackup(packs)
    const path = pathOf(options.fileName)
    const { tree, sizeBytes } = await withScratch(async (scratch) => {
      const rows = new ScratchList<number>(scratch)
      const entry = syntheticEntry('file', timeMs, await addStream(packs, options, rows))
      const items = [itemOf(entry, { start: 0, end: rows.length })]
      const rowsOf = ({ start, end }: Span): IteratorObject<number> => rows.values(start, end)
      return writeContents(packs, scratch, { path, items, rowsOf })
    })
    const { snapshots } = await readListing(repository)
    const fields = { timeMs, path, tree, sizeBytes, isStream: true }
    return writeStamped({ author: options, packs, snapshots }, fields, sizeBytes)
  })
}

/** Appends the rows of the stream's blobs to `rows`, and returns the stream's size. */
async function addStream(
  packs: Packs,
  { stream, onProgress }: StreamOptions,
  rows: ScratchList<number>,
): Promise<number> {
  const cutter = contentCutter(packs.lock.repository.key)
  const window = Buffer.allocUnsafe(chunkBytesMax)
  let [filled, readBytes] = [0, 0]
  const addBlob = async (): Promise<void> => {
    const length = cutter(window.subarray(0, filled))
    rows.push(await packs.add('data', window.subarray(0, length)))
    filled = window.copy(window, 0, length, filled)
    readBytes += length
    onProgress?.({ readBytes, totalBytes: 0, sentBytes: packs.sentBytes })
  }
  for await (let bytes of renewBetween(packs.lock, stream)) {
    noteBuffer(bytes.length)
    while (bytes.length > 0) {
      const length = Math.min(bytes.length, window.length - filled)
      window.set(bytes.subarray(0, length), filled)
      filled += length
      bytes = bytes.subarray(length)
      if (filled === window.length) await addBlob()
    }
  }
  while (filled > 0) await addBlob()
  return readBytes
}

class Backup {
  readonly #options: BackupOptions
  readonly #sources: readonly Source[]
  readonly #tagger: BlockTagger
  readonly #scratch: Scratch
  #readBytes = 0
  #totalBytes = 0

  constructor(
    options: BackupOptions,
    sources: readonly Source[],
    tagger: BlockTagger,
    scratch: Scratch,
  ) {
    this.#options = options
    this.#sources = sources
    this.#tagger = tagger
    this.#scratch = scratch
  }

  async run(): Promise<Snapshot[]> {
    const { paused, spoolDirectory } = this.#options
    const clock = this.#sources[0]?.packs.lock.repository.clock
    if (clock === undefined) return []
    let timeMs = clock.nowMs()
    for (let lastMs = Infinity; ; ) {
      const startMs = clock.steadyMs()
      await this.#passWhileRunning(lastMs === Infinity ? 'first' : 'running')
      if (paused === undefined) return this.#finish(timeMs)
      const tookMs = clock.steadyMs() - startMs
      if (tookMs < shortPassMs || tookMs > lastMs / 2) break
      lastMs = tookMs
    }
    for (let attempt = 1; ; attempt++) {
      const spool = new Spool(spoolDirectory, this.#scratch)
      const results = new Map<Source, KnownItems>()
      try {
        await paused?.(async () => {
          timeMs = clock.nowMs()
          for (const [at, source] of this.#sources.entries()) {
            results.set(source, await this.#pass(source, 'paused', (bytes) => spool.add(at, bytes)))
          }
        })
      } catch (error) {
        spool.close()
        if (attempt === pausesMax || !hasCode(error, 'timeout', 'resource-exhausted')) throw error
        timeMs = clock.nowMs()
        await this.#passWhileRunning('running')
        // Even the scan of many files can outlast a pause. If nothing has changed between two passes,
        // they both hold the state of one moment. An empty pause then only lets the caller check the volumes.
        if (!this.#sources.every(({ known }) => known?.isUnchanged)) continue
        await paused?.(() => undefined)
        return this.#finish(timeMs)
      }
      for (const [source, known] of results) source.known = known
      return this.#finish(timeMs, spool).finally(() => spool.close())
    }
  }

  async #passWhileRunning(phase: 'first' | 'running'): Promise<void> {
    for (const source of this.#sources) {
      const { packs, known } = source
      source.known = await this.#pass(source, phase, (bytes) => packs.add('data', bytes))
      if (known instanceof Contents) known.clear()
      // Otherwise each volume would keep a pack in memory.
      if (this.#sources.length > 1) await packs.writeOpenPacks()
    }
  }

  #pass(
    { directory, known, blobs, inodes, packs }: Source,
    phase: PassOptions['phase'],
    add: PassOptions['add'],
  ): Promise<KnownItems> {
    return runPass({
      directory,
      scratch: this.#scratch,
      known,
      blobs,
      inodes,
      phase,
      index: packs.index,
      cutter: contentCutter(packs.lock.repository.key),
      tagger: this.#tagger,
      add,
      renew: phase === 'paused' ? undefined : () => packs.lock.renew(),
      count: (readBytes, totalBytes) => this.#count(readBytes, totalBytes),
    })
  }

  /** Writes the snapshots last, so that a failure rarely leaves only some of the volumes with one. */
  async #finish(timeMs: number, spool?: Spool): Promise<Snapshot[]> {
    const pending: Parameters<typeof writeStamped>[] = []
    for (const [at, source] of this.#sources.entries()) {
      const { packs, path, blobs, known } = source
      await spool?.upload(at, packs, () => this.#count(0, 0))
      await packs.writeOpenPacks()
      const { tree, sizeBytes, weightBytes } = await writeContents(packs, this.#scratch, {
        path,
        items: known?.values() ?? [],
        *rowsOf({ start, end }) {
          for (const [row] of blobs.values(start, end)) yield spool?.resolve(row) ?? row
        },
      })
      await packs.flush()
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
async function readParent(
  { author, packs, snapshots }: Destination,
  scratch: Scratch,
): Promise<Contents | undefined> {
  const nowMs = packs.lock.repository.clock.nowMs()
  const parent = historyOf(snapshots, author.origin).findLast(
    (each) => !each.isStream && each.timeMs <= nowMs,
  )
  if (parent === undefined) return undefined
  const contents = new Contents(packs, scratch)
  try {
    await contents.load(parent)
    return contents
  } catch (error) {
    if (!hasCode(error, 'damaged-data')) throw error
    return undefined
  }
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
