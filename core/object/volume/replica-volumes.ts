// Under Compose's rules, a volume without a name belongs to its replica and not to one task. Such a
// replica volume is an ordinary named volume, such as "shop_db.data.db.1". A Compose file can list
// one, and the VOLUME paths of the image imply the others:
//
//   1. The node, which has the image, mounts and reports them (agent/containers/replica-volumes.ts).
//   2. The leader adds these implied mounts to the service (core/control/replica-volumes.ts).
//   3. Each later spec of the service inherits them.

import { limits } from '../../base/limits.ts'
import { isJob, type Mount, type ServiceSpec, type TaskSpec } from '../service.ts'
import { hasComposeRules } from '../stack.ts'
import type { Task } from '../task.ts'
import { type AnonymousVolume, cleanPath } from './task-storage.ts'

/** Ends the name of a replica volume in a spec. */
export const slotSuffix = '.{{.Task.Slot}}'
/** A global service has a dot and a node's ID in place of `slotSuffix`. */
const suffixCharactersMax = 26

/** Reports whether the VOLUME paths of the service's image become replica volumes. */
export function keepsImageVolumes({ labels, mode }: ServiceSpec): boolean {
  return hasComposeRules(labels) && !isJob(mode)
}

/** Returns the name of the service's volumes at a path of the container, without the slot. */
export function replicaPrefix(serviceName: string, path: string): string {
  // A dot separates the parts of the path, and other characters are written as their codes.
  const word = cleanPath(path).replace(
    /[^a-z0-9_/]/gi,
    (each) => `-${each.charCodeAt(0).toString(16)}`,
  )
  return `${serviceName}${word.replaceAll('/', '.')}`
}

export function replicaVolumeName({ serviceName, slot, nodeId }: Task, path: string): string {
  return `${replicaPrefix(serviceName, path)}.${slot || nodeId}`
}

/** Returns the path for which a replica volume of the service is named, if the path is ASCII. */
export function replicaPathOf(serviceName: string, name: string): string | undefined {
  if (!name.startsWith(`${serviceName}.`)) return undefined
  const target = name
    .slice(serviceName.length, name.lastIndexOf('.'))
    .replaceAll('.', '/')
    .replace(/-([2-7][0-9a-f])/g, (_, code) => String.fromCharCode(Number.parseInt(code, 16)))
  return isReplicaMount(serviceName, { source: name, target }) ? target : undefined
}

type MountPoint = Pick<Mount, 'source' | 'target'>

/** Reports whether a replica volume is mounted. The slot may be a template or expanded. */
export function isReplicaMount(serviceName: string, { source = '', target }: MountPoint): boolean {
  const prefix = replicaPrefix(serviceName, target)
  const suffix = source.slice(prefix.length)
  return source.startsWith(prefix) && (suffix === slotSuffix || /^\.(\d+|\w{25})$/.test(suffix))
}

/** Reports whether Skep has added the mount. A mount from a Compose file has the stack's label. */
export function isImpliedMount(serviceName: string, mount: Mount): boolean {
  return mount.volume === undefined && isReplicaMount(serviceName, mount)
}

/** Returns the mounts to add for those of the VOLUME paths that the spec does not mount. */
export function impliedMounts(
  serviceName: string,
  { container }: TaskSpec,
  paths: readonly string[],
): readonly Mount[] {
  const taken = new Set(container.mounts?.map(({ target }) => cleanPath(target)))
  return [...new Set(paths.map(cleanPath))].flatMap((target): readonly Mount[] => {
    const prefix = replicaPrefix(serviceName, target)
    const isTooLong = prefix.length + suffixCharactersMax > limits.volumeNameCharactersMax
    // A node would expand braces in the target as a template.
    if (taken.has(target) || isTooLong || target === '/' || target.includes('{{')) return []
    return [{ type: 'volume', source: `${prefix}${slotSuffix}`, target }]
  })
}

export function withMounts(spec: TaskSpec, added: readonly Mount[]): TaskSpec {
  if (added.length === 0) return spec
  const mounts = [...(spec.container.mounts ?? []), ...added]
  return { ...spec, container: { ...spec.container, mounts } }
}

/** Returns the spec with a mount at each of the paths, if the service keeps its image's volumes. */
export function withImpliedMounts(spec: ServiceSpec, paths: readonly string[]): ServiceSpec {
  const added = keepsImageVolumes(spec) ? impliedMounts(spec.name, spec.task, paths) : []
  return added.length === 0 ? spec : { ...spec, task: withMounts(spec.task, added) }
}

/** Returns the paths at which the spec mounts replica volumes. */
export function replicaPaths(serviceName: string, { container }: TaskSpec): readonly string[] {
  return (container.mounts ?? [])
    .filter((mount) => isReplicaMount(serviceName, mount))
    .map(({ target }) => cleanPath(target))
}

/** Returns a started task's anonymous volumes, if its successor gets their data in replica volumes. */
export function unadoptedVolumes({ serviceName, spec, status }: Task): readonly AnonymousVolume[] {
  return (status.storage?.anonymous ?? []).filter(({ target }) =>
    replicaPaths(serviceName, spec).includes(target),
  )
}

/** Returns the name of the volume that the first replica gets for a mount's source. */
export function firstVolumeOf(source: string): string {
  return source.replace(slotSuffix, '.1')
}
