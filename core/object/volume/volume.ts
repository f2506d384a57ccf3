// A Volume object records the nodes on which a named volume is stored. The object is written in the
// same log entry that assigns a task to a node, so that later tasks of the same slot find the same
// data. A pinned bind directory has such an object too, whose name is the directory's path.

import type { NodeId, VolumeId } from '../../base/id.ts'
import { memoized } from '../../base/maps.ts'
import type { Labels, Meta } from '../meta.ts'
import type { Mount, TaskSpec } from '../service.ts'
import type { DataReport } from './data-report.ts'
import { cleanPath, isSystemPath } from './task-storage.ts'

/**
 * If this service label has the value `true`, an old task and a new task are allowed to write to
 * the same volumes during an update.
 */
export const sharedVolumesLabel = 'skep.volume.shared'

/**
 * This service label keeps tasks on the node that has their bind directories. The value `true` pins
 * all bind mounts except system paths, and a comma-separated list of mount targets pins only those
 * mounts. The value `false` states that the tasks may move without their directories.
 */
export const pinLabel = 'skep.volume.pin'

/**
 * The service label in which `stack deploy` records where a project's paths are, for the next
 * deployment, which may come from another machine. The label does not begin with "skep.", because
 * released managers reject such labels.
 */
export const hostPathsLabel = 'io.skep.host-paths'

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
  /** The `ownLabel` of a volume that the node had before any task used it. */
  readonly ownLabel?: string
  /** True if this node keeps the data on a server or in memory, whatever the other nodes do. */
  readonly isRemote?: true
}

export interface Volume extends Meta<VolumeId> {
  readonly kind: 'volume'
  /** The volume's unique name, which is also the object's ID. */
  readonly name: string
  readonly places: readonly VolumePlace[]
  /**
   * True if the first node of a replicated service has reported that the data is not on a local disk, so replicas
   * can run on any node. Global services ignore this.
   */
  readonly isRemote?: boolean
  /** The database that a removed service has left. Only a warning depends on it, so it may be dropped. */
  readonly database?: { readonly title: string; readonly version: string }
  /** Describes the stack's service that used the volume until its removal. The next deployment continues from it. */
  readonly left?: LeftService
}

export interface LeftService {
  readonly stack: string
  readonly hasComposeRules: boolean
  /** The machine and the directory of the stack's files, separated by a colon. */
  readonly origin?: string
  /** The `image` lines of all services by their names, which identify the project. A very large stack has none. */
  readonly services?: Readonly<Record<string, string>>
  /** Present for a database. `line` is the image as the file has named it. */
  readonly image?: { readonly line: string; readonly name: string; readonly id?: string }
}

/** The volume of a global service has as many places as the cluster has nodes. */
export const placesByNode = memoized(
  ({ places }: Volume): ReadonlyMap<NodeId, VolumePlace> =>
    new Map(places.map((place) => [place.nodeId, place])),
)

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
  /** The volumes and pinned directories about whose data there is something to report. */
  readonly data?: readonly DataReport[]
}

export interface PresentVolume {
  readonly name: string
  /**
   * The creation time on the creating node's clock, with fractional milliseconds. Absent if it
   * cannot be determined.
   */
  readonly createdAtMs?: number
  /** The name of a label that is meant for Skep. Older agents do not send this field. */
  readonly ownLabel?: string
}

export const ownLabelCharactersMax = 64

/** Returns the field `ownLabel` for a volume with these labels in the engine. */
export function ownLabelOf(labels: Labels): Pick<PresentVolume, 'ownLabel'> {
  const label = Object.keys(labels).find((each) => /^skep\.[\w.-]*$/i.test(each))
  return label === undefined ? {} : { ownLabel: label.slice(0, ownLabelCharactersMax) }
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

/** The parts of a task, or of its service, that determine which data the task stays with. */
interface MountOwner {
  readonly spec: TaskSpec
  readonly serviceLabels: Labels
}

/** Reports whether the task must stay on the node that has its volumes or pinned directories. */
export function staysWithData(of: MountOwner): boolean {
  return hasVolumes(of.spec) || hasPins(of)
}

export function hasPins({ spec, serviceLabels }: MountOwner): boolean {
  return spec.container.mounts?.some((mount) => isPinned(mount, serviceLabels)) ?? false
}

export function hasPinLabel(serviceLabels: Labels): boolean {
  return (serviceLabels[pinLabel] ?? '') !== ''
}

/** Reports whether the mount is a bind mount that the service's labels pin. */
export function isPinned({ type, source = '', target }: Mount, serviceLabels: Labels): boolean {
  const value = serviceLabels[pinLabel] ?? ''
  if (type !== 'bind' || value === '' || value === 'false') return false
  if (value === 'true') return !isSystemPath(cleanPath(source))
  return pinnedTargets(value).includes(cleanPath(target))
}

/** Parses a value of `pinLabel` that lists mount targets. */
export function pinnedTargets(value: string): readonly string[] {
  return value.split(',').map((target) => cleanPath(target.trim()))
}

/** Reports whether a Volume object with this name stands for a pinned bind directory. */
export function isDirectoryName(name: string): boolean {
  return name.startsWith('/')
}

/** Returns "volume data" or "directory /srv/data", for messages. */
export function describeVolume(name: string): string {
  return `${isDirectoryName(name) ? 'directory' : 'volume'} ${name}`
}

/** Returns the named volumes and pinned directories that the scheduler has given to a task. */
export function claimsOf(task: {
  readonly volumes?: readonly TaskVolume[]
  readonly directories?: readonly TaskVolume[]
}): readonly TaskVolume[] {
  const { volumes = [], directories } = task
  return directories === undefined ? volumes : [...volumes, ...directories]
}

/**
 * Reports whether the task needs exclusive write access to its volumes. A second writer could
 * corrupt a database.
 */
export function isSoleWriter(of: MountOwner): boolean {
  if (of.serviceLabels[sharedVolumesLabel] === 'true') return false
  const { mounts = [] } = of.spec.container
  return mounts.some(
    (mount) =>
      mount.readOnly !== true && (isNodeVolume(mount) || isPinned(mount, of.serviceLabels)),
  )
}

/** Reports whether the mount is a named volume that is stored on one node. */
export function isNodeVolume({ type, source = '', volume }: Mount): boolean {
  if (type !== 'volume' || source === '') return false
  const { name = '', options = {} } = volume?.driver ?? {}
  return !isRemoteVolume({ driver: name || 'local', options })
}

/** Returns the host directory to which these options bind a volume, if any. */
export function boundDevice({ o = '', device }: Labels): { readonly device?: string } {
  return device !== undefined && /(^|,)r?bind(,|$)/.test(o) ? { device: cleanPath(device) } : {}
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

/** Returns the name of the service in one of a place's `slots`. */
export function serviceOfSlot(slot: string): string {
  return slot.slice(0, slot.lastIndexOf('.'))
}

/** Reports whether one of a place's `slots` belongs to a global service or job. */
export function isGlobalSlot(slot: string): boolean {
  return slot.includes('.node:')
}
