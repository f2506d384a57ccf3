// Reads a snapshot into a directory or a stream. Every blob is checked against its hash.

import { readdirSync, statfsSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { isSelected } from '../../../core/object/volume/selected-paths.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { paddingOf } from '../../containers/images/tar/tar-reader.ts'
import { tarEnd, tarHeader } from '../../containers/images/tar/tar-writer.ts'
import type { Progress } from '../contracts.ts'
import { spaceOf } from '../files/free-space.ts'
import { bytesOf } from '../files/tree-entry.ts'
import { TreeWriter } from '../files/tree-writer.ts'
import { type Item, readContents, walkContents } from './contents.ts'
import { reportDamage } from './damage.ts'
import { withLock } from './lock.ts'
import { Packs } from './packs.ts'
import { openRepository, type RepositoryAccess } from './repository.ts'
import { findSnapshot, readListing, type Snapshot } from './snapshots.ts'

interface ReadOptions {
  readonly access: RepositoryAccess
  readonly snapshotId: string
  /** The result of `selectPaths`. Only these paths and their parent directories are read. */
  readonly paths?: readonly string[] | undefined
  readonly onProgress?: (progress: Progress) => void
}

interface Member extends Item {
  /** The path of an earlier member, if this member is a hard link to it. */
  readonly linkedPath: string | undefined
  /** An estimate of the disk space for the member's contents. */
  readonly diskBytes: number
}

/** Returns the next blob of the members' contents. */
type NextBlob = () => Promise<Buffer>

/** The free space is checked again after this much, because other programs use the disk too. */
const spaceCheckBytes = 1024 * 1024
const blockBytes = 4096
/** A blob that compresses by this factor is almost certainly a hole, which needs no space. */
const holeRatio = 500

/**
 * Restores a snapshot durably into an empty directory, which is incomplete after a failure. Throws
 * `disk-full` instead of using the disk's reserve.
 */
export async function restore(
  options: ReadOptions & { readonly directory: string },
): Promise<void> {
  if (readdirSync(options.directory).length > 0) {
    throw new CodedError('conflict', `cannot restore into ${options.directory}: it is not empty`)
  }
  const writer = new TreeWriter(options.directory)
  try {
    await readSnapshot(options, async (members, nextBlob) => {
      const totalBytes = members.reduce((sum, { diskBytes }) => sum + diskBytes, 0)
      let allowedBytes = checkSpace(options.directory, totalBytes)
      const claim = (sizeBytes: number): void => {
        if (sizeBytes > allowedBytes) allowedBytes = checkSpace(options.directory, sizeBytes)
        allowedBytes -= sizeBytes
      }
      for (const { entry, rows, linkedPath } of members) {
        claim(blockBytes)
        if (linkedPath === undefined) writer.create(entry)
        else writer.link(entry.path, linkedPath)
        for (let offset = 0, left = rows.length; left > 0; left--) {
          const bytes = await nextBlob()
          claim(bytes.length)
          writer.write(entry.path, offset, bytes)
          offset += bytes.length
        }
        if (entry.type !== 'directory' && linkedPath === undefined) writer.setMetadata(entry)
      }
      for (const { entry } of members.toReversed()) {
        if (entry.type === 'directory') writer.setMetadata(entry)
      }
    })
    writer.sync()
  } finally {
    writer.close()
  }
}

/**
 * Writes the content of a snapshot that holds a single file, such as a command's output, or of the
 * only selected file. Anything else is written as a tar archive, without extended attributes and devices.
 */
export function dump(
  options: ReadOptions & { readonly write: (bytes: Uint8Array) => Promise<void> | void },
): Promise<void> {
  const { write } = options
  return readSnapshot(options, async (members, nextBlob) => {
    const paths = options.paths?.map(bytesOf)
    const selected = members.filter(({ entry }) => isSelected(entry.path, paths))
    const isFile = selected.length === 1 && selected[0]?.entry.type === 'file'
    for (const { entry, rows, linkedPath } of members) {
      const { type, mode, uid, gid } = entry
      if (type === 'socket' || type === 'block' || type === 'character') continue
      const head = { path: `./${entry.path}`, mode, uid, gid, mtime: Number(entry.mtimeNs) / 1e9 }
      if (linkedPath !== undefined) {
        await write(tarHeader({ ...head, type: 'hard-link', target: `./${linkedPath}` }))
        continue
      }
      if (!isFile) await write(tarHeader({ ...head, type, size: entry.size, target: entry.target }))
      for (let left = rows.length; left > 0; left--) await write(await nextBlob())
      if (!isFile && paddingOf(entry.size) > 0) await write(Buffer.alloc(paddingOf(entry.size)))
    }
    if (!isFile) await write(Buffer.from(tarEnd))
  })
}

/** Passes the entries of each directory to `write`, without reading the contents of any file. */
export function listEntries(
  options: ReadOptions & { readonly write: (entries: readonly Item['entry'][]) => Promise<void> },
): Promise<void> {
  const paths = options.paths?.map(bytesOf)
  return withSnapshot(options, async (packs, snapshot) => {
    for await (const items of walkContents(packs, snapshot, paths)) {
      const entries = items.map(({ entry }) => entry)
      await options.write(entries.filter(({ path }) => path !== '' && isSelected(path, paths)))
    }
  })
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
  { access, snapshotId }: ReadOptions,
  work: (packs: Packs, snapshot: Snapshot) => Promise<void>,
): Promise<void> {
  const repository = await openRepository(access)
  await withLock(repository, 'read', async (lock) => {
    const snapshot = findSnapshot((await readListing(repository)).snapshots, snapshotId)
    await work(await Packs.open(lock), snapshot)
  })
}

function readSnapshot(
  options: ReadOptions,
  work: (members: readonly Member[], nextBlob: NextBlob) => Promise<void>,
): Promise<void> {
  return withSnapshot(options, async (packs, snapshot) => {
    const paths = options.paths?.map(bytesOf)
    const members = membersOf(packs, await readContents(packs, snapshot, paths))
    const totalBytes = members.reduce((sum, { entry }) => sum + entry.size, 0)
    const blobs = packs.read(members.flatMap(({ rows }) => rows))
    let readBytes = 0
    const nextBlob = async (): Promise<Buffer> => {
      const bytes = (await blobs.next()).value ?? Buffer.alloc(0)
      readBytes += bytes.length
      options.onProgress?.({ readBytes, totalBytes, sentBytes: 0 })
      return bytes
    }
    await work(members, nextBlob)
    reportDamage(packs, 'This backup is intact, but other backups may be affected')
  })
}

/** Resolves hard links, and takes each size from the blobs, as restic does. */
function membersOf({ index }: Packs, items: readonly Item[]): Member[] {
  const firstPaths = new Map<string, string>()
  return items.map((item) => {
    const { entry } = item
    const link = entry.linkId && `${entry.type} ${entry.linkId}`
    const linkedPath = link && firstPaths.get(link)
    if (link && linkedPath === undefined) firstPaths.set(link, entry.path)
    const rows = linkedPath === undefined ? item.rows : []
    let [size, dataBytes] = [0, 0]
    for (const row of rows) {
      const { plainBytes, sizeBytes } = index.positionOf(row)
      size += plainBytes
      if (plainBytes < holeRatio * sizeBytes) dataBytes += plainBytes
    }
    const diskBytes = Math.ceil(dataBytes / blockBytes) * blockBytes
    return { entry: size === entry.size ? entry : { ...entry, size }, rows, linkedPath, diskBytes }
  })
}
