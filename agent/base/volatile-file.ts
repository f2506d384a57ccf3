// Writes files that are worthless after a reboot or can be recreated. Use agent/storage for files
// that must survive a power failure. The changes to one path take effect in the order of the calls.

import { rename, unlink, writeFile } from 'node:fs/promises'
import { codeOf } from '../../core/base/system-faults.ts'
import { createKeyedQueue } from '../../net/base/keyed-queue.ts'
import { timeWrite } from './stalls.ts'

const changes = createKeyedQueue()

/**
 * Replaces a file atomically but without syncing it, so the file may be empty after a power
 * failure.
 */
export function writeVolatile(path: string, text: string): Promise<void> {
  return changes.run(path, async () => {
    await timeWrite(writeFile(`${path}.new`, text, { mode: 0o600 }))
    await rename(`${path}.new`, path)
  })
}

/** Removes a file that does no harm if it stays, as it must on a read-only disk. */
export function removeIfPossible(path: string): Promise<void> {
  return changes
    .run(path, () => unlink(path))
    .catch((error: unknown) => {
      if (!['ENOENT', 'EROFS'].includes(codeOf(error))) throw error
    })
}

/** Resolves when all changes so far have been made or have failed. */
export const finishVolatileWrites: () => Promise<void> = changes.drain
