// Checks whether a path on the host holds data that only this machine has. path-operations.ts runs
// this check in a child process.

import { lstat, readlink } from 'node:fs/promises'
import { cleanPath, isSystemPath } from '../../core/object/volume/task-storage.ts'
import type { MountEntry } from '../../net/linux/mount-points.ts'
import { findContainingMount } from './containing-mount.ts'

export type FileSystem = Pick<MountEntry, 'point' | 'type'>

/** Matches the types of file systems that several machines can mount at the same time. */
const sharedTypes =
  /^(fuse\.)?(nfs|cifs|smb|ceph|gluster|sshfs|9p|virtiofs|vboxsf|afs|lustre|gfs2|ocfs2|gpfs|beegfs|orangefs|pvfs2|autofs|davfs|rclone|s3fs|gcsfuse|juicefs|seaweedfs|mfs|moosefs|lizardfs)/
/** The kernel's limit on the symbolic links in one path. */
const linksMax = 40

/**
 * Reports whether the path leads to a directory or a regular file that only this machine has. The
 * path is resolved one component at a time and never inside a network file system, because such a
 * call blocks while the server is unreachable.
 */
export async function isLocalData(
  path: string,
  fileSystems: readonly FileSystem[],
  linkCount = 0,
): Promise<boolean> {
  if (linkCount > linksMax || isSystemPath(path)) return false
  if (isShared(path, fileSystems)) return false
  try {
    for (let end = 0; end < path.length; ) {
      const parent = path.slice(0, end)
      end = `${path}/`.indexOf('/', end + 1)
      const place = path.slice(0, end)
      if (isShared(place, fileSystems)) continue
      const found = await lstat(place)
      if (found.isSymbolicLink()) {
        const link = await readlink(place)
        const next = `${link.startsWith('/') ? '' : parent}/${link}${path.slice(end)}`
        return await isLocalData(cleanPath(next), fileSystems, linkCount + 1)
      }
      if (!found.isDirectory() && !found.isFile()) return false
    }
  } catch {
    // The container has mounted the path, although the agent cannot see it.
  }
  return true
}

/** Reports whether the path itself is on a network file system, without following links. */
export function isShared(path: string, fileSystems: readonly FileSystem[]): boolean {
  return sharedTypes.test(findContainingMount(path, fileSystems)?.type ?? '')
}
