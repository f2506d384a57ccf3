// A Volume object records the nodes on which a named volume is stored. The object is written in the
// same log entry that assigns a task to a node, so that later tasks of the same slot find the same
// data.

import type { NodeId, VolumeId } from '../base/id.ts'
import type { Labels, Meta } from './meta.ts'
import type { Mount, TaskSpec } from './service.ts'

/**
 * If this service label has the value `true`, an old task and a new task are allowed to write to
 * the same volumes during an update.
 */
export const sharedVolumesLabel = 'skep.volume.shared'

/** Matches the names that engines generate for anonymous volumes. */
export const unnamedPattern = /^[0-9a-f]{64}$/

export interface VolumePlace {
  readonly nodeId: NodeId
  /**
   * The names of the task slots that write to the volume, such as "shop_pg.1". Unlike service IDs,
   * these names stay the same when a stack is removed and deployed again. The new tasks can
   * therefore find the stack's existing data.
   */
  readonly slots: readonly string[]
  /**
   * True once the node has reported that the volume exists. Until then, the managers do not know
   * whether it was created.
   */
  readonly isMade?: boolean
  /**
   * True if no task has used the volume on this node. Such a volume was created manually or before
   * the cluster existed.
   */
  readonly isUnclaimed?: boolean
  /**
   * True if the managers found a task on this node when they started to track volumes. The task may
   * have been moved here earlier, away from its data.
   */
  readonly isAdopted?: boolean
  /**
   * The creation time that the node reported. This time identifies the volume if the volume's disk
   * reappears on another node.
   */
  readonly createdAtMs?: number
}

export interface Volume extends Meta<VolumeId> {
  readonly kind: 'volume'
  /** The volume's unique name, which is also the object's ID. */
  readonly name: string
  readonly places: readonly VolumePlace[]
  /**
   * True if a node has reported that the data is not on a local disk, so tasks can run on any node.
   */
  readonly isRemote?: boolean
}

/**
 * Reports whether two locations hold the same volume, by comparing their creation times. This
 * assumes that two nodes never create a volume with the same name at exactly the same time.
 */
export function isSameDisk(
  { createdAtMs }: Pick<VolumePlace, 'createdAtMs'>,
  other: Pick<VolumePlace, 'createdAtMs'>,
): boolean {
  return createdAtMs !== undefined && createdAtMs === other.createdAtMs
}

/** A node's report of all its named volumes. */
export interface NodeVolumes {
  /** The volumes that are stored on this node, including those whose disk is currently missing. */
  readonly names: readonly string[]
  /** The volumes in `names` that are currently accessible. Older agents do not send this field. */
  readonly present?: readonly PresentVolume[]
  /**
   * The volumes whose data is not on a local disk. These are volumes with a driver other than
   * `local`, and `local` volumes on a network or in-memory file system.
   */
  readonly remote?: readonly string[]
}

export interface PresentVolume {
  readonly name: string
  /**
   * The creation time on the creating node's clock, with fractional milliseconds. Absent if it
   * cannot be determined.
   */
  readonly createdAtMs?: number
}

/** A volume that a task uses on its node. Templates in the name have been expanded. */
export interface TaskVolume {
  readonly name: string
  /**
   * True if the node is allowed to create a new, empty volume. Otherwise the task waits until the
   * existing volume is available.
   */
  readonly isNew: boolean
  readonly isReadOnly?: boolean
}

/** Reports whether tasks with this spec use volumes that are stored on their node. */
export function hasVolumes({ container }: TaskSpec): boolean {
  return container.mounts?.some(isNodeVolume) ?? false
}

/**
 * Reports whether the task needs exclusive write access to its volumes. A second writer could
 * corrupt a database.
 */
export function isSoleWriter(of: {
  readonly spec: TaskSpec
  readonly serviceLabels: Labels
}): boolean {
  if (of.serviceLabels[sharedVolumesLabel] === 'true') return false
  const { mounts = [] } = of.spec.container
  return mounts.some((mount) => isNodeVolume(mount) && mount.readOnly !== true)
}

/** Reports whether the mount is a named volume that is stored on one node. */
export function isNodeVolume({ type, source = '', volume }: Mount): boolean {
  if (type !== 'volume' || source === '') return false
  const { name = '', options = {} } = volume?.driver ?? {}
  return !isRemoteVolume({ driver: name || 'local', options })
}

/** Matches network file systems and in-memory file systems. */
const remoteTypes = /^(fuse\.)?(nfs|cifs|smb|ceph|glusterfs|sshfs|9p|tmpfs|ramfs)/

/** Reports whether the volume's data is stored somewhere other than a node's local disks. */
export function isRemoteVolume(of: {
  readonly driver: string
  readonly options: Readonly<Record<string, string>>
}): boolean {
  return of.driver !== 'local' || remoteTypes.test(of.options['type'] ?? '')
}
