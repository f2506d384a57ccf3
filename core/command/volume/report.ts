// Applies the reports that nodes send about volume groups. A report counts only if its sender has the
// role that the report concerns, so a node cannot change the groups of other nodes.

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import { abandonMove, completeMove, promote } from '../../control/volume/moves.ts'
import { restoreFailure } from '../../object/volume/backup-survey.ts'
import type { GroupReport } from '../../object/volume/storage-order.ts'
import type { StorageCommand, VolumeCopy, VolumeGroup } from '../../object/volume/volume-group.ts'
import type { Draft } from '../../store/draft.ts'
import { groupOn, holdersOf } from '../../store/volume-groups.ts'
import type { CommandAnswer } from '../command.ts'

export function reportStorage(
  draft: Draft,
  { nodeId, reports }: Extract<StorageCommand, { readonly type: 'storage.report' }>,
): CommandAnswer {
  for (const report of reports) {
    const group = draft.get('volume-group', report.id)
    if (group === undefined) continue
    const next =
      nodeId === group.primaryId && !group.isRetired
        ? fromPrimary(draft, group, report)
        : fromCopy(draft, group, { nodeId, report })
    if (!equal(next, group)) draft.put<VolumeGroup>(next)
  }
  return { id: nodeId, warnings: [] }
}

function fromPrimary(draft: Draft, group: VolumeGroup, report: GroupReport): VolumeGroup {
  const { move } = group
  if (report.type === 'backed-up' || report.type === 'verified' || report.type === 'surveyed')
    return withJob(draft, group, report)
  if (report.epoch !== group.epoch) return group
  switch (report.type) {
    case 'copied': {
      const { nodeId, ageMs, isFinal } = report
      const copied = withCopy(
        withoutAhead(group, nodeId),
        nodeId,
        ({ cutAtMs = 0, drainedAtMs }) => ({
          nodeId,
          cutAtMs: Math.max(cutAtMs, draft.nowMs - ageMs),
          ...defined({ drainedAtMs }),
          ...(isFinal && { finalAtMs: draft.nowMs }),
        }),
      )
      return group.lease === undefined ? copied : { ...copied, lease: 'confirmed' }
    }
    case 'copy-failed': {
      const { nodeId, error, isRefused } = report
      const failed = withCopy(group, nodeId, ({ finalAtMs: _outdated, ...copy }) => ({
        ...copy,
        error,
        ...(isRefused && { isRefused }),
      }))
      // The tasks are down while the primary flushes, so the move does not wait for another attempt.
      const isFatal = move?.toNodeId === nodeId && (isRefused || move.phase === 'flushing')
      return isFatal ? abandonMove(draft, failed, { error }) : failed
    }
    case 'caught-up': {
      if (move?.phase !== 'copying') return group
      const reached = withCopy(group, move.toNodeId, ({ error: _past, ...copy }) => copy)
      return { ...reached, move: { ...move, phase: 'stopping' } }
    }
    case 'flushed':
      if (move?.phase !== 'flushing') return group
      return promote(
        withCopy(group, move.toNodeId, ({ nodeId }) => ({ nodeId, cutAtMs: draft.nowMs })),
        move,
      )
    default:
      return group
  }
}

function fromCopy(
  draft: Draft,
  group: VolumeGroup,
  { nodeId, report }: { readonly nodeId: NodeId; readonly report: GroupReport },
): VolumeGroup {
  const { move, setAside, dropIds = [] } = group
  if (report.type === 'set-aside' && holdersOf(group).includes(nodeId)) {
    const known = setAside.filter(
      (each) => each.nodeId !== nodeId || !report.names.includes(each.name),
    )
    const added = report.names.slice(0, group.names.length).map((name) => ({ nodeId, name }))
    return { ...group, setAside: [...known, ...added].slice(-limits.volumesPerNodeMax) }
  }
  if (report.epoch !== group.epoch) return group
  if (report.type === 'dropped' && dropIds.includes(nodeId)) {
    return { ...withoutAhead(group, nodeId), dropIds: dropIds.filter((id) => id !== nodeId) }
  }
  if (report.type === 'dropped') return withCopy(group, nodeId, () => ({ nodeId, isGone: true }))
  if (report.type !== 'sealed' || move?.phase !== 'promoting' || move.toNodeId !== nodeId)
    return group
  const { error, ageMs } = report
  if (error === undefined) return completeMove(draft, group, ageMs)
  return abandonMove(
    draft,
    withCopy(group, nodeId, () => ({ nodeId, error })),
    { error },
  )
}

function withoutAhead(group: VolumeGroup, nodeId: NodeId): VolumeGroup {
  const { aheadIds } = group
  return aheadIds === undefined
    ? group
    : { ...group, aheadIds: aheadIds.filter((id) => id !== nodeId) }
}

function withCopy(
  group: VolumeGroup,
  nodeId: NodeId,
  change: (copy: VolumeCopy) => VolumeCopy,
): VolumeGroup {
  return {
    ...group,
    copies: group.copies.map((copy) => (copy.nodeId === nodeId ? change(copy) : copy)),
  }
}

/** Forgets that a restore could not read the volume's backup, because the primary has now read one. */
export function forgetDamage(draft: Draft, nodeId: NodeId, name: string): void {
  const group = groupOn(draft, nodeId, [name])
  if (group?.primaryId !== nodeId) return
  const backups = group.backups.map((status) => {
    const { error, ...backup } = status.backup ?? {}
    return status.name === name && error?.startsWith(restoreFailure)
      ? { ...status, backup }
      : status
  })
  if (!equal(backups, group.backups)) draft.put<VolumeGroup>({ ...group, backups })
}

/** The result of a backup stays true when the epoch changes. */
function withJob(
  { nowMs }: Draft,
  group: VolumeGroup,
  report: Extract<GroupReport, { readonly type: 'backed-up' | 'verified' | 'surveyed' }>,
): VolumeGroup {
  const backups = group.backups.map((status) => {
    if (status.name !== report.name) return status
    if (report.type === 'surveyed') {
      const isSame = status.survey?.location === report.survey.location
      return isSame ? { ...status, survey: report.survey } : status
    }
    const { type, ageMs, error, warnings, sizeBytes, survey } = report
    const key = type === 'verified' ? 'verify' : 'backup'
    // A survey shows that the backup was stored, even if old backups could not be removed.
    const succeededAtMs =
      error === undefined || survey !== undefined ? nowMs - ageMs : status[key]?.succeededAtMs
    const outcome = defined({ succeededAtMs, error, warnings })
    // A released agent sends no survey, and its backup outdates the previous survey.
    const { survey: _outdated, ...rest } = status
    const kept = key === 'backup' && error === undefined ? rest : status
    return { ...kept, [key]: outcome, ...defined({ sizeBytes, survey }) }
  })
  return { ...group, backups }
}
