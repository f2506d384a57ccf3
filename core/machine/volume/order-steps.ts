// Decides what a node does with an order for a volume group. The decision depends on the node's own
// durable record of each volume, so that no order can destroy data that exists only on this node.
// The steps run in order, and can be planned again after an interruption at any point.
//
//   no record ---> partial ---> complete ---> sealed ---> writing <---> flushed
//                     ^            ^                         |             |
//                     |            '-------------------------|-------------'  the move succeeded
//                     '--------------------------------------'  the data is set aside first

import { present } from '../../base/assert.ts'
import type { NodeId, VolumeGroupId } from '../../base/id.ts'
import type { VolumeContent } from '../../object/volume/data-record.ts'
import {
  type DataFacts,
  decideDestruction,
  divergedSuffix,
  type Permit,
  type SetAsideCause,
} from '../../object/volume/destruction.ts'
import type {
  CopyOrder,
  DropOrder,
  GroupOrder,
  GroupReport,
  PrimaryOrder,
} from '../../object/volume/storage-order.ts'
import { describeVolume } from '../../object/volume/volume.ts'

export interface VolumeRecord {
  readonly groupId: VolumeGroupId
  readonly epoch: number
  /**
   * `writing` means that this node's tasks may have written data that no other node has. `flushed`
   * means that `peerId` has received everything. The other states describe a copy of `peerId`.
   */
  readonly state: 'writing' | 'flushed' | 'partial' | 'complete' | 'sealed'
  readonly peerId?: NodeId
  /** Whether the volume had files after its latest round. A complete copy must still have them. */
  readonly hadFiles?: boolean
  /**
   * True if the files are complete although no round of the group accounts for them: they are those of
   * a former primary, or the group's members have changed. The next round ends this.
   */
  readonly isOriginal?: boolean
  /** True if this node has ever been the volume's primary. `nextRecord` maintains the field. */
  readonly wasPrimary?: boolean
  /** Present while the files of a copy must be set aside, so that an interrupted step is finished. */
  readonly aside?: AsideTarget
}

/**
 * A `complete` copy holds exactly the state of one round. A `modified` copy has files that are not
 * known to come from a round: another program changed them, or the state directory was lost.
 */
export type CopyState = 'complete' | 'incomplete' | 'modified'

export interface AsideTarget {
  /** The files go to the new volume NAME_SUFFIX. */
  readonly suffix: string
  readonly cause: SetAsideCause
}

export interface LocalVolume {
  readonly name: string
  readonly content: VolumeContent
  /** True for a pinned directory, and for a volume that is bound to a directory. */
  readonly isHostDirectory?: boolean
  readonly isUnmounted?: boolean
  /** Whether the data's identity names this node as its writer. Undefined if there is no identity. */
  readonly isOwnData?: boolean | undefined
  readonly record: VolumeRecord | undefined
  /** For a drop: what the node has found out about its copy and the primary, and an unused suffix. */
  readonly drop?: {
    readonly copy: DataFacts
    readonly primary: DataFacts | undefined
    readonly suffix: string
  }
}

export type StorageStep =
  /** Keeps tasks from starting with the volumes, and waits until no container uses them. */
  | { readonly type: 'reserve'; readonly names: readonly string[]; readonly reason: string }
  | { readonly type: 'release'; readonly names: readonly string[] }
  /** Makes this node the writer in the data's identity, before a task can fill an empty volume. */
  | { readonly type: 'identify'; readonly names: readonly string[] }
  /**
   * Reserves and creates new volumes, and fails if they are in use. The record is saved before the
   * volumes are created, so that a drop removes them even after an interruption.
   */
  | {
      readonly type: 'claim'
      readonly names: readonly string[]
      readonly reason: string
      readonly record: VolumeRecord
    }
  /** Moves any files to new volumes. For diverged data, it waits until the leader has a report. */
  | ({ readonly type: 'set-aside'; readonly names: readonly string[] } & AsideTarget)
  | { readonly type: 'remove'; readonly names: readonly string[]; readonly permit: Permit }
  /** Leaves the files in place, but records that no task may start with them. */
  | { readonly type: 'mark-moved'; readonly names: readonly string[] }
  /** Applies a round that was received completely, and fails if the copy has been modified. */
  | { readonly type: 'finish-round'; readonly isOriginal: boolean }
  /** Discards the journal and the indexes of earlier rounds. */
  | { readonly type: 'reset-rounds' }
  /** Replaces or deletes the records of the volumes durably. */
  | { readonly type: 'save'; readonly names: readonly string[]; readonly record?: VolumeRecord }
  /** Sends the last round of a move. */
  | { readonly type: 'flush'; readonly toNodeId: NodeId }
  | { readonly type: 'report'; readonly report: GroupReport }
  /** Sends rounds until the order changes. */
  | { readonly type: 'send' }
  /** Accepts rounds until the order changes. */
  | { readonly type: 'receive' }
  /** Answers every round with the error. */
  | { readonly type: 'refuse'; readonly error: string }

/**
 * A node repeats its report at this interval for as long as a drop order lasts. The managers can accept
 * the report, choose the node for a new copy and drop that too, before the node sees any other order.
 */
export const dropReportMs = 30_000

const copyReason = 'it is a copy of a volume on another node'
const moveReason = 'it is being moved to another node'

/** Returns the steps for an order. `found` has an entry for each of the order's names. */
export function planOrder(
  order: GroupOrder,
  found: readonly LocalVolume[],
): readonly StorageStep[] {
  const volumes = withUnrecordedWrites(order, found)
  const moved = volumes.find(({ record }) => isContradicted(order, record))
  if (moved !== undefined) {
    const { id, epoch } = order
    // The data stays, but the managers must be able to end the group.
    if (order.type === 'drop') return [{ type: 'report', report: { type: 'dropped', id, epoch } }]
    const error = `${moved.name} has moved since the cluster state was backed up, so its data is left unchanged; run "agent volume mv --force" with the node that used it last`
    return refuse(order, error)
  }
  if (order.type === 'primary') return planPrimary(order, volumes)
  if (order.type === 'drop') return planDrop(order, volumes)
  if (order.isPromoting) return planSeal(order, volumes)
  const steps = planCopy(order, volumes)
  // A disk may be mounted again. Until then, the node's report on its data excludes the copy.
  const isHeld = (volume: LocalVolume): boolean =>
    isWhole(order, volume) || volume.content === 'foreign'
  const counted = volumes.filter(({ name }) => isCounted(order, name))
  if (counted.every(isHeld)) return steps
  return [
    { type: 'report', report: { type: 'dropped', id: order.id, epoch: order.epoch } },
    ...steps,
  ]
}

/**
 * A task can write to a volume that has just joined the group before the primary has recorded that. If the node
 * is lost in between, the volume is set aside with the others. A host directory may be the user's own.
 */
function withUnrecordedWrites(
  order: GroupOrder,
  volumes: readonly LocalVolume[],
): readonly LocalVolume[] {
  if (order.type === 'primary' || !order.isAhead) return volumes
  const record = volumes.find(
    (each) => isOf(order, each) && each.record?.state === 'writing',
  )?.record
  return volumes.map((each) =>
    each.record || each.content !== 'filled' || each.isHostDirectory ? each : { ...each, record },
  )
}

/** Returns the record as the order sees it. The volume may have come from another group since. */
export function recordFor(
  { id, epoch, relatedIds = [] }: GroupOrder,
  record: VolumeRecord | undefined,
): VolumeRecord | undefined {
  const hasJoined = record && record.epoch < epoch && relatedIds.includes(record.groupId)
  return hasJoined ? { ...record, groupId: id } : record
}

/** Returns the record of a copy after the last round of its group's earlier members was checked. */
export function recordAfterRegroup(record: VolumeRecord, state: CopyState): VolumeRecord {
  if (!isCopy(record) || record.state === 'partial' || state === 'modified') return record
  return state === 'complete' ? { ...record, isOriginal: true } : { ...record, state: 'partial' }
}

/** Returns the record of a copy that must be set aside before it is updated or dropped. */
export function recordToSetAside(order: GroupOrder, aside: AsideTarget): VolumeRecord {
  return { ...recordOf(order, 'partial'), aside }
}

/** Reports whether the node may vouch for the data to a node that is about to delete its copy. */
export function isPrimaryRecord(record: VolumeRecord | undefined): boolean {
  return record !== undefined && !isCopy(record)
}

/**
 * Reports whether the record is newer than the order and shows another role, which happens after the
 * cluster state was restored from a backup. If the roles agree, the node adopts the older epoch.
 */
function isContradicted(order: GroupOrder, record: VolumeRecord | undefined): boolean {
  if (record?.groupId !== order.id || record.epoch <= order.epoch) return false
  if (order.type === 'drop') return true
  if (order.type === 'primary') return record.state !== 'writing' || order.move?.isFlushing === true
  if (order.isPromoting) return record.state !== 'writing'
  return !isCopy(record) || record.peerId !== order.primaryId
}

/**
 * Returns the steps for an order that was read from the disk and may be outdated. Such an order only
 * resumes the rounds of the role that the records already show.
 */
export function planRestored(
  order: GroupOrder,
  volumes: readonly LocalVolume[],
): readonly StorageStep[] {
  const areAll = (...states: readonly VolumeRecord['state'][]): boolean =>
    volumes.every(
      ({ record }) =>
        record?.groupId === order.id &&
        record.epoch === order.epoch &&
        states.includes(record.state),
    )
  if (order.type === 'primary') {
    if (order.move?.isFlushing === true || !areAll('writing')) return []
    return [{ type: 'identify', names: order.names }, { type: 'send' }]
  }
  return order.type === 'copy' && areAll('partial', 'complete')
    ? planOrder({ ...order, isCounted: false, countedNames: [] }, volumes)
    : []
}

/**
 * Returns the steps for a recorded volume that the managers' orders do not mention. A copy stays
 * reserved, so that no task starts with outdated or partial data. A former primary keeps its record
 * and its reservation too, because a later order must know whether the data was flushed. Only a
 * sealed copy is released, because it has missed its order to become the primary.
 */
export function planUnordered({ name, content, record }: LocalVolume): readonly StorageStep[] {
  if (record?.state !== 'sealed' && content !== 'absent') return []
  return [
    { type: 'release', names: [name] },
    { type: 'save', names: [name] },
  ]
}

/** Returns the record that a `save` step stores in place of the previous record. */
export function nextRecord(previous: VolumeRecord | undefined, record: VolumeRecord): VolumeRecord {
  return !isCopy(record) || previous?.wasPrimary === true ? { ...record, wasPrimary: true } : record
}

/** Returns a copy's record after a round that was read while no container was writing. */
export function recordAfterRound(order: CopyOrder, content: LocalVolume['content']): VolumeRecord {
  return { ...recordOf(order, 'complete'), hadFiles: content === 'filled', isOriginal: false }
}

function planPrimary(order: PrimaryOrder, volumes: readonly LocalVolume[]): readonly StorageStep[] {
  const { id, epoch, names, move } = order
  const flushed = { type: 'report', report: { type: 'flushed', id, epoch } } as const
  // An abandoned move raises the epoch, so a flush of this epoch still holds.
  const isFlushed = ({ record }: LocalVolume): boolean =>
    record?.groupId === id && record.epoch === epoch && record.state === 'flushed'
  if (volumes.every(isFlushed)) return [flushed]
  // A restored cluster state may name a node that has since begun to receive a copy.
  const steps: StorageStep[] = [{ type: 'mark-moved', names: namesOf(volumes, isPartialCopy) }]
  if (volumes.some(({ record }) => record?.groupId !== id || isCopy(record))) {
    steps.push({ type: 'reset-rounds' })
  }
  steps.push({ type: 'save', names, record: recordOf(order, 'writing') })
  if (move?.isFlushing !== true)
    return [...steps, { type: 'identify', names }, { type: 'release', names }, { type: 'send' }]
  return [
    ...steps,
    { type: 'reserve', names, reason: moveReason },
    { type: 'flush', toNodeId: move.toNodeId },
    ...volumes.map(({ name, content }): StorageStep => {
      const record = { ...recordOf(order, 'flushed'), peerId: move.toNodeId }
      return { type: 'save', names: [name], record: { ...record, hadFiles: content === 'filled' } }
    }),
    flushed,
  ]
}

/** The record alone proves nothing, because a restore or a new volume may have replaced the copy. */
function isPartialCopy({ record, content, isOwnData }: LocalVolume): boolean {
  if (record?.state !== 'partial' || content === 'absent' || isOwnData === undefined) return false
  return !isOwnData || content === 'empty'
}

function planCopy(order: CopyOrder, volumes: readonly LocalVolume[]): readonly StorageStep[] {
  const { names } = order
  for (const volume of volumes) {
    const { name, content } = volume
    if ((content === 'filled' || content === 'foreign') && !isOf(order, volume)) {
      const error = `the destination already has other data in ${name}, which a copy would overwrite; move or remove that data first`
      return refuse(order, error)
    }
    if (content === 'foreign' || (content === 'absent' && hasOwnWrites(order, volume))) {
      const error = `${describeVolume(name)} is missing or was replaced there; mount its disk, or run "agent volume accept" with --node to make a new copy in its place`
      return refuse(order, error)
    }
  }
  const save = ({ name, content, record }: LocalVolume): StorageStep => {
    const next = { ...recordAfterRound(order, content), isOriginal: isOriginal(record) }
    return { type: 'save', names: [name], record: next }
  }
  const whole = volumes.filter((volume) => isWhole(order, volume) && !hasOwnWrites(order, volume))
  if (whole.length === volumes.length)
    return [{ type: 'reserve', names, reason: copyReason }, ...whole.map(save), { type: 'receive' }]
  // These volumes stay usable while the others are filled. A journal may be half applied to them, so
  // the state of the rounds must stay too.
  const usable = whole.filter(({ record }) => isOriginal(record))
  const isResumed = volumes.every(
    (volume) => isKept(order, volume) && volume.record?.state === 'partial' && !volume.record.aside,
  )
  return [
    claim(order, volumes),
    { type: 'reserve', names, reason: copyReason },
    ...setAside(order, volumes),
    {
      type: 'save',
      names: namesOf(volumes, (volume) => !usable.includes(volume)),
      record: recordOf(order, 'partial'),
    },
    ...usable.map(save),
    ...(isResumed || usable.length > 0 ? [] : [{ type: 'reset-rounds' } as const]),
    { type: 'receive' },
  ]
}

function claim(order: CopyOrder, volumes: readonly LocalVolume[]): StorageStep {
  const names = namesOf(volumes, (volume) => !isKept(order, volume))
  return { type: 'claim', names, reason: copyReason, record: recordOf(order, 'partial') }
}

function isKept(order: CopyOrder, volume: LocalVolume): boolean {
  return isOf(order, volume) && volume.content !== 'absent'
}

function planSeal(order: CopyOrder, volumes: readonly LocalVolume[]): readonly StorageStep[] {
  const { id, epoch, names, emptyNames = [] } = order
  const whole = volumes.filter((volume) => isWhole(order, volume))
  const gaps = volumes.filter((volume) => !whole.includes(volume))
  const broken = gaps.find(({ name }) => !emptyNames.includes(name))
  if (broken !== undefined) {
    return refuse(order, `the destination has no complete copy of ${broken.name}`)
  }
  // A former primary keeps its record, because its data must be set aside if the move is abandoned.
  const saves = whole.flatMap(({ name, record }): StorageStep[] =>
    record !== undefined && isCopy(record)
      ? [{ type: 'save', names: [name], record: { ...record, epoch, state: 'sealed' } }]
      : [],
  )
  // No task may start with a part of a first round, but those files may now exist nowhere else.
  const emptied = gaps.flatMap(({ name }): StorageStep[] => [
    {
      type: 'set-aside',
      names: [name],
      suffix: divergedSuffix(order, epoch - 1),
      cause: 'unconfirmed',
    },
    { type: 'save', names: [name], record: { ...recordOf(order, 'sealed'), isOriginal: true } },
  ])
  return [
    ...(gaps.length > 0 ? [claim(order, gaps)] : []),
    { type: 'reserve', names, reason: copyReason },
    { type: 'finish-round', isOriginal: whole.every(({ record }) => isOriginal(record)) },
    ...emptied,
    ...saves,
    { type: 'report', report: { type: 'sealed', id, epoch } },
  ]
}

function planDrop(order: DropOrder, volumes: readonly LocalVolume[]): readonly StorageStep[] {
  const names = namesOf(volumes, (volume) => isOf(order, volume))
  // The disk may return with data that must be set aside, or with a copy that nothing would delete.
  const away = volumes.find((volume) => isOf(order, volume) && volume.isUnmounted === true)
  if (away !== undefined)
    return refuse(order, `the disk of ${describeVolume(away.name)} is not mounted`)
  const held = volumes.filter((volume) => isOf(order, volume) && hasData(volume))
  const unused = namesOf(volumes, ({ record, content }) => !record && content !== 'filled')
  return [
    { type: 'reserve', names, reason: copyReason },
    ...setAside(order, held),
    ...held.flatMap((volume) => planDisposal(order, volume)),
    // Files that have replaced the volume must not be taken for the data.
    {
      type: 'mark-moved',
      names: namesOf(volumes, (volume) => isOf(order, volume) && volume.content === 'foreign'),
    },
    { type: 'reset-rounds' },
    { type: 'release', names: [...names, ...unused] },
    { type: 'save', names },
    { type: 'report', report: { type: 'dropped', id: order.id, epoch: order.epoch } },
  ]
}

/** Reports whether the drop would delete files, so that `planOrder` needs the field `drop`. */
export function needsPrimaryCheck(order: DropOrder, volume: LocalVolume): boolean {
  if (volume.content !== 'filled' || !isOf(order, volume) || isUsersDirectory(volume)) return false
  return asideOf(order, volume) === undefined && order.removedNames?.includes(volume.name) !== true
}

/** A host directory in which tasks have run may be the user's own, such as a project's sources. */
function isUsersDirectory({ isHostDirectory, record }: LocalVolume): boolean {
  return isHostDirectory === true && (!isCopy(record) || record?.wasPrimary === true)
}

function planDisposal(order: DropOrder, volume: LocalVolume): readonly StorageStep[] {
  const names = [volume.name]
  const isRemoved = order.removedNames?.includes(volume.name) === true
  if (isUsersDirectory(volume)) return isRemoved ? [] : [{ type: 'mark-moved', names }]
  const remove = (permit: Permit): readonly StorageStep[] => [
    // A copy that is partly deleted must never count as complete.
    { type: 'save', names, record: recordOf(order, 'partial') },
    { type: 'remove', names, permit },
  ]
  if (!needsPrimaryCheck(order, volume)) {
    return remove(decideDestruction({ type: isRemoved ? 'user-request' : 'temporary' }))
  }
  const { copy, primary, suffix } = present(volume.drop, 'the check of the primary')
  const verdict = decideDestruction({ type: 'drop-copy', copy, primary })
  if (verdict.type === 'destroy') return remove(verdict)
  const aside = { suffix, cause: 'unconfirmed' } as const
  return [
    { type: 'save', names, record: recordToSetAside(order, aside) },
    { type: 'set-aside', names, ...aside },
    ...remove(decideDestruction({ type: 'temporary' })),
  ]
}

function setAside(order: GroupOrder, volumes: readonly LocalVolume[]): readonly StorageStep[] {
  return volumes.filter(hasData).flatMap((volume): StorageStep[] => {
    const aside = asideOf(order, volume)
    return aside === undefined ? [] : [{ type: 'set-aside', names: [volume.name], ...aside }]
  })
}

function asideOf(order: GroupOrder, volume: LocalVolume): AsideTarget | undefined {
  const { record } = volume
  if (!hasOwnWrites(order, volume)) return record?.aside
  return { suffix: divergedSuffix(order, record?.epoch), cause: 'diverged' }
}

function hasData({ content }: LocalVolume): boolean {
  return content === 'filled' || content === 'empty'
}

function refuse(order: GroupOrder, error: string): readonly StorageStep[] {
  if (order.type !== 'copy' || !order.isPromoting) return [{ type: 'refuse', error }]
  return [{ type: 'report', report: { type: 'sealed', id: order.id, epoch: order.epoch, error } }]
}

/**
 * Reports whether the volume may hold data that the new primary never received. A flush counts only
 * if the next primary is the node that received it.
 */
function hasOwnWrites(order: GroupOrder, { name, record }: LocalVolume): boolean {
  if (record?.groupId !== order.id) return false
  if (isCopy(record)) {
    const isAhead = order.type !== 'primary' && order.isAhead === true
    return isAhead && record.state !== 'partial' && record.peerId !== order.primaryId
  }
  // A later change of the members raises the epoch too. The managers then vouch for the flush.
  const isVouched =
    order.type === 'copy' && order.epoch > record.epoch && isCounted(order, name) && !order.isAhead
  if (record.state === 'writing' || (order.epoch !== record.epoch + 1 && !isVouched)) return true
  return order.type === 'copy' && order.primaryId !== record.peerId
}

function isCounted(order: CopyOrder, name: string): boolean {
  return order.isCounted === true || order.countedNames?.includes(name) === true
}

/** Reports whether the volume holds a state of the group from which a task could start. */
function isWhole(order: GroupOrder, { record, content }: LocalVolume): boolean {
  if (record?.groupId !== order.id || record.state === 'partial') return false
  return content === 'filled' || (content === 'empty' && record.hadFiles !== true)
}

function isCopy(record: VolumeRecord | undefined): boolean {
  return record !== undefined && record.state !== 'writing' && record.state !== 'flushed'
}

function isOriginal(record: VolumeRecord | undefined): boolean {
  return !isCopy(record) || record?.isOriginal === true
}

function isOf(order: GroupOrder, { record }: LocalVolume): boolean {
  return record?.groupId === order.id
}

function recordOf(order: GroupOrder, state: VolumeRecord['state']): VolumeRecord {
  const peer = order.type === 'copy' ? { peerId: order.primaryId } : {}
  return { groupId: order.id, epoch: order.epoch, state, ...peer }
}

function namesOf(
  volumes: readonly LocalVolume[],
  isIncluded: (volume: LocalVolume) => boolean,
): readonly string[] {
  return volumes.filter(isIncluded).map(({ name }) => name)
}
