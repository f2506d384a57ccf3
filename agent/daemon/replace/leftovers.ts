// Removes the executables that upgrades leave beside the installed one, for `agent uninstall`.

import { existsSync, rmSync } from 'node:fs'
import { isExecutable } from '../../../net/base/assets.ts'
import { realDisk } from '../../storage/disk.ts'
import { extraFilesOf } from './executable-paths.ts'
import { loadRecord } from './trial-record.ts'

/** Returns the removed paths. The daemon must have stopped, and its state must still exist. */
export async function removeLeftovers(stateDirectory: string): Promise<readonly string[]> {
  // The daemon may have run another copy of the executable than this command does.
  const record = await loadRecord(realDisk, stateDirectory).catch(() => undefined)
  const installed = new Set([record?.installedPath, isExecutable() ? process.execPath : undefined])
  const found = [...installed]
    .flatMap((path) => (path === undefined ? [] : extraFilesOf(path)))
    .filter((path) => existsSync(path))
  for (const path of found) rmSync(path, { force: true })
  return found
}
