// Removes or sets aside the files of a manager that has become a worker. The steps are ordered so
// that the power can fail between any two of them:
//
//   1. `beginSettingAside` creates a directory, if the files must be kept.
//   2. The caller saves the node's identity without the manager role.
//   3. `releaseManagerFiles` moves the log and the keys into that directory, or removes them.
//   4. It removes `starts` last. A worker that still has this file repeats step 3.

import { exists } from '../base/async-files.ts'
import type { Disk } from './disk.ts'
import { forgetStarts } from './starts.ts'
import { markStateDirectory } from './state-directory.ts'

/** The start of the name of each directory that holds the files of a former manager. */
export const formerManagerPrefix = 'former-manager-'
const partialName = `${formerManagerPrefix}partial`
/** The keys are kept with the log, because the log cannot be decrypted without them. */
const names = ['raft', 'manager.key']

/** Records that the next call of `releaseManagerFiles` must keep the files. */
export async function beginSettingAside(disk: Disk, directory: string): Promise<void> {
  await disk.makeDirectory(`${directory}/${partialName}`)
  await disk.syncDirectory(directory)
}

/** Reports whether a worker's state directory still has files from its time as a manager. */
export async function hasManagerFiles(directory: string): Promise<boolean> {
  return (await exists(`${directory}/${partialName}`)) || (await exists(`${directory}/starts`))
}

/** Returns the directory to which the files were moved, or undefined if they were removed. */
export async function releaseManagerFiles(
  disk: Disk,
  directory: string,
): Promise<string | undefined> {
  const partial = `${directory}/${partialName}`
  const present = await disk.list(directory)
  const isKept = present.includes(partialName)
  for (const name of names.filter((each) => present.includes(each))) {
    if (isKept) await disk.rename(`${directory}/${name}`, `${partial}/${name}`)
    else await disk.remove(`${directory}/${name}`)
  }
  if (isKept) await disk.syncDirectory(partial)
  await disk.syncDirectory(directory)
  let number = 1
  while (present.includes(`${formerManagerPrefix}${number}`)) number++
  const aside = isKept ? `${directory}/${formerManagerPrefix}${number}` : undefined
  if (aside !== undefined) await disk.rename(partial, aside)
  await markStateDirectory(disk, { path: directory, level: 1 })
  await forgetStarts(disk, directory)
  return aside
}
