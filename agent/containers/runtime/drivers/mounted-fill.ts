// Fills an empty mounted volume with the files that the image has at the volume's mount point.
//
// A plain volume is filled in a private directory (../volume-fill.ts), but a mounted file system has
// no private place. Other containers and other machines may replace any of its directories with a
// symbolic link during the copy. Every entry is therefore created relative to an open directory,
// and no existing file is replaced or followed. The copy runs in a child process (../file-jobs.ts).

import { constants, createReadStream, type Stats } from 'node:fs'
import { type FileHandle, lchown, mkdir, open, readlink, symlink, unlink } from 'node:fs/promises'
import { codeOf } from '../../../../core/base/system-faults.ts'
import { entriesIn, type ImageEntry } from '../../images/image-files.ts'

const directoryFlags = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW

/** Copies the entries of the image's directory that `path` lacks. Throws node:fs errors. */
export async function copyMissing(source: ImageEntry, path: string): Promise<void> {
  const directory = await open(path, directoryFlags)
  try {
    for await (const [name, entry] of entriesIn(source.places)) {
      const target = `/proc/self/fd/${directory.fd}/${name}`
      await copyEntry(entry, target).catch(ignoring('EEXIST'))
    }
    await copyAttributes(source.stat, directory)
    await directory.sync().catch(ignoring('EINVAL'))
  } finally {
    await directory.close()
  }
}

/** Copies a file, directory or link. Devices and other special files are skipped. */
async function copyEntry(entry: ImageEntry, target: string): Promise<void> {
  const { stat, places } = entry
  const source = places[0] ?? ''
  if (stat.isDirectory()) {
    await mkdir(target).catch(ignoring('EEXIST'))
    await copyMissing(entry, target)
  } else if (stat.isSymbolicLink()) {
    await symlink(await readlink(source), target)
    await lchown(target, stat.uid, stat.gid).catch(ignoringRefusal)
  } else if (stat.isFile()) {
    const file = await open(target, 'wx', 0o600)
    try {
      for await (const bytes of createReadStream(source)) await file.writeFile(bytes)
      await file.sync()
      await copyAttributes(stat, file)
    } catch (error) {
      await unlink(target).catch(() => undefined)
      throw error
    } finally {
      await file.close()
    }
  }
}

async function copyAttributes(stat: Stats, target: FileHandle): Promise<void> {
  await target.chown(stat.uid, stat.gid).catch(ignoringRefusal)
  await target.chmod(stat.mode & 0o7777).catch(ignoringRefusal)
  await target.utimes(stat.atime, stat.mtime).catch(ignoringRefusal)
}

/** An NFS export with root_squash and many SMB shares do not let a client change attributes. */
const ignoringRefusal = ignoring('EPERM', 'EACCES', 'ENOTSUP', 'EINVAL')

function ignoring(...codes: readonly string[]): (error: unknown) => void {
  return (error) => {
    if (!codes.includes(codeOf(error))) throw error
  }
}
