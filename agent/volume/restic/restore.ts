// Reads a snapshot into a directory or a stream. Every blob is checked against its hash.

import { statfsSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { isSelected } from '../../../core/object/volume/selected-paths.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { bytesOf } from '../../base/tree-entry.ts'
import { paddingOf } from '../../containers/images/tar/tar-reader.ts'
import { tarEnd, tarHeader } from '../../containers/images/tar/tar-writer.ts'
import type { Progress } from '../contracts.ts'
import { FirstNames } from '../files/first-names.ts'
import { spaceOf } from '../files/free-space.ts'
import type { Scratch } from '../files/scratch.ts'
import { ScratchList, withScratch } from '../files/scratch-list.ts'
import { isEmptyTree } from '../files/tree-reader.ts'
import { TreeWriter } from '../files/tree-writer.ts'
import { Contents } from './contents.ts'
import { finishReading } from './damage.ts'
import { type Entry, entryOf, type Item, typeOf } from './items.ts'
import { withLock } from './lock.ts'
import { Packs } from './packs.ts'
import { renewWhile } from './renewal.ts'
import { openRepository, type RepositoryAccess } from './repository.ts'
import { fetchSnapshot } from './snapshots.ts'

interface ReadOptions {
  readonly access: RepositoryAccess
  readonly snapshotId: string
  /** The result of `selectPaths`. Only these paths and their parent directories are read. */
  readonly paths?: readonly string[] | undefined
  readonly onProgress?: (progress: Progress) => void
}

interface OpenSnapshot {
  readonly packs: Packs
  readonly scratch: Scratch
  readonly contents: Contents
}

/** What must be known about a snapshot before its first file is written. */
interface Plan {
  /** For each item, its size, or the path of the earlier item to which it is a hard link. */
  readonly sizesOrLinks: ScratchList<number | string>
  /** The rows of all blobs, in the order in which they are needed. */
  readonly rows: ScratchList<number>
  readonly totalBytes: number
  /** An estimate of the disk space for the contents of the files. */
  readonly diskBytes: number
}

interface Member {
  readonly item: Item
  readonly entry: Entry
  /** The path of an earlier member, if this member is a hard link to it. */
  readonly linkedPath: string | undefined
  /** Passes the file's content to `write` in parts, each of which is valid only during its call. */
  readonly copy: (write: (bytes: Buffer) => Promise<void> | void) => Promise<void>
}

/** The free space is checked again after this much, because other programs use the disk too. */
const spaceCheckBytes = 1024 * 1024
const blockBytes = 4096
/** A blob that compresses by this factor is almost certainly a hole, which needs no space. */
const holeRatio = 500
const entriesPerWrite = 200

/**
 * Restores a snapshot durably into an empty directory, which is incomplete after a failure. Throws
 * `disk-full` instead of using the disk's reserve.
 */
export async function restore(
  options: ReadOptions & { readonly directory: string },
): Promise<void> {
  if (!isEmptyTree(options.directory)) {
    throw new CodedError('conflict', `cannot restore into ${options.directory}: it is not empty`)
  }
  const writer = new TreeWriter(options.directory)
  try {
    await withSnapshot(options, async (snapshot) => {
      const plan = await planOf(snapshot)
      const directories = new ScratchList<Item>(snapshot.scratch)
      let allowedBytes = checkSpace(options.directory, plan.diskBytes)
      const claim = (sizeBytes: number): void => {
        if (sizeBytes > allowedBytes) allowedBytes = checkSpace(options.directory, sizeBytes)
        allowedBytes -= sizeBytes
      }
      await readMembers(options, snapshot, plan, async ({ item, entry, linkedPath, copy }) => {
        claim(blockBytes)
        if (linkedPath === undefined) writer.create(entry)
        else writer.link(entry.path, linkedPath)
        let offset = 0
        await copy((bytes) => {
          claim(bytes.length)
          writer.write(entry.path, offset, bytes)
          offset += bytes.length
        })
        if (entry.type === 'directory') directories.push(item)
        else if (linkedPath === undefined) writer.setMetadata(entry)
      })
      for (let at = directories.length - 1; at >= 0; at--) {
        writer.setMetadata(entryOf(directories.at(at)))
      }
    })
    writer.sync()
  } finally {
    writer.close()
  }
}

/**
 * Writes the content of a snapshot that holds a single file, such as a command's output, or of the
 * only selected file. Anything else is written as a tar archive, which cannot hold sockets.
 * `write` must not keep the bytes after it has finished.
 */
export function dump(
  options: ReadOptions & { readonly write: (bytes: Uint8Array) => Promise<void> | void },
): Promise<void> {
  return withSnapshot(options, async (snapshot) => {
    const write = (bytes: Uint8Array): Promise<void> => {
      noteBuffer(bytes.length)
      return renewWhile(snapshot.packs.lock, options.write(bytes))
    }
    const isFile = isSingleFile(snapshot.contents, options.paths?.map(bytesOf))
    await readMembers(
      options,
      snapshot,
      await planOf(snapshot),
      async ({ entry, linkedPath, copy }) => {
        const { type, mode, uid, gid } = entry
        if (type === 'socket') return
        const head = { path: `./${entry.path}`, mode, uid, gid, mtime: Number(entry.mtimeNs) / 1e9 }
        if (linkedPath !== undefined) {
          await write(tarHeader({ ...head, type: 'hard-link', target: `./${linkedPath}` }))
          return
        }
        if (!isFile) await write(tarHeader({ ...entry, ...head, type }))
        await copy(write)
        if (!isFile && paddingOf(entry.size) > 0) await write(Buffer.alloc(paddingOf(entry.size)))
      },
    )
    if (!isFile) await write(Buffer.from(tarEnd))
  })
}

/** Passes the entries to `write` in the order of a scan, without reading any file. */
export function listEntries(
  options: ReadOptions & { readonly write: (entries: readonly Entry[]) => Promise<void> },
): Promise<void> {
  const paths = options.paths?.map(bytesOf)
  return withSnapshot(options, async ({ contents }) => {
    const entries: Entry[] = []
    for (const item of contents.values()) {
      if (item.path !== '' && isSelected(item.path, paths)) entries.push(entryOf(item))
      if (entries.length === entriesPerWrite) await options.write(entries.splice(0))
    }
    await options.write(entries)
  })
}

function isSingleFile(contents: Contents, paths: readonly string[] | undefined): boolean {
  let count = 0
  for (const item of contents.values()) {
    if (isSelected(item.path, paths) && (++count > 1 || typeOf(item) !== 'file')) return false
  }
  return count === 1
}

/** Throws `disk-full`, or returns how much may be written before the next check. */
function checkSpace(directory: string, neededBytes: number): number {
  const { freeBytes, reserveBytes } = spaceOf(statfsSync(directory))
  // Some FUSE file systems report no size at all.
  if (reserveBytes === 0) return Infinity
  const spareBytes = freeBytes - reserveBytes
  if (spareBytes >= neededBytes) return Math.min(spareBytes, spaceCheckBytes)
  const text = `the restore needs another ${formatBytes(neededBytes)}, but the disk of ${directory} has ${formatBytes(freeBytes)} free and must keep ${formatBytes(reserveBytes)} free; free space on that disk, or save the backup elsewhere with --output`
  throw new CodedError('disk-full', text)
}

async function withSnapshot(
  { access, snapshotId, paths }: ReadOptions,
  work: (snapshot: OpenSnapshot) => Promise<void>,
): Promise<void> {
  const repository = await openRepository(access)
  await withLock(repository, 'read', async (lock) => {
    const snapshot = await fetchSnapshot(repository, snapshotId)
    const packs = await Packs.open(lock)
    await withScratch(async (scratch) => {
      const contents = new Contents(packs, scratch, paths?.map(bytesOf))
      await contents.load(snapshot)
      await work({ packs, scratch, contents })
    })
  })
}

/** Calls `work` for each item in the order of a scan. It must call `copy` once for each file. */
async function readMembers(
  { onProgress }: ReadOptions,
  { packs, contents }: OpenSnapshot,
  { sizesOrLinks, rows, totalBytes }: Plan,
  work: (member: Member) => Promise<void>,
): Promise<void> {
  const blobs = packs.read(rows.values())
  let [position, readBytes] = [0, 0]
  try {
    for (const item of contents.values()) {
      await packs.lock.renew()
      const planned = sizesOrLinks.at(position++)
      const [size, linkedPath] = typeof planned === 'number' ? [planned] : [0, planned]
      const copy: Member['copy'] = async (write) => {
        for (let at = item.start; at < item.end && linkedPath === undefined; at++) {
          for (const bytes of (await blobs.next()).value?.parts ?? []) {
            readBytes += bytes.length
            onProgress?.({ readBytes, totalBytes, sentBytes: 0 })
            await write(bytes)
          }
        }
      }
      const entry = entryOf(item)
      await work({
        item,
        entry: size === entry.size ? entry : { ...entry, size },
        linkedPath,
        copy,
      })
    }
  } finally {
    await blobs.return()
  }
  await finishReading(packs)
}

/** Resolves hard links, and takes each size from the blobs, as restic does. */
async function planOf({ packs, scratch, contents }: OpenSnapshot): Promise<Plan> {
  const sizesOrLinks = new ScratchList<number | string>(scratch)
  const rows = new ScratchList<number>(scratch)
  const firstNames = new FirstNames()
  let [totalBytes, diskBytes] = [0, 0]
  try {
    for (const item of contents.values()) {
      await packs.lock.renew()
      const linkedPath = firstNames.note(item.linkId && `${typeOf(item)} ${item.linkId}`, item.path)
      let [size, dataBytes] = [0, 0]
      for (const [row] of linkedPath ? [] : contents.blobs.values(item.start, item.end)) {
        const { plainBytes, sizeBytes } = packs.index.positionOf(row)
        rows.push(row)
        size += plainBytes
        if (plainBytes < holeRatio * sizeBytes) dataBytes += plainBytes
      }
      sizesOrLinks.push(linkedPath ?? size)
      totalBytes += size
      diskBytes += Math.ceil(dataBytes / blockBytes) * blockBytes
    }
  } finally {
    firstNames.close()
  }
  return { sizesOrLinks, rows, totalBytes, diskBytes }
}
