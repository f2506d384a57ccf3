// Finds the volumes whose scheduled backups or test restores have failed, are overdue or have ended,
// the volumes whose backups no longer protect them, and the targets that are unusable.

import { endedBackupDays } from '../../control/volume/backup-statuses.ts'
import type { Node } from '../../object/node.ts'
import type { Service } from '../../object/service.ts'
import { volumeCommand } from '../../object/volume/backup-commands.ts'
import { restoreFailure, retentionFailure } from '../../object/volume/backup-survey.ts'
import { type BackupPolicy, backupPolicyOf } from '../../object/volume/storage-labels.ts'
import type { BackupStatus, VolumeGroup } from '../../object/volume/volume-group.ts'
import { type BackupVerdict, backupFaults, judgeBackup } from '../../schedule/usable-backup.ts'
import { isStopped } from '../../spec/stopped.ts'
import { checkTarget } from '../../store/backup-targets.ts'
import type { View } from '../../store/view.ts'
import { endedBackupsOf, groupOn, nameOfNode, selectorOf } from '../../store/volume-groups.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { graceMsMin, missedRunMs } from '../schedule-conditions.ts'
import { asSentence, formatAge, formatClock, formatNames } from '../wording.ts'
import { type GroupFacts, lossId, nodeCauses } from './group-facts.ts'
import { findRepositoryConditions } from './repository-conditions.ts'

/** An absent node cannot report a backup, so a group of such nodes only counts these problems. */
const routine = 'Backups or test restores are overdue or unusable'

const damageHelp =
  'Restore an earlier backup, or make a new one if the volume is intact. To list the backups, run:'

const jobs = [
  { key: 'backup', schedule: 'schedule', noun: 'backup', command: 'backup' },
  { key: 'verify', schedule: 'verify', noun: 'test restore', command: 'restore --verify' },
] as const

/** Other conditions report the remaining faults. Each text follows the word "because". */
const faultReasons: Readonly<Partial<Record<BackupVerdict['type'], string>>> = {
  'new-target':
    'its backup target or the secret of that target has changed since the latest backup',
  'new-data': 'its data has been replaced since the latest backup',
  deleted: 'its backups have been deleted',
  empty: 'its latest backup has no files',
}

interface ScheduledVolume {
  readonly group: VolumeGroup
  readonly status: BackupStatus
  readonly policy: BackupPolicy
  readonly service: Service | undefined
  readonly verdict: BackupVerdict
  /** True if the backup command has no container, because the service was stopped on purpose. */
  readonly isSuspended: boolean
}

export function findBackupConditions(
  view: View,
  groups: readonly GroupFacts[],
  context: StatusContext,
): FoundCondition[] {
  const volumes = groups.flatMap(({ group, policy: { backups } }) =>
    backups.flatMap(({ name, use }) => {
      const policy = backupPolicyOf(use.task.serviceLabels)
      const status = group.backups.find((each) => each.name === name)
      const service = view.get('service', use.task.serviceId)
      const isSuspended =
        policy.command !== undefined && service !== undefined && isStopped(service.spec)
      const verdict = judgeBackup(view, { name, nodeId: group.primaryId })
      return status === undefined ? [] : { group, status, policy, service, verdict, isSuspended }
    }),
  )
  const byTarget = Map.groupBy(volumes, ({ policy }) => policy.targetName)
  return [
    ...[...byTarget].flatMap(([name, users]) => unusableTarget(view, name, users)),
    ...groups.flatMap(({ group }) => endedSchedules(view, group, context)),
    ...view.all('node').flatMap((node) => damagedBackups(view, node)),
    ...volumes.flatMap((volume) => uselessBackup(view, volume, volumes)),
    ...volumes.flatMap((volume) => jobs.flatMap((job) => failedJob(view, volume, job, context))),
    ...volumes.flatMap(({ group, status: { name, survey, backup, verify, sinceMs }, policy }) => {
      // A later backup repeats the warnings of a test restore that still apply.
      const isTestNewer = (verify?.succeededAtMs ?? 0) > (backup?.succeededAtMs ?? 0)
      const outcomes = isTestNewer ? [backup, verify] : [backup]
      return findRepositoryConditions({
        name,
        node: selectorOf(view, group.primaryId, name),
        isDump: policy.command !== undefined,
        survey,
        warnings: [...new Set(outcomes.flatMap((each) => each?.warnings ?? []))],
        sinceMs: backup?.succeededAtMs ?? sinceMs,
      })
    }),
  ]
}

/** Reports the damage that no scheduled job reports, such as that of a manual backup. */
function damagedBackups(
  view: View,
  { id: nodeId, data = [], updatedAtMs }: Node,
): FoundCondition[] {
  return data.flatMap(({ name, damagedTargets }) => {
    if (damagedTargets === undefined) return []
    const { primaryId = nodeId, backups = [] } = groupOn(view, nodeId, [name]) ?? {}
    const { backup, verify } = backups.find((each) => each.name === name) ?? {}
    if (primaryId !== nodeId || (backup?.error ?? verify?.error) !== undefined) return []
    if (judgeBackup(view, { name, nodeId }).type !== 'damaged') return []
    return {
      id: `volume-backup:backup:${nodeId}:${name}`,
      kind: 'volume-backup',
      subject: name,
      title: `${name} has a damaged backup`,
      message: `${name} has a damaged backup on ${nameOfNode(view, nodeId)}: ${restoreFailure}.`,
      sinceMs: updatedAtMs,
      isUrgent: false,
      follows: [],
      help: damageHelp,
      command: volumeCommand('backups', name, selectorOf(view, primaryId, name)),
      routine,
      causeIds: nodeCauses(nodeId),
    }
  })
}

function endedSchedules(view: View, group: VolumeGroup, context: StatusContext): FoundCondition[] {
  // An absent node keeps its last schedule, and gets the tasks of a new service only when it returns.
  if (view.get('node', group.primaryId)?.status.state === 'down') return []
  return endedBackupsOf(group).map(({ name, sinceMs, backup }) => ({
    id: `volume-backup:ended:${group.primaryId}:${name}`,
    kind: 'volume-backup',
    subject: name,
    title: `${name} is no longer backed up`,
    message: `${name} on ${nameOfNode(view, group.primaryId)} is no longer backed up, because no service mounts it with a backup schedule. ${describeLast('backup', backup?.succeededAtMs, context)} Later manual backups are not counted.`,
    sinceMs,
    isUrgent: false,
    isNote: true,
    follows: [],
    help: `This note ends after ${endedBackupDays} days.`,
  }))
}

function describeLast(noun: string, atMs: number | undefined, { nowMs }: StatusContext): string {
  return atMs === undefined
    ? `No ${noun} has succeeded yet.`
    : `The last successful ${noun} was ${formatAge(nowMs - atMs)} ago.`
}

function unusableTarget(
  view: View,
  name: string,
  users: readonly ScheduledVolume[],
): FoundCondition | [] {
  const target = checkTarget(view, name)
  if (target.type === 'usable') return []
  const names = formatNames([...new Set(users.map(({ status }) => status.name))])
  return {
    id: `volume-backup:target:${name}`,
    kind: 'volume-backup',
    subject: name,
    title: `The backup target ${name} is unusable`,
    message: `${names} cannot be backed up, because ${target.reason}`,
    sinceMs: Math.min(...users.map(({ status }) => status.sinceMs)),
    isUrgent: false,
    follows: [],
    help:
      target.cause === 'node'
        ? 'No backup at this target can be restored either. Keep its files, and correct SKEP_NODE or the node that it names.'
        : 'Create a secret with the lines RESTIC_REPOSITORY=... and RESTIC_PASSWORD=..., and name it in the service label skep.backup.target. For a secret of the Compose file, write secret:NAME.',
  }
}

/** Reports a volume whose latest backup has succeeded, but does not protect its data. */
function uselessBackup(
  view: View,
  { group, status, service, verdict: { type }, isSuspended }: ScheduledVolume,
  all: readonly ScheduledVolume[],
): FoundCondition | [] {
  const { name, backup, survey } = status
  const reason = faultReasons[type]
  if (reason === undefined || backup === undefined || backup.error !== undefined) return []
  // A program may have no use yet for one of its volumes. An emptied volume is reported as a shrink.
  const isFilled = (other: ScheduledVolume): boolean =>
    other.group === group && other.service === service && other.verdict.type === 'usable'
  if (type === 'empty' && (survey?.beforeShrink !== undefined || all.some(isFilled))) return []
  const sinceMs = Math.max(
    backup.succeededAtMs ?? 0,
    service?.updatedAtMs ?? 0,
    group.lastMove?.atMs ?? 0,
  )
  const command = volumeCommand('backup', name, selectorOf(view, group.primaryId, name))
  // After the user's own command, the volume waits for its schedule like a new volume.
  const isNote = type === 'new-data' || type === 'deleted' || isSuspended
  return {
    id: `volume-backup:${type}:${group.primaryId}:${name}`,
    kind: 'volume-backup',
    subject: name,
    title: `${name} has no usable backup`,
    message: `${name} has no usable backup, because ${reason}.`,
    sinceMs,
    isUrgent: false,
    follows: [],
    help:
      type === 'empty'
        ? `Check that it is mounted where the program writes its data, and then run "${command}".`
        : `To make a backup now, run "${command}".`,
    ...(isNote ? { isNote } : type === 'new-target' && { expectedUntilMs: sinceMs + graceMsMin }),
    routine,
    causeIds: nodeCauses(group.primaryId),
  }
}

function failedJob(
  view: View,
  { group, status, policy, verdict, isSuspended }: ScheduledVolume,
  job: (typeof jobs)[number],
  context: StatusContext,
): FoundCondition | [] {
  const schedule = policy[job.schedule]
  if (schedule === undefined || (isSuspended && job.key === 'backup')) return []
  const { name } = status
  const { succeededAtMs, error } = status[job.key] ?? {}
  const lastMs = Math.max(succeededAtMs ?? 0, status.sinceMs)
  const dueMs = missedRunMs(schedule, lastMs, context)
  if (error === undefined && dueMs === undefined) return []
  const last =
    verdict.type === 'usable' || verdict.type === 'never' || verdict.type === 'damaged'
      ? describeLast(job.noun, succeededAtMs, context)
      : `The volume has no usable backup (${backupFaults[verdict.type]}).`
  const node = nameOfNode(view, group.primaryId)
  const isDamaged = error?.startsWith(restoreFailure) === true
  const outcome = error === undefined ? 'an overdue' : isDamaged ? 'a damaged' : 'a failed'
  const due = error === undefined ? ` that was due at ${formatClock(dueMs ?? 0, context)}` : ''
  // These errors can quote the output of the user's program, which must stay out of alerts.
  const isQuoted = policy.command !== undefined || job.key === 'verify'
  const reason = error === undefined || isQuoted ? '.' : `: ${asSentence(error)}`
  // A manual backup does not apply the retention.
  const remedy = error?.startsWith(retentionFailure)
    ? { help: 'Correct the cause. Skep retries automatically, at least every six hours.' }
    : isDamaged
      ? {
          help: damageHelp,
          command: volumeCommand('backups', name, selectorOf(view, group.primaryId, name)),
        }
      : {
          help: 'Correct the cause, and then try again:',
          command: volumeCommand(job.command, name, selectorOf(view, group.primaryId, name)),
        }
  return {
    id: `volume-backup:${job.key}:${group.primaryId}:${name}`,
    kind: 'volume-backup',
    subject: name,
    title: `${name} has ${outcome} ${job.noun}`,
    message: `${name} has ${outcome} ${job.noun} on ${node}${due}${reason} ${last}`,
    ...(error !== undefined && isQuoted ? { quote: asSentence(`The error was: ${error}`) } : {}),
    sinceMs: dueMs ?? group.updatedAtMs,
    isUrgent: false,
    follows: [],
    ...remedy,
    routine,
    causeIds: [
      `volume-backup:target:${policy.targetName}`,
      `volume-backup:empty:${group.primaryId}:${name}`,
      ...nodeCauses(group.primaryId),
      ...group.names.map((each) => lossId(group.primaryId, each)),
    ],
  }
}
