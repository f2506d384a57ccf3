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
    const isSpread = places.filter(({ slots }) => slots.length > 0).length > 1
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
