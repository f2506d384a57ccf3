// Detects when the disk of a named volume is not mounted. The volume's directory is then empty or
// missing. This file compares the directory's inode number and creation time with the values that
// the agent stored earlier.

import { lstat, opendir, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { isAbsent } from '../storage/disk.ts'

/**
 * The stored record of a volume. The keys `folder` and `folderId` are stored on disk, so they must
 * keep their names.
 */
export interface KnownVolume {
  readonly folder: string
  /** Distinguishes the volume's directory from another directory at the same path. */
  readonly folderId: string
  /** Identifies the directory that contains all volumes, in the same way as `folderId`. */
  readonly rootId: string
  readonly hadFiles: boolean
  /**
   * The tasks that have already used their permission to create the volume. The managers can give a
   * task this permission, and the task may use it only once.
   */
  readonly tasks: readonly string[]
  /**
   * Present if no task has used the volume yet. Such a volume may be removed and recreated freely.
   */
  readonly unclaimed?: { readonly createdAtMs: number }
}

/** The current state of a volume's directory. */
export type DirectoryState =
  | {
      readonly type: 'seen'
      readonly directoryId: string
      readonly rootId: string
      readonly hasFiles: boolean
    }
  /** `isRemoved` means that the whole volume is missing, not only its data directory. */
  | { readonly type: 'absent'; readonly rootId: string; readonly isRemoved: boolean }
  /**
   * The container engine's directories are not visible to the agent, so the agent must rely on the
   * engine's list of volumes.
   */
  | { readonly type: 'hidden' }

export function isPresent(
  { hadFiles, folderId: directoryId }: KnownVolume,
  { isListed, observed }: { readonly isListed: boolean; readonly observed: DirectoryState },
): boolean {
  if (observed.type === 'hidden') return isListed
  if (observed.type === 'absent') return isListed && !hadFiles
  return observed.hasFiles || (isListed && (!hadFiles || observed.directoryId === directoryId))
}

/**
 * Reports whether the volume was removed without the agent's knowledge. Returns false if the
 * volume's disk is only unmounted.
 */
export function isRemoved({ rootId }: KnownVolume, observed: DirectoryState): boolean {
  return observed.type === 'absent' && observed.isRemoved && observed.rootId === rootId
}

/** Returns the updated record of an existing volume. */
export function updatedRecord(
  before: KnownVolume | undefined,
  directory: string,
  observed: DirectoryState,
): KnownVolume {
  const { hadFiles = false, tasks = [] } = before ?? {}
  if (observed.type !== 'seen')
    return { folder: directory, folderId: '', rootId: '', hadFiles, tasks }
  const { directoryId, rootId, hasFiles } = observed
  return { folder: directory, folderId: directoryId, rootId, hadFiles: hasFiles || hadFiles, tasks }
}

export async function inspectDirectory(directory: string): Promise<DirectoryState> {
  if (directory === '') return { type: 'hidden' }
  const root = dirname(dirname(directory))
  const rootId = await identify(root).catch(() => undefined)
  if (rootId === undefined) return { type: 'hidden' }
  try {
    const directoryId = await identify(directory)
    const opened = await opendir(directory)
    const first = await opened.read().finally(() => opened.close())
    return { type: 'seen', directoryId, rootId, hasFiles: first !== null }
  } catch (error) {
    if (!isAbsent(error)) return { type: 'hidden' }
    const hasEntry = await lstat(dirname(directory)).then(
      () => true,
      () => false,
    )
    return { type: 'absent', rootId, isRemoved: !hasEntry }
  }
}

/**
 * Returns the creation time of a directory, or undefined if it is inaccessible or the file system
 * does not record that time.
 */
export async function creationTimeOf(directory: string): Promise<number | undefined> {
  const birthtimeMs = await stat(directory).then(
    (stats) => stats.birthtimeMs,
    () => 0,
  )
  return birthtimeMs > 0 ? birthtimeMs : undefined
}

/**
 * Identifies a directory by inode number and creation time. The inode number changes when a disk is
 * mounted on the directory. The creation time is needed too, because a recreated directory may
 * reuse the old inode number.
 */
async function identify(directory: string): Promise<string> {
  const { ino, birthtimeMs } = await stat(directory)
  return `${ino}-${Math.trunc(birthtimeMs)}`
}
