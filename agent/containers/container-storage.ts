// Finds out where a container stores data outside named volumes, for the status of its task.

import { text } from '../../core/base/loose-json.ts'
import { isReplicaMount } from '../../core/object/volume/replica-volumes.ts'
import {
  type AnonymousVolume,
  cleanPath,
  isSystemPath,
  storagePathCharactersMax,
  storagePathsMax,
  type TaskStorage,
} from '../../core/object/volume/task-storage.ts'
import { mountEntries } from '../../net/linux/mount-points.ts'
import { type FileSystem, isShared } from '../base/local-data.ts'
import { accessPath } from '../base/path-process.ts'

const lookMsMax = 5_000
const knownMax = 4_096
/** The answers of `isLocalData` by container and path, because each one needs a child process. */
const known = new Map<string, boolean>()

/** Returns a container's storage, or undefined if there is nothing to report. */
export async function describeStorage(
  mounts: {
    readonly containerId: string
    /** The sources of the writable bind mounts. */
    readonly binds: readonly string[]
    readonly anonymous: readonly AnonymousVolume[]
    /** The container's labels and all its volumes, among which the replica volumes are found. */
    readonly labels?: Readonly<Record<string, unknown>>
    readonly volumes?: readonly { readonly name: string; readonly target: string }[]
  },
  readFileSystems: () => readonly FileSystem[] = () => mountEntries('self'),
): Promise<TaskStorage | undefined> {
  const fits = (path: string): boolean => path.length <= storagePathCharactersMax
  const sources = [...new Set(mounts.binds.map(cleanPath))].filter(
    (path) => fits(path) && !isSystemPath(path),
  )
  const fileSystems = sources.length === 0 ? [] : readFileSystems()
  const isLocal = await Promise.all(
    sources.map((path) => isLocalBind(mounts.containerId, path, fileSystems)),
  )
  // Both lists are sorted, because Docker lists a container's mounts in random order.
  const localBinds = sources
    .filter((_, at) => isLocal[at])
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

/** A path that does not respond counts as local, which keeps its task on this node. */
async function isLocalBind(
  id: string,
  path: string,
  fileSystems: readonly FileSystem[],
): Promise<boolean> {
  if (isShared(path, fileSystems)) return false
  const key = `${id} ${path}`
  try {
    const isLocal =
      known.get(key) ??
      (await accessPath('isLocalData', [path, fileSystems], { timeoutMs: lookMsMax }))
    if (known.size >= knownMax) known.clear()
    known.set(key, isLocal)
    return isLocal
  } catch {
    return true
  }
}
