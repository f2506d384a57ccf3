// Finds out where a container stores data outside named volumes, for the status of its task.

import { lstatSync, readlinkSync } from 'node:fs'
import { text } from '../../core/base/loose-json.ts'
import { isReplicaMount } from '../../core/object/volume/replica-volumes.ts'
import {
  type AnonymousVolume,
  cleanPath,
  isSystemPath,
  isWithin,
  storagePathCharactersMax,
  storagePathsMax,
  type TaskStorage,
} from '../../core/object/volume/task-storage.ts'
import { type MountEntry, mountEntries } from '../../net/linux/mount-points.ts'

type FileSystem = Pick<MountEntry, 'point' | 'type'>

/** Matches the types of file systems that several machines can mount at the same time. */
const sharedTypes =
  /^(fuse\.)?(nfs|cifs|smb|ceph|gluster|sshfs|9p|virtiofs|vboxsf|afs|lustre|gfs2|ocfs2|gpfs|beegfs|orangefs|pvfs2|autofs|davfs|rclone|s3fs|gcsfuse|juicefs|seaweedfs|mfs|moosefs|lizardfs)/
/** The kernel's limit on the symbolic links in one path. */
const linksMax = 40

/** Returns a container's storage, or undefined if there is nothing to report. */
export function describeStorage(
  mounts: {
    /** The sources of the writable bind mounts. */
    readonly binds: readonly string[]
    readonly anonymous: readonly AnonymousVolume[]
    /** The container's labels and all its volumes, among which the replica volumes are found. */
    readonly labels?: Readonly<Record<string, unknown>>
    readonly volumes?: readonly { readonly name: string; readonly target: string }[]
  },
  readFileSystems: () => readonly FileSystem[] = () => mountEntries('self'),
): TaskStorage | undefined {
  const fits = (path: string): boolean => path.length <= storagePathCharactersMax
  const sources = [...new Set(mounts.binds.map(cleanPath))].filter(
    (path) => fits(path) && !isSystemPath(path),
  )
  const fileSystems = sources.length === 0 ? [] : readFileSystems()
  // Both lists are sorted, because Docker lists a container's mounts in random order.
  const localBinds = sources
    .filter((path) => isLocalData(path, fileSystems))
    .sort()
    .slice(0, storagePathsMax)
  const anonymous = mounts.anonymous
    .map(({ name, target }) => ({ name, target: cleanPath(target) }))
    .filter(({ target }) => fits(target))
    .sort((a, b) => (a.target < b.target ? -1 : 1))
    .slice(0, storagePathsMax)
  const serviceName = text(mounts.labels?.['com.docker.swarm.service.name'])
  const replicaPaths = (mounts.volumes ?? [])
    .filter(({ name, target }) => isReplicaMount(serviceName, { source: name, target }))
    .map(({ target }) => cleanPath(target))
    .sort()
    .slice(0, storagePathsMax)
  if (replicaPaths.length > 0) return { localBinds, anonymous, replicaPaths }
  return localBinds.length + anonymous.length === 0 ? undefined : { localBinds, anonymous }
}

/**
 * Reports whether the path leads to a directory or a regular file that only this machine has. The
 * path is resolved one component at a time and never inside a network file system, because such a
 * call blocks while the server is unreachable.
 */
function isLocalData(path: string, fileSystems: readonly FileSystem[], linkCount = 0): boolean {
  if (linkCount > linksMax || isSystemPath(path)) return false
  const typeAt = (place: string): string =>
    fileSystems
      .filter(({ point }) => isWithin(place, point))
      .reduce((best, each) => (each.point.length >= best.point.length ? each : best), {
        point: '',
        type: '',
      }).type
  if (sharedTypes.test(typeAt(path))) return false
  try {
    for (let end = 0; end < path.length; ) {
      const parent = path.slice(0, end)
      end = `${path}/`.indexOf('/', end + 1)
      const place = path.slice(0, end)
      if (sharedTypes.test(typeAt(place))) continue
      const found = lstatSync(place)
      if (found.isSymbolicLink()) {
        const link = readlinkSync(place)
        const next = `${link.startsWith('/') ? '' : parent}/${link}${path.slice(end)}`
        return isLocalData(cleanPath(next), fileSystems, linkCount + 1)
      }
      if (!found.isDirectory() && !found.isFile()) return false
    }
  } catch {
    // The container has mounted the path, although the agent cannot see it.
  }
  return true
}
