// Chooses the place for the temporary databases of jobs (agent/volume/files/scratch.ts).

import { DatabaseSync } from 'node:sqlite'

/**
 * Makes all threads keep SQLite's temporary files in the directory, because /var/tmp and /tmp may be
 * in memory or read-only. Call this once, before any other thread uses SQLite.
 */
export function keepTemporaryFilesIn(directory: string): void {
  const database = new DatabaseSync(':memory:')
  try {
    database.exec(`PRAGMA temp_store_directory = '${directory.replaceAll("'", "''")}'`)
  } catch {
    // The directory is not writable, which the agent reports at its first write.
  } finally {
    database.close()
  }
}
