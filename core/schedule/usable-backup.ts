// Decides whether a volume or the cluster state has a backup that can be restored, and why not.
// Everything that shows or recommends a backup asks these functions.
//
// A backup counts if it has files, is of the current data, and lies at the current target, which still
// exists and has the secret that opened it, and if no job has failed to read it. A target whose node is
// only down still counts, like a copy.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import type { Labels } from '../object/meta.ts'
import { hasLeft } from '../object/node.ts'
import {
  type BackupEvidence,
  isMissingRepository,
  type SeenRepository,
} from '../object/volume/backup-survey.ts'
import { locationOf } from '../object/volume/backup-target.ts'
import type { StateBackup } from '../object/volume/state-backup.ts'
import {
  backupScheduleLabel,
  backupTargetLabel,
  defaultTargetName,
  repositoryName,
} from '../object/volume/storage-labels.ts'
import { claimsOf, serviceOfSlot } from '../object/volume/volume.ts'
import type { BackupStatus } from '../object/volume/volume-group.ts'
import { labelsOfVolume } from '../spec/lifted-labels.ts'
import { checkTarget, type UsableTarget } from '../store/backup-targets.ts'
import type { View } from '../store/view.ts'
import { dataOn, knownIdentity } from '../store/volume-data.ts'
import { groupOn, isNodeLost, placeOn } from '../store/volume-groups.ts'
import { isBypassed } from './outside-data.ts'

/** The reasons why no backup counts, each with a phrase for lists. */
export const backupFaults = {
  never: 'no backup yet',
  'unusable-target': 'backup target is unusable',
  'new-target': 'no backup since the target changed',
  'new-data': 'no backup since the data was replaced',
  deleted: 'backups are gone',
  empty: 'backup has no files',
  damaged: 'backup cannot be read',
  bypassed: 'data is written elsewhere',
} as const

export type BackupFault = keyof typeof backupFaults

export type BackupVerdict =
  | {
      readonly type: 'usable'
      readonly targetName: string
      /** The node that stores the backup, if the target is a directory. */
      readonly holderId?: NodeId
      /** The time of the backup. The managers know it only if there is a schedule. */
      readonly atMs?: number
    }
  | { readonly type: BackupFault; readonly atMs?: undefined }

interface Place {
  readonly name: string
  readonly nodeId: NodeId
}

const contentFaults = { files: undefined, empty: 'empty', none: 'deleted' } as const

export function judgeBackup(
  view: View,
  { name, nodeId }: { readonly name: string; readonly nodeId: NodeId | undefined },
): BackupVerdict {
  if (nodeId === undefined) return { type: 'never' }
  const place = { name, nodeId }
  const status = groupOn(view, nodeId, [name])?.backups.find((each) => each.name === name)
  const atMs = status?.backup?.succeededAtMs
  const verdict =
    status === undefined || atMs === undefined
      ? judgeManual(view, place)
      : judgeScheduled(view, place, status, atMs)
  const isStored = verdict.type === 'usable' || verdict.type === 'empty'
  if (isStored && isBypassed(view, place)) return { type: 'bypassed' }
  const isDamaged =
    verdict.type === 'usable' &&
    dataOn(view, nodeId, name)?.damagedTargets?.includes(verdict.targetName)
  return isDamaged ? { type: 'damaged' } : verdict
}

/** Reports whether a restore is worth a try. The earlier backups beside a damaged one may be intact. */
export function mayRestore({ type }: BackupVerdict): boolean {
  return type === 'usable' || type === 'damaged'
}

/** A change of the settings or of the secret resets `succeededAtMs`. */
export function judgeStateBackup(view: View, backup: StateBackup): BackupVerdict {
  const { targetName, succeededAtMs: atMs, survey, error } = backup
  const target = checkTarget(view, targetName)
  if (target.type === 'unusable') return { type: 'unusable-target' }
  if (atMs === undefined) return { type: 'never' }
  // Without SKEP_NODE, a directory belongs to the manager that made the backup.
  const holderId =
    target.location.type === 'directory' ? (target.nodeId ?? survey?.evidence?.holderId) : undefined
  if (isGone(view, holderId) || !isSameTarget(view, target, { ...survey, holderId, atMs }))
    return { type: 'new-target' }
  if (survey?.evidence?.content === 'none' || isMissingRepository(error)) return { type: 'deleted' }
  return { type: 'usable', targetName, ...defined({ holderId }), atMs }
}

function judgeScheduled(
  view: View,
  place: Place,
  { survey, backup, sizeBytes, sinceMs }: BackupStatus,
  atMs: number,
): BackupVerdict {
  // Only the node knows of the jobs that ran while the volume had no schedule.
  if (survey?.evidence !== undefined && atMs < sinceMs) {
    const verdict = judgeManual(view, place)
    return verdict.type === 'usable' ? { ...verdict, atMs } : verdict
  }
  const content = survey?.evidence?.content ?? (sizeBytes === 0 ? 'empty' : 'files')
  return judgeAt(view, place, {
    targetName: targetNameOf(view, place) ?? defaultTargetName,
    seen: survey,
    content: isMissingRepository(backup?.error) ? 'none' : content,
    atMs,
  })
}

/** If no service names a target, the user may have chosen any target with --target. */
function judgeManual(view: View, place: Place): BackupVerdict {
  const { repositories, hasBackups, identity } = dataOn(view, place.nodeId, place.name) ?? {}
  if (repositories === undefined && hasBackups !== true) return { type: 'never' }
  const named = targetNameOf(view, place)
  const judgeSeen = (seen: SeenRepository): BackupVerdict | [] => {
    const { evidence } = seen
    // Another node may have deleted the backups while it had the data.
    if (evidence === undefined || (identity && identity.epoch !== evidence.epoch)) return []
    const targetName = named ?? view.get('secret', evidence.secretId)?.spec.name
    const { content } = evidence
    return judgeAt(view, place, { targetName: targetName ?? defaultTargetName, seen, content })
  }
  // Skep 0.3.0 has recorded only that a backup was made.
  const verdicts =
    repositories?.flatMap(judgeSeen) ??
    (named ? [named] : [defaultTargetName, ...view.all('secret').map(({ spec }) => spec.name)]).map(
      (targetName) => judgeAt(view, place, { targetName, seen: undefined, content: 'files' }),
    )
  return verdicts.find(({ type }) => type === 'usable') ?? verdicts[0] ?? { type: 'never' }
}

interface StoredBackup {
  /** The target that a restore would use now. */
  readonly targetName: string
  readonly seen: SeenRepository | undefined
  readonly content: BackupEvidence['content']
  readonly atMs?: number
}

function judgeAt(view: View, place: Place, stored: StoredBackup): BackupVerdict {
  const { targetName, seen, content, atMs } = stored
  const target = checkTarget(view, targetName)
  if (target.type === 'unusable') return { type: 'unusable-target' }
  const holderId =
    target.location.type === 'directory' ? (target.nodeId ?? place.nodeId) : undefined
  if (isGone(view, holderId)) return { type: 'unusable-target' }
  // This precedes `new-target`, which starts a backup. The user may be about to restore the former data.
  if (seen !== undefined && content === 'files' && isReplaced(view, place, seen.evidence))
    return { type: 'new-data' }
  // The repository of a global service's volume ends with "@HOST".
  const location = locationOf(target, place.nodeId, repositoryName(place.name, undefined))
  const isThere = seen === undefined || `${seen.location}@`.startsWith(`${location}@`)
  if (!isThere || !isSameTarget(view, target, { ...seen, holderId, atMs }))
    return { type: 'new-target' }
  const fault = contentFaults[content]
  return fault ? { type: fault } : { type: 'usable', targetName, ...defined({ holderId, atMs }) }
}

/** A released agent sends no evidence. Its backup counts unless the secret or the node is newer. */
function isSameTarget(
  view: View,
  { secret, location }: UsableTarget,
  backup: {
    readonly evidence?: BackupEvidence
    readonly holderId: NodeId | undefined
    readonly atMs: number | undefined
  },
): boolean {
  const { evidence, holderId, atMs = Infinity } = backup
  if (evidence !== undefined)
    // A worker names the node that serves a target as its holder, even if the target is a server.
    return (
      evidence.secretId === secret.id &&
      (location.type !== 'directory' || evidence.holderId === holderId)
    )
  return Math.max(secret.createdAtMs, view.get('node', holderId ?? '')?.createdAtMs ?? 0) <= atMs
}

/** Reports whether other data has taken the place of the data. Lost data has not been replaced. */
function isReplaced(
  view: View,
  { name, nodeId }: Place,
  evidence: BackupEvidence | undefined,
): boolean {
  const data = dataOn(view, nodeId, name)
  const isLost = isNodeLost(view, nodeId) || data?.loss !== undefined
  const identity = isLost ? knownIdentity(view, nodeId, name) : data?.identity
  if (evidence !== undefined && identity !== undefined) return identity.id !== evidence.dataId
  // A node reports no identity for an empty volume. Data that has moved here has a later epoch.
  return !isLost && data?.hasBackups !== true && (identity?.epoch ?? 1) === 1
}

function isGone(view: View, nodeId: NodeId | undefined): boolean {
  const node = view.get('node', nodeId ?? '')
  return nodeId !== undefined && (node === undefined || hasLeft(node))
}

/** Returns the target that the volume's services name, or else those that its backups have used. */
export function targetNamesOf(view: View, place: Place): readonly string[] {
  const named = targetNameOf(view, place)
  if (named !== undefined) return [named]
  const used = (dataOn(view, place.nodeId, place.name)?.repositories ?? []).flatMap(
    ({ evidence }) => view.get('secret', evidence?.secretId ?? '')?.spec.name ?? [],
  )
  return used.length > 0 ? used : [defaultTargetName]
}

/** Returns the target that the volume's services name. As in a group, the first schedule decides. */
function targetNameOf(view: View, { name, nodeId }: Place): string | undefined {
  const place = placeOn(view, nodeId, name)
  const writers = (place?.slots ?? []).map(serviceOfSlot)
  const users = view
    .all('service')
    .filter(({ spec: { labels } }) => labels[backupScheduleLabel] || labels[backupTargetLabel])
    .sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))
    .flatMap(({ id, spec }): readonly Labels[] => {
      const here = view.tasksOfNode(nodeId).filter((task) => task.serviceId === id)
      const mounts = (spec.task.container.mounts ?? []).filter(({ source }) => source === name)
      const isWriter = writers.includes(spec.name)
      if (mounts.length > 0) {
        const isHere =
          isWriter || here.length > 0 || view.tasksOfService(id).every((task) => !task.nodeId)
        return isHere ? [labelsOfVolume(spec.labels, mounts)] : []
      }
      // The mount's source may be a template.
      return isWriter || here.flatMap(claimsOf).some((each) => each.name === name)
        ? [spec.labels]
        : []
    })
  const scheduled = users.find((labels) => labels[backupScheduleLabel])
  return (scheduled ?? users[0])?.[backupTargetLabel] || (scheduled && defaultTargetName)
}
