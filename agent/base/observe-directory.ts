// Looks at the directory that holds a volume's files, for core/object/volume/data-record.ts.

import { opendir, realpath, stat } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { codeOf } from '../../core/base/system-faults.ts'
import type { Observation } from '../../core/object/volume/data-record.ts'
import { fileSystemId } from '../../net/linux/file-metadata.ts'
import { mountEntries } from '../../net/linux/mount-points.ts'
import { findContainingMount } from './containing-mount.ts'

/** Never throws, but waits for as long as the file system does. */
export async function observeDirectory(given: string): Promise<Observation> {
  try {
    const path = await realpath(given)
    // Opening the directory comes first, because `stat` does not trigger an automount.
    const hasFiles = await hasEntries(path)
    const { ino, birthtimeMs } = await stat(path)
    const { point = '/', type = '' } = findContainingMount(path, mountEntries('self')) ?? {}
    const diskId = (birthtimeMs % 1000 === 0 && fileSystemId(Buffer.from(path))) || ''
    const directoryId = `${ino}-${Math.trunc(birthtimeMs)}`
    return {
      type: 'seen',
      path,
      hasFiles,
      mark: { directoryId, diskId, fileSystem: type, mountPoint: point },
    }
  } catch (error) {
    const code = codeOf(error)
    if (code === 'ENOTDIR') return { type: 'file' }
    // The engine may be able to mount a path that the agent may not read, and reports a bad path.
    if (['EACCES', 'EPERM', 'ELOOP', 'ENAMETOOLONG'].includes(code)) return { type: 'absent' }
    if (code !== 'ENOENT') return { type: 'unreadable' }
    const parent = await observeDirectory(dirname(given))
    return parent.type === 'seen' ? { type: 'absent', mountPoint: parent.mark.mountPoint } : parent
  }
}

/** `containsFile` gives up after this many directory entries. */
const entriesMax = 256

/**
 * Reports whether the path is a file or has one below it. Directories and hidden files do not count,
 * because an image, a skeleton or a checkout (.gitkeep) provides them before any program has run.
 */
export async function containsFile(path: string): Promise<boolean> {
  if (!(await stat(path)).isDirectory()) return true
  const directories = [path]
  let count = 0
  for (const directory of directories) {
    for await (const entry of await opendir(directory)) {
      if (entry.isFile() && !entry.name.startsWith('.')) return true
      if (++count > entriesMax) break
      if (entry.isDirectory()) directories.push(join(directory, entry.name))
    }
  }
  return false
}

async function hasEntries(path: string): Promise<boolean> {
  for await (const { name } of await opendir(path)) if (name !== 'lost+found') return true
  return false
}
