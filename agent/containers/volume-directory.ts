// The folder of a named volume: what is remembered of it, and how it is found now. A disk that is not mounted leaves
// an empty folder in its place, or none; that is told by inode numbers and times of birth.

import { lstat, opendir, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { isAbsent } from '../storage/disk.ts'

/** What is remembered of a volume. */
export interface KnownVolume {
  readonly folder: string
  /** Tells that folder from another one at the same place. */
  readonly folderId: string
  /** The same of the one that holds all volumes. */
  readonly rootId: string
  readonly hadFiles: boolean
  /** Tasks that had leave to make it, and have used that. */
  readonly tasks: readonly string[]
  /** No task has had it yet. Then it may be removed and made anew, and nobody asks why. */
  readonly unclaimed?: { readonly createdAtMs: number }
}

/** How a folder is found now. */
export type DirectoryState =
  | {
      readonly type: 'seen'
      readonly directoryId: string
      readonly rootId: string
      readonly hasFiles: boolean
    }
  /** `isRemoved`: the whole volume is, not only what is mounted there. */
  | { readonly type: 'absent'; readonly rootId: string; readonly isRemoved: boolean }
  /** The engine's folders are not to be seen from here: its list is all there is. */
  | { readonly type: 'hidden' }

export function isThere(
  { hadFiles, folderId: directoryId }: KnownVolume,
  { isListed, observed }: { readonly isListed: boolean; readonly observed: DirectoryState },
): boolean {
  if (observed.type === 'hidden') return isListed
  if (observed.type === 'absent') return isListed && !hadFiles
  return observed.hasFiles || (isListed && (!hadFiles || observed.directoryId === directoryId))
}

/** True for one that is not on a disk that is away: somebody has removed it behind the agent. */
export function isRemoved({ rootId }: KnownVolume, observed: DirectoryState): boolean {
  return observed.type === 'absent' && observed.isRemoved && observed.rootId === rootId
}

/** What to remember of a volume that is there. */
export function recall(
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

export async function lookAt(directory: string): Promise<DirectoryState> {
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

/** When the folder was made, for this file system; undefined: it cannot be seen, or does not know. */
export async function birthOf(directory: string): Promise<number | undefined> {
  const birthtimeMs = await stat(directory).then(
    (stats) => stats.birthtimeMs,
    () => 0,
  )
  return birthtimeMs > 0 ? birthtimeMs : undefined
}

/** A disk that is mounted there has a root of its own; a folder that is made anew may have the old number. */
async function identify(directory: string): Promise<string> {
  const { ino, birthtimeMs } = await stat(directory)
  return `${ino}-${Math.trunc(birthtimeMs)}`
}
