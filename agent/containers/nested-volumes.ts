// Keeps the data of an image's VOLUME path in the named volume that is mounted above that path.
// Docker would mount an anonymous volume there, which hides that part of the named volume and is
// deleted with the task.
//
// Under Swarm's rules, a VOLUME path below a bind mount keeps its anonymous volume, which is reported
// (core/spec/image-volumes.ts). Projects use such a volume on purpose to hide a part of a source
// directory, and Docker cannot mount a subdirectory of a bind mount without following links that a
// container has created.

import { constants } from 'node:fs'
import { type FileHandle, mkdir, open, rename } from 'node:fs/promises'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Mount } from '../../core/object/service.ts'
import type { Task } from '../../core/object/task.ts'
import {
  type AnonymousVolume,
  cleanPath,
  hiddenMount,
} from '../../core/object/volume/task-storage.ts'
import { lstatIfAny } from '../base/async-files.ts'
import { isEmptyDirectory } from '../base/path-files.ts'
import { isAbsent } from '../storage/disk.ts'
import type { PlacedVolumes } from './volume-keeper.ts'

export interface NestedVolume {
  /** The VOLUME path. */
  readonly target: string
  /** The name of the named volume. */
  readonly name: string
  /** The directory within the named volume that the container must see at `target`. */
  readonly subpath: string
}

/** Returns the image's VOLUME paths that are below a writable named volume. */
export function findNestedVolumes(
  mounts: readonly Mount[],
  volumePaths: readonly string[],
): readonly NestedVolume[] {
  return [...new Set(volumePaths.map(cleanPath))].flatMap((target) => {
    const hidden = hiddenMount(mounts, target)
    if (hidden?.mount.type !== 'volume') return []
    const { source: name = '', volume } = hidden.mount
    const subpath = cleanPath(`${volume?.subpath ?? ''}/${hidden.relativePath}`).slice(1)
    return [{ target, name, subpath }]
  })
}

/**
 * Returns the directory of the named volume, or undefined if the agent cannot access it. The files of
 * a volume with driver options are mounted only while a container runs.
 */
export function directoryOfNested(
  placed: PlacedVolumes,
  { name }: NestedVolume,
): string | undefined {
  const known = placed.get(name)
  return known === undefined || known.folderId === '' ? undefined : known.folder
}

/**
 * Creates the directories that the image did not provide. Call this after the container was created,
 * because only an empty volume is filled from the image. Throws `failed-precondition`.
 */
export async function makeNestedDirectories(
  placed: PlacedVolumes,
  nested: readonly NestedVolume[],
): Promise<void> {
  for (const volume of nested) {
    const root = directoryOfNested(placed, volume)
    if (root === undefined) continue
    try {
      await inDirectory(root, volume.subpath.split('/'), async () => undefined)
    } catch (error) {
      const text = `the image's VOLUME ${volume.target} needs the directory ${volume.subpath} in volume ${volume.name}, which cannot be created: ${reasonOf(error)}`
      throw new CodedError('failed-precondition', text, { cause: error })
    }
  }
}

/** An anonymous volume of a stopped container, with the directory that holds its files. */
export interface EarlierVolume extends AnonymousVolume {
  readonly directory: string
}

/**
 * Moves the data that an earlier agent left in anonymous volumes into the task's named volumes.
 * `earlier` lists the volumes of the slot's previous container, which must have stopped. Nothing is
 * overwritten: if the named volume already has files there, the data is placed next to them. Throws
 * `failed-precondition`, so that the task does not start without its data.
 */
export async function moveEarlierData(
  { spec, id }: Task,
  earlier: readonly EarlierVolume[],
  { placed, log }: { readonly placed: PlacedVolumes; readonly log: Log },
): Promise<void> {
  for (const { name: from, target, directory } of earlier) {
    const [volume] = findNestedVolumes(spec.container.mounts ?? [], [target])
    const root = volume && directoryOfNested(placed, volume)
    if (volume === undefined || root === undefined) continue
    try {
      if (await isEmptyDirectory(directory)) continue
      const names = volume.subpath.split('/')
      const last = names.pop() ?? ''
      const moved = await inDirectory(root, names, (parent) =>
        moveInto(parent, directory, [last, `${last}.${from.slice(0, 12)}`]),
      )
      if (moved === undefined) throw new Error('a link or a file is in the way')
      await mkdir(directory)
      const fields = { task: id, from, volume: volume.name, path: [...names, moved].join('/') }
      log(moved === last ? 'info' : 'warn', 'volume.data-moved', fields)
    } catch (error) {
      // An interrupted earlier attempt has already moved the directory.
      if (isAbsent(error)) continue
      const text = `the previous task's data in ${directory} cannot be moved to ${volume.subpath} in volume ${volume.name}: ${reasonOf(error)}; move the files manually, and the task will start`
      throw new CodedError('failed-precondition', text, { cause: error })
    }
  }
}

/** Renames a directory to the first name that is free or an empty directory, and returns that name. */
async function moveInto(
  parent: FileHandle,
  directory: string,
  [name, fallback]: readonly [string, string],
): Promise<string> {
  const moveTo = async (chosen: string): Promise<string> => {
    await rename(directory, pathIn(parent, chosen))
    await parent.sync()
    return chosen
  }
  return await moveTo(name).catch((error: NodeJS.ErrnoException) =>
    ['ENOTEMPTY', 'EEXIST', 'ENOTDIR'].includes(error.code ?? '')
      ? moveTo(fallback)
      : Promise.reject(error),
  )
}

/**
 * Opens a directory below `root` for `use`, and creates each missing directory with the owner and
 * mode of its parent. Containers can modify the volume meanwhile, so every step is relative to an
 * open directory and follows no link. Returns undefined if the path contains a link or a file.
 */
async function inDirectory<T>(
  root: string,
  names: readonly string[],
  use: (directory: FileHandle) => Promise<T>,
): Promise<T | undefined> {
  const { O_DIRECTORY, O_NOFOLLOW, O_RDONLY } = constants
  let directory = await open(root, O_RDONLY | O_DIRECTORY)
  try {
    for (const name of names) {
      const path = pathIn(directory, name)
      const found = await lstatIfAny(path)
      if (found?.isDirectory() === false) return undefined
      const { uid, gid, mode } = await directory.stat()
      if (found === undefined) await mkdir(path, { recursive: true })
      const parent = directory
      directory = await open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW)
      await parent.close()
      if (found !== undefined) continue
      await directory.chown(uid, gid)
      await directory.chmod(mode & 0o7777)
    }
    return await use(directory)
  } finally {
    await directory.close()
  }
}

function pathIn({ fd }: FileHandle, name: string): string {
  return `/proc/self/fd/${fd}/${name}`
}
