// Moves and removes the contents of a directory that no container writes to. The directory itself
// stays, because it may be a mount point and because its inode identifies the volume's disk.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { dayMs } from '../../../core/base/time.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { accessPath } from '../../base/path-process.ts'
import { spaceOf } from '../files/free-space.ts'
import { runTransfer } from '../files/transfers.ts'
import { weighDirectory } from '../sync/rounds.ts'

/** A large directory on a slow disk may take hours. */
const patience = { timeoutMs: dayMs }

/** Moves all entries, and copies the directory's own metadata. It can be repeated after a crash. */
export async function moveEntries(from: string, to: string): Promise<void> {
  if (!(await accessPath('renameAll', [from, to], patience))) {
    await checkRoom(from, to)
    await runTransfer({ type: 'overwrite', from, to }, new AbortController().signal).catch(
      (error: unknown) => {
        const text = `cannot copy ${from} to ${to}, which is on another file system: ${reasonOf(error)}; check the free space there`
        throw new CodedError('failed-precondition', text)
      },
    )
    await removeEntries(from)
  }
  await accessPath('copyMetadata', [to, from], patience)
}

/** The other file system may be a small system disk, which a large volume must not fill. */
async function checkRoom(from: string, to: string): Promise<void> {
  const { signal } = new AbortController()
  // The files of an interrupted attempt are overwritten.
  const neededBytes = (await weighDirectory(from, signal)) - (await weighDirectory(to, signal))
  const { freeBytes, reserveBytes } = spaceOf(await accessPath('statfs', [to]))
  if (neededBytes <= Math.max(0, freeBytes - reserveBytes)) return
  const text = `cannot move ${formatBytes(neededBytes)} from ${from} to ${to}, whose disk has ${formatBytes(freeBytes)} free and must keep ${formatBytes(reserveBytes)} free; free space on that disk`
  throw new CodedError('failed-precondition', text)
}

/** Removes all entries. Symbolic links are not followed. */
export async function removeEntries(directory: string): Promise<void> {
  await accessPath('emptyDirectory', [directory], patience)
}
