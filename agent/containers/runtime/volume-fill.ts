// Filling: an empty volume gets what the image has at its place, at its first use.
//
//   volumes/NAME/filling   being copied; what an agent that ended has left there is removed
//   volumes/NAME/filled    whole and on the disk: it moves to _data, also after a loss of power
//   volumes/NAME/_data     what containers see
//
// Others may have the volume already, and do there what they like: the folders that are written to are
// seen by nobody else, and what moves replaces nothing and follows no link.

import { existsSync, lstatSync, readdirSync, renameSync } from 'node:fs'
import {
  chmod,
  chown,
  copyFile,
  lchown,
  lutimes,
  mkdir,
  readlink,
  rename,
  rm,
  stat,
  symlink,
} from 'node:fs/promises'
import { join } from 'node:path'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { renameNew } from '../../../net/linux/file.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import { entryIn, findInImage, type ImageEntry, namesIn } from '../images/image-files.ts'
import { syncFileSystem } from './sync-directory.ts'

export interface PlaceInImage {
  /** Folders of the layers, the top one first. */
  readonly layers: readonly string[]
  readonly path: string
}

const filesMax = 200_000
/** Fillings that are under way, by the volume's folder: the next one waits, and finds it full. */
const turns = new Map<string, Promise<void>>()

/**
 * Fills the volume in that folder from the image's folder, if it has nothing yet; on the disk when it
 * resolves. Throws too-large, and the errors of node:fs; the volume is still empty then.
 */
export async function fillVolume(directory: string, place: PlaceInImage): Promise<void> {
  const before = turns.get(directory) ?? Promise.resolve()
  const own = before.catch(() => undefined).then(() => fill(directory, place))
  turns.set(directory, own)
  try {
    await own
  } finally {
    if (turns.get(directory) === own) turns.delete(directory)
  }
}

async function fill(directory: string, { layers, path }: PlaceInImage): Promise<void> {
  const [filling, filled] = [join(directory, 'filling'), join(directory, 'filled')]
  const data = join(directory, '_data')
  await rm(filling, { recursive: true, force: true })
  if (!existsSync(filled)) {
    const source = readdirSync(data).length > 0 ? undefined : findInImage(layers, path)
    if (source?.stat.isDirectory() !== true) return
    try {
      await mkdir(filling, { mode: 0o700 })
      await copyDirectory(source, filling, { left: filesMax, path })
      if (readdirSync(filling).length > 0) await syncFileSystem(directory)
    } catch (error) {
      await rm(filling, { recursive: true, force: true })
      throw error
    }
    await rename(filling, filled)
  }
  const names = readdirSync(filled)
  try {
    for (const name of names) move(join(filled, name), join(data, name))
  } catch (error) {
    // Or it would come into the volume when that has files of people's own.
    if (hasCode(error, 'failed-precondition')) await rm(filled, { recursive: true, force: true })
    throw error
  }
  const { mode, uid, gid } = await stat(filled)
  await chown(data, uid, gid)
  await chmod(data, mode & 0o7777)
  if (names.length > 0) await syncFileSystem(directory)
  await rm(filled, { recursive: true, force: true })
}

/** Gives it its place, unless somebody has made something of that name meanwhile. */
function move(from: string, to: string): void {
  try {
    renameNew(from, to)
  } catch (error) {
    if (hasErrno(error, 'EEXIST')) return
    // A file system that cannot look and move at once.
    if (hasErrno(error, 'EINVAL') && lstatSync(to, { throwIfNoEntry: false }) === undefined) {
      return renameSync(from, to)
    }
    if (!hasErrno(error, 'EXDEV')) throw error
    const text = `${to}: something is mounted on the folder of the volume, so it cannot be filled from the image: mount the volume with nocopy`
    throw new CodedError('failed-precondition', text)
  }
}

interface Budget {
  left: number
  readonly path: string
}

async function copyDirectory(source: ImageEntry, target: string, budget: Budget): Promise<void> {
  for (const name of namesIn(source.places)) {
    const entry = entryIn(source.places, name)
    if (entry === undefined) continue
    if (--budget.left < 0) {
      throw new CodedError(
        'too-large',
        `${budget.path} of the image has more than ${filesMax} files: mount the volume with nocopy`,
      )
    }
    await copyEntry(entry, join(target, name), budget)
  }
  const { mode, uid, gid } = source.stat
  await chown(target, uid, gid)
  await chmod(target, mode & 0o7777)
}

/** Devices and the like are left out, as by Docker's own copying of what it cannot read. */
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
