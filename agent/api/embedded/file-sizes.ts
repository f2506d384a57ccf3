// What files take on the disk, all that are in a folder together. Containers may be changing it while we
// look: each folder is opened from the one it is in, and none that a link has taken the place of.

import { constants, type Dirent } from 'node:fs'
import { lstat, open, readdir } from 'node:fs/promises'

const blockBytes = 512
const directoryFlags = constants.O_RDONLY | constants.O_DIRECTORY
/** Each is a descriptor while we are in it; real trees have some twenty. What is deeper counts nothing. */
const depthMax = 200

/** What has gone meanwhile counts nothing. */
export async function bytesUnder(path: string, depth = 0): Promise<number> {
  if (depth > depthMax) return 0
  // The first one is the host's.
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
