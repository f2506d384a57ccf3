// Moves and removes the contents of a directory that no container writes to. The directory itself
// stays, because it may be a mount point and because its inode identifies the volume's disk.

import { lstatSync } from 'node:fs'
import { chmod, chown, readdir, rename, rm, stat } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { dayMs } from '../../../core/base/time.ts'
import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { readXattrs, replaceXattrs } from '../../../net/linux/file-metadata.ts'
import { mountPoints } from '../../../net/linux/mount-points.ts'
import { runProgram } from '../../base/child.ts'
import { realDisk } from '../../storage/disk.ts'
import { isPortableXattr } from '../files/tree-entry.ts'
import { weighDirectory } from '../sync/rounds.ts'
import { spaceOf } from '../sync/state-files.ts'

/** Moves all entries, and copies the directory's own metadata. It can be repeated after a crash. */
export async function moveEntries(from: string, to: string): Promise<void> {
  const { uid, gid, mode } = await stat(from)
  const names = await entriesOf(from)
  const isRenamed = await renameAll(names, { from, to })
  if (!isRenamed) {
    await checkRoom(from, to)
    for (const command of [
      ['cp', '-a', `${from}/.`, to],
      ['sync', '-f', to],
    ] as const) {
      const { failure } = await runProgram(command, { input: '', timeoutMs: dayMs })
      if (failure === undefined) continue
      const text = `cannot copy ${from} to ${to}, which is on another file system: ${command[0]} ${failure}; check the free space there`
      throw new CodedError('failed-precondition', text)
    }
    await removeEntries(from)
  }
  await chown(to, uid, gid)
  replaceXattrs(Buffer.from(to), readXattrs(Buffer.from(from), isPortableXattr), isPortableXattr)
  await chmod(to, mode & 0o7777)
  for (const directory of [to, from]) await realDisk.syncDirectory(directory)
}

/** The other file system may be a small system disk, which a large volume must not fill. */
async function checkRoom(from: string, to: string): Promise<void> {
  const { signal } = new AbortController()
  // The files of an interrupted attempt are overwritten.
  const neededBytes = (await weighDirectory(from, signal)) - (await weighDirectory(to, signal))
  const { freeBytes, reserveBytes } = spaceOf(to)
  if (neededBytes <= Math.max(0, freeBytes - reserveBytes)) return
  const text = `cannot move ${formatBytes(neededBytes)} from ${from} to ${to}, whose disk has ${formatBytes(freeBytes)} free and must keep ${formatBytes(reserveBytes)} free; free space on that disk`
  throw new CodedError('failed-precondition', text)
}

/** Removes all entries. Symbolic links are not followed. */
export async function removeEntries(directory: string): Promise<void> {
  for (const name of await entriesOf(directory)) {
    await rm(pathOf(directory, name), { recursive: true, force: true })
  }
  await realDisk.syncDirectory(directory)
}

/** Returns false if the directories are on different file systems. No entry is ever replaced. */
async function renameAll(
  names: readonly Buffer[],
  { from, to }: { readonly from: string; readonly to: string },
): Promise<boolean> {
  const mountOf = (path: string): string | undefined =>
    mountPoints('self')
      .filter((point) => isWithin(path, point))
      .sort()
      .at(-1)
  if (mountOf(from) !== mountOf(to)) return false
  for (const name of names) {
    if (lstatSync(pathOf(to, name), { throwIfNoEntry: false }) !== undefined) {
      const text = `cannot move ${name} from ${from}, because ${to} has a file with that name; move or remove one of the files`
      throw new CodedError('conflict', text)
    }
    try {
      await rename(pathOf(from, name), pathOf(to, name))
    } catch (error) {
      // Subvolumes and project quotas can separate two directories of one mount.
      if (codeOf(error) === 'EXDEV') return false
      throw error
    }
  }
  return true
}

/** Lists the entries. Throws `conflict` if another file system is mounted below the directory. */
async function entriesOf(directory: string): Promise<readonly Buffer[]> {
  const mounted = mountPoints('self').find((point) => point.startsWith(`${directory}/`))
  if (mounted === undefined) return await readdir(directory, 'buffer')
  const text = `cannot move or remove the files in ${directory}, because another file system is mounted at ${mounted}; unmount it`
  throw new CodedError('conflict', text)
}

function pathOf(directory: string, name: Buffer): Buffer {
  return Buffer.concat([Buffer.from(`${directory}/`), name])
}
