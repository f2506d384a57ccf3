// Writes files that are worthless after a reboot or can be recreated. Use agent/storage for files
// that must survive a power failure.

import { renameSync, writeFileSync } from 'node:fs'

/**
 * Replaces a file atomically but without syncing it, so the file may be empty after a power
 * failure.
 */
export function writeVolatile(path: string, text: string): void {
  writeFileSync(`${path}.new`, text, { mode: 0o600 })
  renameSync(`${path}.new`, path)
}
