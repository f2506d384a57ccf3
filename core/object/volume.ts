// Volume: a named folder that outlives the tasks that use it, and the nodes on which it lies. It is written
// down in the entry that gives a task its node, so that the next task of that slot finds the same disk.

import type { NodeId, VolumeId } from '../base/id.ts'
import type { Labels, Meta } from './meta.ts'
import type { Mount, TaskSpec } from './service.ts'

/** Label of a service: with `true` an old and a new task may write to its volumes at a time, during an update. */
export const sharedVolumesLabel = 'skep.volume.shared'

/** How engines call a volume that nobody has named. */
export const unnamedPattern = /^[0-9a-f]{64}$/

export interface VolumePlace {
  readonly nodeId: NodeId
  /** The slots that write there, by name ("shop_pg.1"): a stack that is deployed again finds its own. */
  readonly slots: readonly string[]
  /** The node has said that it is there. Before that it may have been made, or not. */
  readonly isMade?: boolean
  /** No task has had it there: somebody has made it, or it is older than the cluster. */
  readonly isUnclaimed?: boolean
  /** As the node has said it: the disk is known by it when it comes back with another node. */
  readonly createdAtMs?: number
}

export interface Volume extends Meta<VolumeId> {
  readonly kind: 'volume'
  /** Unique, and also its id. */
  readonly name: string
  readonly places: readonly VolumePlace[]
  /** A node has said that its files are no node's own: its tasks go anywhere. */
  readonly isRemote?: boolean
}

/** True if the one has come from the other: two nodes make no volume of a name at the same time. */
export function isSameDisk(
  { createdAtMs }: Pick<VolumePlace, 'createdAtMs'>,
  other: Pick<VolumePlace, 'createdAtMs'>,
): boolean {
  return createdAtMs !== undefined && createdAtMs === other.createdAtMs
}

/** What a node says of its named volumes, all that it has. */
export interface NodeVolumes {
  /** Those whose files lie on this node, also while their disk is missing. */
  readonly names: readonly string[]
  /** Those of them that can be seen now; absent: an older agent, which does not tell them apart. */
  readonly present?: readonly PresentVolume[]
  /** Those of another driver than `local`, and `local` ones of a file system of the network, or of memory. */
  readonly remote?: readonly string[]
}

export interface PresentVolume {
  readonly name: string
  /** By the clock of the node that has made it, with fractions; absent: not to be found out. */
  readonly createdAtMs?: number
}

/** A volume that a task has on its node, its name with all templates filled in. */
export interface TaskVolume {
  readonly name: string
  /** The node may make it, empty. Without this leave the task waits until it is there. */
  readonly isNew: boolean
  readonly isReadOnly?: boolean
}

/** True if a task made from it has volumes that stay on its node. */
export function hasVolumes({ container }: TaskSpec): boolean {
  return container.mounts?.some(isNodeVolume) ?? false
}

/** True if no second container may run beside it that writes to the same volumes: a database would not survive. */
export function isSoleWriter(of: {
  readonly spec: TaskSpec
  readonly serviceLabels: Labels
}): boolean {
  if (of.serviceLabels[sharedVolumesLabel] === 'true') return false
  const { mounts = [] } = of.spec.container
  return mounts.some((mount) => isNodeVolume(mount) && mount.readOnly !== true)
}

/** True for a volume with a name whose files lie on one node. */
export function isNodeVolume({ type, source = '', volume }: Mount): boolean {
  if (type !== 'volume' || source === '') return false
  const { name = '', options = {} } = volume?.driver ?? {}
  return !isRemoteVolume({ driver: name || 'local', options })
}

/** File systems that every node reaches, or that hold nothing for long. */
const remoteTypes = /^(fuse\.)?(nfs|cifs|smb|ceph|glusterfs|sshfs|9p|tmpfs|ramfs)/

/** True for a volume whose files are not on a node's own disks. */
export function isRemoteVolume(of: {
  readonly driver: string
  readonly options: Readonly<Record<string, string>>
}): boolean {
  return of.driver !== 'local' || remoteTypes.test(of.options['type'] ?? '')
}
