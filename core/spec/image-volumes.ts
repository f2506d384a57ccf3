// Finds the VOLUME paths of an image whose data a service probably means to keep, but which are
// stored in anonymous volumes. Each task gets new anonymous volumes, so such data does not survive
// an update or a restart. Most other VOLUME paths are caches or are unused, and are not reported.

import { shellWord } from '../base/shell-word.ts'
import { similarNames } from '../base/similar.ts'
import { supports } from '../object/agent-capability.ts'
import type { Node } from '../object/node.ts'
import { type ContainerSpec, isJob, type Mount, type ServiceSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { isImpliedMount, replicaVolumeName } from '../object/volume/replica-volumes.ts'
import {
  cleanPath,
  enclosingMount,
  hiddenMount,
  isDataMount,
  isWithin,
} from '../object/volume/task-storage.ts'
import { isNodeVolume, isSoleWriter } from '../object/volume/volume.ts'

export type UnkeptVolume =
  /** The VOLUME path is below a data mount, and the anonymous volume hides that part of the mount. */
  | {
      readonly type: 'nested'
      readonly path: string
      readonly mount: Mount
      readonly relativePath: string
    }
  /** A data mount has a target that was probably meant to be the VOLUME path. */
  | { readonly type: 'misplaced'; readonly path: string; readonly mount: Mount }
  /** The VOLUME path has moved above a data mount, as in PostgreSQL 18, and has got a replica volume. */
  | { readonly type: 'moved'; readonly path: string; readonly mount: Mount }
  /** The VOLUME path is the data directory of a well-known database, and nothing is mounted there. */
  | { readonly type: 'unmounted'; readonly path: string }

/** Matches the VOLUME paths of the official images of common databases. */
export const databasePaths: RegExp =
  /^\/(var\/lib\/([^/]+\/data|postgresql|mysql|influxdb2?|cassandra|clickhouse)|data\/db|opt\/couchdb\/data)$/

/** Returns the paths among an image's VOLUME paths that the user should be told about. */
export function findUnkeptVolumes(
  container: ContainerSpec,
  volumePaths: readonly string[],
): readonly UnkeptVolume[] {
  const { mounts = [], env = [], command = [], args = [] } = container
  const dataMounts = mounts.filter(isDataMount)
  // A setting such as PGDATA=/srv/pg shows that the program is configured to use the mount.
  const words = [...env, ...command, ...args].flatMap((text) => text.split(/[\s="']+/))
  const isConfigured = ({ target }: Mount): boolean =>
    words.some((word) => word.startsWith('/') && isWithin(cleanPath(word), cleanPath(target)))
  return volumePaths.map(cleanPath).flatMap((path): readonly UnkeptVolume[] => {
    const hidden = hiddenMount(mounts, path)
    if (hidden !== undefined) return [{ type: 'nested', path, ...hidden }]
    if (enclosingMount(mounts, path) !== undefined) return []
    const mount = dataMounts.find((each) => !isConfigured(each) && isNearMiss(each, path))
    if (mount !== undefined) return [{ type: 'misplaced', path, mount }]
    const isUnmounted = databasePaths.test(path) && !dataMounts.some(isConfigured)
    return isUnmounted ? [{ type: 'unmounted', path }] : []
  })
}

/** A job with a database's image and no mount for its data is a client, such as a migration or a dump. */
export function deservesWarning({ type }: UnkeptVolume, { mode }: ServiceSpec): boolean {
  return type !== 'unmounted' || !isJob(mode)
}

/** Works like `findUnkeptVolumes` for a started task, and adds the names of the anonymous volumes. */
export function unkeptVolumesOf({
  spec,
  status,
}: Task): readonly (UnkeptVolume & { readonly name: string })[] {
  return (status.storage?.anonymous ?? []).flatMap(({ name, target }) =>
    findUnkeptVolumes(spec.container, [target]).map((unkept) => ({ ...unkept, name })),
  )
}

/** Finds the replica volumes that have taken the place of a volume that the service's file declares. */
export function movedVolumesOf(task: Task): ReturnType<typeof unkeptVolumesOf> {
  const { serviceName, spec, status } = task
  return (status.storage?.replicaPaths ?? []).flatMap((path) => {
    const mounts = (spec.container.mounts ?? []).filter(
      (mount) =>
        !isImpliedMount(serviceName, mount) &&
        [path, `${path}/data`].includes(cleanPath(mount.target)),
    )
    return findUnkeptVolumes({ ...spec.container, mounts }, [path])
      .filter((each) => each.type === 'misplaced')
      .map((each) => ({ ...each, type: 'moved', name: replicaVolumeName(task, path) }) as const)
  })
}

/**
 * Reports whether the mount's target is a variant of a database's directory, such as
 * /var/lib/postgres/data, or differs from a nested path only by a typo.
 */
function isNearMiss(mount: Mount, path: string): boolean {
  const target = cleanPath(mount.target)
  if (databasePaths.test(path) && /^\/(var\/lib\/.+|(data|db|pgdata)$)/.test(target)) return true
  // Short paths such as /data1 and /data2, and siblings such as /var/lib/app and /var/lib/app-logs,
  // are similar by design.
  const isComparable = path.lastIndexOf('/') > 0 && Math.abs(path.length - target.length) <= 2
  return isComparable && !isWithin(path, target) && similarNames(path, [target]).length > 0
}

/** The first version of Docker that can mount a subpath of a volume. */
const dockerMajorMin = 26

/**
 * Reports whether new containers on the node store a VOLUME path in the mount above it
 * (agent/containers/nested-volumes.ts).
 */
export function keepsNested({ description }: Node, mount: Mount): boolean {
  if (mount.type !== 'volume' || description === undefined) return false
  if (!supports({ description }, 'nested-volumes')) return false
  const { runtime, engine } = description
  if (runtime === 'embedded') return true
  return isPlainVolume(mount) && Number.parseInt(engine.version, 10) >= dockerMajorMin
}

/** Reports whether the node moves a task's data into the named volume when it replaces the task. */
export function isMovedOnRestart(node: Node | undefined, unkept: UnkeptVolume): boolean {
  if (node === undefined || unkept.type !== 'nested') return false
  return isPlainVolume(unkept.mount) && keepsNested(node, unkept.mount)
}

/**
 * Returns, by their paths, the named volumes that receive a database from the previous task's anonymous
 * volume if they are empty. Only a sole writer waits for that task to stop. At other paths, a new volume
 * gets the files of the image, as it does in Swarm.
 */
export function inheritingMounts(task: Task): ReadonlyMap<string, Mount> {
  const mounts = isSoleWriter(task) ? (task.spec.container.mounts ?? []) : []
  return new Map(
    mounts
      .filter((mount) => isDataMount(mount) && isPlainVolume(mount) && !mount.volume?.subpath)
      .map((mount) => [cleanPath(mount.target), mount] as const)
      .filter(([path]) => databasePaths.test(path)),
  )
}

function isPlainVolume(mount: Mount): boolean {
  return isNodeVolume(mount) && Object.keys(mount.volume?.driver?.options ?? {}).length === 0
}

/** Describes the problem as a clause that starts with a lower-case letter. */
export function describeUnkept(unkept: UnkeptVolume): string {
  const lead = `the image declares ${unkept.path} as a VOLUME, so its data is in an anonymous volume`
  const loss = 'and is lost whenever the task is replaced'
  if (unkept.type === 'unmounted') return `${lead} ${loss}`
  const { type, source, target } = unkept.mount
  const mount = `${type === 'bind' ? 'directory' : 'volume'} ${source}`
  if (unkept.type === 'moved')
    return `the image declares ${unkept.path} as a VOLUME, so its data is in a new volume, not in ${mount} (mounted at ${target})`
  return `${lead}, not in ${mount} (mounted at ${target}), ${loss}`
}

/** Returns the remedy as complete sentences. */
export function adviseUnkept(unkept: UnkeptVolume): string {
  const { path } = unkept
  const waive = `If the data is disposable, add the mount ${shellWord(`type=volume,dst=${path}`)}.`
  if (unkept.type === 'unmounted')
    return `To keep the data, mount a new named volume at ${path}. ${waive}`
  const { type, source = '' } = unkept.mount
  if (unkept.type === 'moved')
    return `To use ${source}, return to the earlier image. To continue without its data, remove that mount.`
  if (unkept.type === 'nested' && type === 'bind') {
    const directory = cleanPath(`${source}/${unkept.relativePath}`)
    const mount = shellWord(`type=bind,src=${directory},dst=${path}`)
    return `To keep future data, create ${directory} on the node and add the mount ${mount}. ${waive}`
  }
  return `To keep future data, mount ${source} at ${path} instead. ${waive}`
}
