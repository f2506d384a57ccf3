// Decides whether the directory that a node sees is the data that it has recorded for a volume.
//
// The identity is stored in the node's state and is tied to the directory by its inode number and
// creation time. A marker file would make `initdb` refuse the directory, device numbers change between
// boots, and an extended attribute would follow `cp -a` into an outdated copy.

import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import { caughtUp, type DataIdentity, groupIdentity, writtenBy } from './data-identity.ts'
import type { DataLoss, DataReport } from './data-report.ts'
import type { DataFacts } from './destruction.ts'
import type { GroupOrder } from './storage-order.ts'

export interface DataRecord extends Omit<DataReport, 'name'> {
  /** The directory in which the data was last seen. */
  readonly mark?: DirectoryMark
  readonly hadFiles: boolean
  /** What the node's latest orders say about the volume. */
  readonly protection?: 'copies' | 'backups'
  /** True if the files took the place of other data, so they must not inherit its identity. */
  readonly isNew?: boolean
  /** How long the agent has run since `setAside` or `wasReplaced` was set. No date affects this. */
  readonly ageMs?: number
  readonly undo?: UndoFacts
}

/** What a node needs to put back the files that a restore has set aside. Released agents record none. */
export interface UndoFacts {
  /** The identity that the files had in their volume. */
  readonly identity?: DataIdentity
  /** The paths that the restore has replaced, including those that did not exist. The default is all. */
  readonly paths?: readonly string[]
  /** True once the volume has been restored again. */
  readonly isSuperseded?: boolean
}

export interface DirectoryMark {
  /** "INODE-BIRTHTIME". The time is 0 if the file system does not record it. */
  readonly directoryId: string
  // Released agents recorded none of the following fields.
  /** Tells the roots of two disks apart that were formatted in the same second. Otherwise it is empty. */
  readonly diskId?: string
  readonly fileSystem?: string
  readonly mountPoint?: string
}

export type Observation =
  | {
      readonly type: 'seen'
      /** The path without symbolic links. */
      readonly path: string
      readonly mark: Required<DirectoryMark>
      readonly hasFiles: boolean
    }
  /** `mountPoint` belongs to the nearest parent that exists. */
  | { readonly type: 'absent' | 'file'; readonly mountPoint?: string }
  | { readonly type: 'unreadable' }

type Seen = Extract<Observation, { type: 'seen' }>

const volatileTypes = /^(tmpfs|ramfs|rootfs)$/
/** Other file systems, such as FAT, FUSE and overlayfs, may number their inodes anew at each mount. */
const stableTypes = /^(ext[234]|xfs|btrfs|zfs|f2fs|bcachefs|ubifs|jfs)$/

/**
 * Returns the record after a look at the directory. `wasIntact` means that the same run of the agent
 * found the data at its previous look.
 */
export function checkData(
  before: DataRecord,
  observed: Observation,
  wasIntact: boolean,
): DataRecord {
  const { loss: previous, hasOtherFiles: _before, ...record } = before
  if (previous === 'moved') return before
  if (observed.type === 'unreadable') return { ...record, loss: 'unreadable' }
  if (observed.type === 'seen' && isSameDirectory(record, observed, wasIntact)) {
    const wiped = record.hadFiles && !observed.hasFiles ? record.identity : undefined
    const identity = wiped && afterWipe(wiped)
    return { ...record, mark: observed.mark, hadFiles: observed.hasFiles, ...defined({ identity }) }
  }
  const loss = lossOf(record, observed)
  const hasOtherFiles = loss === 'unmounted' && observed.type === 'seen' && observed.hasFiles
  if (loss !== undefined) return { ...record, loss, ...(hasOtherFiles && { hasOtherFiles }) }
  if (observed.type !== 'seen') return record
  const note = record.hadFiles ? { wasReplaced: true, ageMs: 0 } : {}
  return { ...withoutData(record), mark: observed.mark, hadFiles: observed.hasFiles, ...note }
}

function afterWipe(identity: DataIdentity): DataIdentity {
  return { ...identity, wipeCount: (identity.wipeCount ?? 0) + 1 }
}

function isSameDirectory({ mark, hadFiles }: DataRecord, seen: Seen, wasIntact: boolean): boolean {
  const { directoryId, diskId, fileSystem, mountPoint } = seen.mark
  if (volatileTypes.test(fileSystem) && volatileTypes.test(mark?.fileSystem ?? fileSystem))
    return true
  if (mark === undefined) return !hadFiles
  if (mark.fileSystem === undefined)
    return seen.hasFiles || !hadFiles || mark.directoryId === directoryId
  const [was, is] = [mark.directoryId.split('-'), directoryId.split('-')]
  if (stableTypes.test(fileSystem)) {
    // Only ext4 and its predecessors derive this ID from their UUID alone. Others may use the device.
    const isOtherDisk = Boolean(mark.diskId && diskId) && mark.diskId !== diskId
    if (isOtherDisk && (fileSystem.startsWith('ext') || (hadFiles && !seen.hasFiles))) return false
    if (was[1] !== '0' && is[1] !== '0') return mark.directoryId === directoryId
    if (was[0] !== is[0]) return false
  }
  // Only the absence of the files distinguishes a new disk with such a file system from the old disk.
  const isSameMount = mark.fileSystem === fileSystem && mark.mountPoint === mountPoint
  return isSameMount && (seen.hasFiles || !hadFiles || wasIntact)
}

/** Returns the reason to wait for the recorded data, or undefined if its replacement is accepted. */
function lossOf(
  { mark, hadFiles, identity, protection, hasBackups }: DataRecord,
  observed: Exclude<Observation, { type: 'unreadable' }>,
): DataLoss | undefined {
  if (volatileTypes.test(mark?.fileSystem ?? '')) return undefined
  const hasHistory = hadFiles || identity?.wipeCount !== undefined
  const isProtected = hasHistory && (protection !== undefined || hasBackups === true)
  const seen = observed.type === 'seen' ? observed : undefined
  const mountPoint = observed.type === 'seen' ? observed.mark.mountPoint : observed.mountPoint
  const isUnmounted = (mountPoint?.length ?? Infinity) < (mark?.mountPoint?.length ?? 0)
  // Any other directory at the place of an unmounted disk was created on purpose.
  const isBare = seen === undefined || (!seen.hasFiles && seen.path === mark?.mountPoint)
  if (isUnmounted && (isProtected || isBare)) return 'unmounted'
  if (!isProtected) return undefined
  if (seen?.hasFiles !== true) return 'missing'
  // Without a mark the files may be the right ones, so they are used, but with a new identity.
  return mark === undefined ? undefined : 'replaced'
}

/** `foreign` means that other files are in the volume's place, or that its disk is not mounted. */
export type VolumeContent = 'absent' | 'empty' | 'filled' | 'foreign'

/** Summarizes a check. Nothing is lost if an `absent` volume is created again. */
export function contentOf({ loss }: DataRecord, observed: Observation): VolumeContent {
  const hasFiles = observed.type === 'seen' && observed.hasFiles
  if (loss !== undefined) return hasFiles || loss === 'unmounted' ? 'foreign' : 'absent'
  if (observed.type !== 'seen') return 'absent'
  return hasFiles ? 'filled' : 'empty'
}

/** Returns the record of a name whose data has ended. The next files get a new identity. */
export function withoutData({ protection }: DataRecord): DataRecord {
  return { hadFiles: false, isNew: true, ...defined({ protection }) }
}

/** Returns the record after a change of the node's orders. `order` is the one that names the volume. */
export function followOrder(
  before: DataRecord | undefined,
  { name, order, ownId }: OrderedVolume,
): DataRecord {
  const known = order?.type === 'primary' ? groupIdentity(order, name) : undefined
  // The managers remember data that this node does not, as after the restore of a manager.
  const first: DataRecord =
    known?.nodeId === ownId ? { hadFiles: true, identity: known } : { hadFiles: false }
  const { protection: _before, ...record } = before ?? first
  if (order === undefined) return record
  if (order.type !== 'primary' || order.copyIds.length > 0)
    return { ...record, protection: 'copies' }
  return order.backups.some((each) => each.name === name)
    ? { ...record, protection: 'backups' }
    : record
}

interface OrderedVolume {
  readonly name: string
  readonly order: GroupOrder | undefined
  readonly ownId: NodeId
}

/**
 * Returns the identity with which the node writes to intact data. Data without an identity takes the
 * one that the managers know, or else its group's random ID, which also survives a released agent.
 */
export function identityToWrite(
  { identity, isNew, hadFiles }: DataRecord,
  { name, order, ownId }: OrderedVolume,
  randomId: string,
): DataIdentity {
  const known = order?.type === 'primary' ? groupIdentity(order, name) : undefined
  // A copy may be older than the first files. If it takes over, those files are gone as after a wipe.
  const takeOver = (data: DataIdentity): DataIdentity =>
    writtenBy(hadFiles || data.nodeId === ownId ? data : afterWipe(data), ownId)
  if (identity !== undefined) return takeOver(caughtUp(identity, known) ?? identity)
  if (isNew === true || order === undefined) return { id: randomId, epoch: 1, nodeId: ownId }
  // A group that has been split may already have given its ID to a removed volume of this name.
  const id = order.relatedIds === undefined ? order.id : randomId
  return takeOver(known ?? { id, epoch: order.epoch, nodeId: ownId })
}

/** Returns what a record contributes to the decision whether a copy may be destroyed. */
export function factsOf(record: DataRecord | undefined): DataFacts {
  if (record?.identity !== undefined) return { identity: record.identity }
  return record?.isNew === true && record.hadFiles ? { isUnknown: true } : {}
}

/** Returns what the managers need to know about a record, if anything. */
export function reportOf(name: string, record: DataRecord): DataReport | undefined {
  const { loss, hasOtherFiles, hasBackups, repositories, wasReplaced, setAside } = record
  const identity = record.hadFiles ? record.identity : undefined
  const facts = defined({
    identity,
    loss,
    hasOtherFiles,
    hasBackups,
    damagedTargets: record.damagedTargets,
    repositories,
    wasReplaced,
    setAside,
  })
  return Object.keys(facts).length === 0 ? undefined : { name, ...facts }
}
