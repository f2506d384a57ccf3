// Finds out which volumes and pinned directories the replicas of a service have in common. The
// warnings of commands and the previews of the web UI both use the result.

import type { ServiceSpec } from '../object/service.ts'
import { cleanPath } from '../object/volume/task-storage.ts'
import { isNodeVolume, isPinned, sharedVolumesLabel } from '../object/volume/volume.ts'
import type { View } from './view.ts'

export interface ReplicaSharing {
  /** A volume that all replicas use, which keeps them on one node. */
  readonly common: string | undefined
  /** A volume to which the replicas of one node would all write, although no label allows that. */
  readonly contested: string | undefined
  /** True if a replica may have data that the other replicas do not mount. */
  readonly hasOwnData: boolean
}

/** The result does not depend on the current number of replicas. */
export function replicaSharingOf(view: View, { labels, task }: ServiceSpec): ReplicaSharing {
  const volumes = (task.container.mounts ?? []).flatMap((mount) => {
    const { source = '', readOnly = false } = mount
    const isDirectory = isPinned(mount, labels)
    if (!isDirectory && !isNodeVolume(mount)) return []
    const name = isDirectory ? cleanPath(source) : source
    const { isRemote = false, places = [] } = view.get('volume', name) ?? {}
    // Replicas prefer a volume that is written to, then one that was used, and then any other.
    const ranks = places.map(({ slots, isUnclaimed }) =>
      slots.length > 0 ? 0 : isUnclaimed ? 2 : 1,
    )
    const best = Math.min(...ranks)
    const isSpread = ranks.filter((rank) => rank === best).length > 1
    const isPerTask = /\{\{[^}]*\.Task/.test(source)
    const isCommon = !isPerTask && !isSpread && !/\{\{[^}]*\.Node/.test(source)
    return isRemote ? [] : { name, isCommon, isContested: !isPerTask && !readOnly }
  })
  const isSafe = labels[sharedVolumesLabel] === 'true' || task.placement?.maxReplicas === 1
  return {
    common: volumes.find(({ isCommon }) => isCommon)?.name,
    contested: isSafe ? undefined : volumes.find(({ isContested }) => isContested)?.name,
    hasOwnData: volumes.some(({ isCommon }) => !isCommon),
  }
}

/**
 * Reports whether the service, and each other replicated service that mounts the volume, has a replica for each
 * of `count` nodes. Otherwise, some of these nodes may have outdated data, and only the user knows which. The
 * same is true if the name comes from a template, because the volume may then belong to one replica.
 */
export function canSpread(
  own: ServiceSpec | undefined,
  services: readonly { readonly spec: ServiceSpec }[],
  { name, count }: { readonly name: string; readonly count: number },
): boolean {
  const isUser = ({ task }: ServiceSpec): boolean =>
    task.container.mounts?.some(({ source }) => source === name) === true
  const isShort = ({ mode }: ServiceSpec): boolean =>
    mode.type === 'replicated' && mode.replicas > 0 && mode.replicas < count
  return (
    own?.mode.type === 'replicated' &&
    isUser(own) &&
    !services.some(({ spec }) => isUser(spec) && isShort(spec))
  )
}
