// Computes the disk usage of a directory tree. A container may change the tree during the walk, so
// each directory is opened relative to its parent and symbolic links are never followed.

import { constants, type Dirent } from 'node:fs'
import { lstat, open, readdir } from 'node:fs/promises'

const blockBytes = 512
const directoryFlags = constants.O_RDONLY | constants.O_DIRECTORY
/**
 * Each level holds a file descriptor open, so deeper files are not counted. Real trees have about
 * twenty levels.
 */
const depthMax = 200

/** Returns the bytes used under `path`. Files that disappear during the walk count as zero. */
export async function bytesUnder(path: string, depth = 0): Promise<number> {
  if (depth > depthMax) return 0
  // The top-level path belongs to the host, so it may be a symbolic link.
  const flags = depth === 0 ? directoryFlags : directoryFlags | constants.O_NOFOLLOW
  const directory = await open(path, flags).catch(() => undefined)
  if (directory === undefined) return 0
  try {
    const here = `/proc/self/fd/${directory.fd}`
    const entries = await readdir(here, { withFileTypes: true }).catch((): Dirent[] => [])
    let sum = 0
    for (const entry of entries) {
      const place = `${here}/${entry.name}`
      if (entry.isDirectory()) sum += await bytesUnder(place, depth + 1)
      else
        sum += await lstat(place).then(
          ({ blocks }) => blocks * blockBytes,
          () => 0,
        )
    }
    return sum
  } finally {
    await directory.close()
  }
}
