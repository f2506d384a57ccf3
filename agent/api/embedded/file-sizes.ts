// Computes the disk usage of a directory tree. A container can change the tree while it is being
// scanned. For example, a new symbolic link could lead the scan to files outside the tree. To
// prevent that, each directory is opened relative to its parent, and symbolic links are never
// followed.

import { constants } from 'node:fs'
import { lstat, open } from 'node:fs/promises'
import { listDirectory } from '../../base/large-directories.ts'

const blockBytes = 512
const directoryFlags = constants.O_RDONLY | constants.O_DIRECTORY
/**
 * The maximum directory depth to scan. Files that are nested more deeply are not counted. A limit
 * is needed because the scan keeps one file descriptor open for each level. Real trees have about
 * twenty levels.
 */
export const depthMax = 200

/** Returns the bytes used under `path`. Files that disappear during the walk count as zero. */
export async function bytesUnder(path: string | Buffer, depth = 0): Promise<number> {
  if (depth > depthMax) return 0
  // The top-level path is controlled by the host and not by a container, so a symbolic link there
  // is safe to follow.
  const flags = depth === 0 ? directoryFlags : directoryFlags | constants.O_NOFOLLOW
  const directory = await open(path, flags).catch(() => undefined)
  if (directory === undefined) return 0
  let sum = 0
  try {
    for await (const { path: place, isDirectory } of listDirectory(
      `/proc/self/fd/${directory.fd}`,
    )) {
      if (isDirectory) sum += await bytesUnder(place, depth + 1)
      else
        sum += await lstat(place).then(
          ({ blocks }) => blocks * blockBytes,
          () => 0,
        )
    }
  } catch {
    // The rest of the directory cannot be read.
  } finally {
    await directory.close()
  }
  return sum
}
