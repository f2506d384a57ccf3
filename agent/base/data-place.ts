// Identifies a directory or file by its place, which is its file system and its current path within
// that file system. All symbolic links and bind mounts that lead to a directory yield the same place.
//
// The kernel lists the place of each mount in /proc/PID/mountinfo, and follows renames there. Unlike
// an inode number, the place of a running container's mount can thus be read without a record of the
// container's start, and without waiting for a disk or file server. Places change, so never store one.

import { realpath } from 'node:fs/promises'
import { basename, dirname, join, relative } from 'node:path'
import { codeOf } from '../../core/base/system-faults.ts'
import { cleanPath } from '../../core/object/volume/task-storage.ts'
import { type MountEntry, mountEntries } from '../../net/linux/mount-points.ts'
import { findContainingMount } from './containing-mount.ts'

/** Returns the place that a host path has, or would have if it were created. This call may block. */
export async function placeOfPath(given: string): Promise<string | undefined> {
  const path = await resolve(given)
  const mount = findContainingMount(path, mountEntries('self'))
  return mount && `${mount.device} ${join(mount.root, relative(mount.point, path))}`
}

async function resolve(path: string): Promise<string> {
  try {
    return await realpath(path)
  } catch (error) {
    if (codeOf(error) !== 'ENOENT') throw error
    return join(await resolve(dirname(path)), basename(path))
  }
}

/** Returns a function that finds the place of the data that a process has mounted at a path. */
export function mountedPlaces(pid: number): (target: string) => string | undefined {
  const byName = Map.groupBy(readMounts(pid), ({ point }) => basename(point))
  return (target) => {
    const path = cleanPath(target)
    const similar = byName.get(basename(path)) ?? []
    // A link in the image, such as /var/run, moves the mount to another parent directory.
    const only = similar.length === 1 ? similar[0] : undefined
    const mount = similar.findLast(({ point }) => point === path) ?? only
    return mount && `${mount.device} ${mount.root}`
  }
}

function readMounts(pid: number): readonly MountEntry[] {
  try {
    return mountEntries(pid)
  } catch {
    // The process has exited, or belongs to another PID namespace.
    return []
  }
}
