// Recognizes a disk that refuses all writes, which is how the kernel reacts to a worn-out card.

import { mountEntries } from '../../net/linux/mount-points.ts'
import { findContainingMount } from './containing-mount.ts'
import { realpathSync } from './startup-files.ts'

/**
 * Returns the mount point of the first directory whose whole file system is read-only. A read-only
 * bind mount does not count, because the engine may see the directory through another mount.
 */
export function findReadOnly(directories: readonly string[]): string | undefined {
  const mounts = mountEntries('self')
  return directories
    .map(resolved)
    .map((path) => findContainingMount(path, mounts))
    .find((mount) => mount?.isFileSystemReadOnly)?.point
}

const realPaths = new Map<string, string>()

/** Resolves each directory once, so that later checks do not touch the disk. */
function resolved(directory: string): string {
  let path = realPaths.get(directory)
  try {
    path ??= realpathSync(directory)
  } catch {
    // The engine may not have created its directory yet.
    path = directory
  }
  realPaths.set(directory, path)
  return path
}
