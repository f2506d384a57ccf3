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
export type Sight =
  | {
      readonly type: 'seen'
      readonly folderId: string
      readonly rootId: string
      readonly hasFiles: boolean
    }
  /** `isRemoved`: the whole volume is, not only what is mounted there. */
  | { readonly type: 'absent'; readonly rootId: string; readonly isRemoved: boolean }
  /** The engine's folders are not to be seen from here: its list is all there is. */
  | { readonly type: 'hidden' }

export function isThere(
  { hadFiles, folderId }: KnownVolume,
  { isListed, sight }: { readonly isListed: boolean; readonly sight: Sight },
): boolean {
  if (sight.type === 'hidden') return isListed
  if (sight.type === 'absent') return isListed && !hadFiles
  return sight.hasFiles || (isListed && (!hadFiles || sight.folderId === folderId))
}

/** True for one that is not on a disk that is away: somebody has removed it behind the agent. */
export function isRemoved({ rootId }: KnownVolume, sight: Sight): boolean {
  return sight.type === 'absent' && sight.isRemoved && sight.rootId === rootId
}

/** What to remember of a volume that is there. */
export function recall(before: KnownVolume | undefined, folder: string, sight: Sight): KnownVolume {
  const { hadFiles = false, tasks = [] } = before ?? {}
  if (sight.type !== 'seen') return { folder, folderId: '', rootId: '', hadFiles, tasks }
  const { folderId, rootId, hasFiles } = sight
  return { folder, folderId, rootId, hadFiles: hasFiles || hadFiles, tasks }
}

export async function lookAt(folder: string): Promise<Sight> {
  if (folder === '') return { type: 'hidden' }
  const root = dirname(dirname(folder))
  const rootId = await identify(root).catch(() => undefined)
  if (rootId === undefined) return { type: 'hidden' }
  try {
    const folderId = await identify(folder)
    const opened = await opendir(folder)
    const first = await opened.read().finally(() => opened.close())
    return { type: 'seen', folderId, rootId, hasFiles: first !== null }
  } catch (error) {
    if (!isAbsent(error)) return { type: 'hidden' }
    const hasEntry = await lstat(dirname(folder)).then(
      () => true,
      () => false,
    )
    return { type: 'absent', rootId, isRemoved: !hasEntry }
  }
}

/** When the folder was made, for this file system; undefined: it cannot be seen, or does not know. */
export async function birthOf(folder: string): Promise<number | undefined> {
  const birthtimeMs = await stat(folder).then(
    (stats) => stats.birthtimeMs,
    () => 0,
  )
  return birthtimeMs > 0 ? birthtimeMs : undefined
}

/** A disk that is mounted there has a root of its own; a folder that is made anew may have the old number. */
async function identify(folder: string): Promise<string> {
  const { ino, birthtimeMs } = await stat(folder)
  return `${ino}-${Math.trunc(birthtimeMs)}`
}
