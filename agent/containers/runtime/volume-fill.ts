// Fills an empty volume on first use with the files that the image has at the volume's mount point.
//
//   volumes/NAME/filling   a copy in progress; leftovers from a crash are removed
//   volumes/NAME/filled    a complete, synced copy, which is moved to _data even after a power failure
//   volumes/NAME/_data     the files that containers see
//
// Other containers may already be modifying the volume. The copy is therefore made in a private
// directory, and the final move never replaces a file or follows a link.

import {
  chmod,
  chown,
  copyFile,
  lchown,
  lutimes,
  mkdir,
  readdir,
  readlink,
  rename,
  stat,
  symlink,
} from 'node:fs/promises'
import { join } from 'node:path'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { createKeyedQueue } from '../../../net/base/keyed-queue.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import { exists, lstatIfAny } from '../../base/async-files.ts'
import { removeAll } from '../../base/large-directories.ts'
import { isEmptyDirectory } from '../../base/path-files.ts'
import { entriesIn, type ImageEntry, ImageFiles } from '../images/image-files.ts'
import { renameNew, syncFileSystem } from './launcher/file-program.ts'

export interface PlaceInImage {
  /** The layer directories, top layer first. */
  readonly layers: readonly string[]
  readonly path: string
}

const filesMax = 200_000
/** By volume directory. A second caller waits and then finds the volume filled. */
const turns = createKeyedQueue()

/**
 * Copies the image's files into a volume if the volume is empty, and resolves when the files are on
 * disk. On failure, throws `too-large` or a node:fs error, and leaves the volume empty.
 */
export async function fillVolume(directory: string, place: PlaceInImage): Promise<void> {
  await turns.run(directory, () => fill(directory, place))
}

async function fill(directory: string, { layers, path }: PlaceInImage): Promise<void> {
  const [filling, filled] = [join(directory, 'filling'), join(directory, 'filled')]
  const data = join(directory, '_data')
  await removeAll(filling)
  if (!(await exists(filled))) {
    if (!(await isEmptyDirectory(data))) return
    const source = await new ImageFiles(layers).find(path)
    if (source?.stat.isDirectory() !== true) return
    try {
      await mkdir(filling, { mode: 0o700 })
      await copyDirectory(source, filling, { left: filesMax, path })
      if (!(await isEmptyDirectory(filling))) await syncFileSystem(directory)
    } catch (error) {
      await removeAll(filling)
      throw error
    }
    await rename(filling, filled)
  }
  const names = await readdir(filled)
  try {
    for (const name of names) await move(join(filled, name), join(data, name))
  } catch (error) {
    // The volume cannot be filled, so discard the copy of the image's files. Otherwise the copy
    // would be moved into the volume later, when the volume already contains user data.
    if (hasCode(error, 'failed-precondition')) await removeAll(filled)
    throw error
  }
  const { mode, uid, gid } = await stat(filled)
  await chown(data, uid, gid)
  await chmod(data, mode & 0o7777)
  if (names.length > 0) await syncFileSystem(directory)
  await removeAll(filled)
}

/**
 * Moves a file or directory into the volume, unless that name has been created in the volume in the
 * meantime.
 */
async function move(from: string, to: string): Promise<void> {
  try {
    await renameNew(from, to)
  } catch (error) {
    if (hasErrno(error, 'EEXIST')) return
    // EINVAL means that the file system does not support RENAME_NOREPLACE.
    if (hasErrno(error, 'EINVAL') && (await lstatIfAny(to)) === undefined) {
      return await rename(from, to)
    }
    if (!hasErrno(error, 'EXDEV')) throw error
    const text = `${to}: the volume cannot be filled from the image because its directory is a mount point; mount the volume with nocopy`
    throw new CodedError('failed-precondition', text)
  }
}

interface Budget {
  left: number
  readonly path: string
}

async function copyDirectory(source: ImageEntry, target: string, budget: Budget): Promise<void> {
  for await (const [name, entry] of entriesIn(source.places)) {
    if (--budget.left < 0) {
      throw new CodedError(
        'too-large',
        `${budget.path} in the image has more than ${filesMax} files, which is too many to copy; mount the volume with nocopy`,
      )
    }
    await copyEntry(entry, join(target, name), budget)
  }
  const { mode, uid, gid } = source.stat
  await chown(target, uid, gid)
  await chmod(target, mode & 0o7777)
}

/** Copies a file, directory or link. Devices and other special files are skipped. */
async function copyEntry(entry: ImageEntry, target: string, budget: Budget): Promise<void> {
  const { stat, places } = entry
  const source = places[0] ?? ''
  if (stat.isDirectory()) {
    await mkdir(target)
    await copyDirectory(entry, target, budget)
  } else if (stat.isSymbolicLink()) {
    await symlink(await readlink(source), target)
    await lchown(target, stat.uid, stat.gid)
  } else if (stat.isFile()) {
    await copyFile(source, target)
    await chown(target, stat.uid, stat.gid)
    await chmod(target, stat.mode & 0o7777)
  } else return
  await lutimes(target, stat.atime, stat.mtime)
}
