// Writes files that are worthless after a reboot or can be recreated. Use agent/storage for files
// that must survive a power failure.

import { renameSync, unlinkSync, writeFileSync } from 'node:fs'
import { codeOf } from '../../core/base/system-faults.ts'

/**
 * Replaces a file atomically but without syncing it, so the file may be empty after a power
 * failure.
 */
export function writeVolatile(path: string, text: string): void {
  writeFileSync(`${path}.new`, text, { mode: 0o600 })
  renameSync(`${path}.new`, path)
}

/** Removes a file that does no harm if it stays, as it must on a read-only disk. */
export function removeIfPossible(path: string): void {
  try {
    unlinkSync(path)
  } catch (error) {
    if (!['ENOENT', 'EROFS'].includes(codeOf(error))) throw error
  }
}
