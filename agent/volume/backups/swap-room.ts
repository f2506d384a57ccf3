// Handles restores into a volume that has its own disk. Its temporary and previous files are stored
// on another disk, so a swap must copy files in both directions.

import { CodedError } from '../../../core/base/error.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { mountPoints } from '../../../net/linux/mount-points.ts'
import { accessPath } from '../../base/path-process.ts'
import { spaceOf } from '../files/free-space.ts'
import { weighDirectory } from '../sync/rounds.ts'

export function isMountPoint(path: string): boolean {
  return mountPoints('self').includes(path)
}

/** Throws `disk-full` unless both disks have room, because a swap cannot be undone halfway. */
export async function checkSwapRoom(
  directory: string,
  staged: string,
  signal: AbortSignal,
  paths?: readonly string[],
): Promise<void> {
  const [own, other] = [
    await accessPath('describe', [directory]),
    await accessPath('describe', [staged]),
  ]
  if (own === undefined || (own.dev === other?.dev && !isMountPoint(directory))) return
  const oldBytes = await weighDirectory(directory, signal, paths)
  const needs = [
    [staged, oldBytes, 'previous'],
    [directory, (await weighDirectory(staged, signal)) - oldBytes, 'restored'],
  ] as const
  for (const [path, neededBytes, kind] of needs) {
    const { freeBytes, reserveBytes } = spaceOf(await accessPath('statfs', [path], { signal }))
    if (neededBytes === 0 || neededBytes <= freeBytes - reserveBytes) continue
    const text = `the ${kind} files do not fit on the disk of ${path}, which lacks ${formatBytes(neededBytes + reserveBytes - freeBytes)}; free space on that disk`
    throw new CodedError('disk-full', text)
  }
}

/** A new disk and the backup of an old disk may both have this directory. */
export async function yieldLostAndFound(directory: string, staged: string): Promise<void> {
  for (const each of [directory, staged]) {
    if ((await accessPath('describe', [`${each}/lost+found`])) === undefined) return
  }
  await accessPath('rmdir', [`${directory}/lost+found`])
}
