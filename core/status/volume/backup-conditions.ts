// Finds the volumes whose scheduled backups or test restores have failed, are overdue or have ended,
// and the target secrets that are missing or invalid.

import { nextTime, parseCron } from '../../base/cron.ts'
import { CodedError } from '../../base/error.ts'
import { hourMs } from '../../base/time.ts'
import { endedBackupDays } from '../../control/volume/backup-statuses.ts'
import { volumeCommand } from '../../object/volume/backup-commands.ts'
import { retentionFailure } from '../../object/volume/backup-survey.ts'
import { parseTarget } from '../../object/volume/backup-target.ts'
import {
  type BackupPolicy,
  backupPolicyOf,
  backupScheduleLabel,
} from '../../object/volume/storage-labels.ts'
import type { BackupStatus, VolumeGroup } from '../../object/volume/volume-group.ts'
import { isStopped } from '../../spec/stopped.ts'
import type { View } from '../../store/view.ts'
import { endedBackupsOf, nameOfNode } from '../../store/volume-groups.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { asSentence, formatAge, formatClock, formatNames } from '../wording.ts'
import { type GroupFacts, lossId, nodeCauses } from './group-facts.ts'
import { findRepositoryConditions } from './repository-conditions.ts'

/** A run is overdue after one period of its schedule, within these limits. */
const graceMsMin = hourMs
const graceMsMax = 6 * hourMs

const jobs = [
  { key: 'backup', schedule: 'schedule', noun: 'backup', command: 'backup' },
  { key: 'verify', schedule: 'verify', noun: 'test restore', command: 'restore --verify' },
] as const

interface ScheduledVolume {
  readonly group: VolumeGroup
  readonly status: BackupStatus
  readonly policy: BackupPolicy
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
      return status === undefined ? [] : { group, status, policy, isSuspended }
    }),
  )
  const byTarget = Map.groupBy(volumes, ({ policy }) => policy.targetName)
  return [
    ...[...byTarget].flatMap(([name, users]) => unusableTarget(view, name, users)),
    ...groups.flatMap(({ group }) => endedSchedules(view, group, context)),
    ...volumes.flatMap((volume) => jobs.flatMap((job) => failedJob(view, volume, job, context))),
    ...volumes.flatMap(({ group, status: { name, survey, backup, verify, sinceMs }, policy }) => {
      // A later backup repeats the warnings of a test restore that still apply.
      const isTestNewer = (verify?.succeededAtMs ?? 0) > (backup?.succeededAtMs ?? 0)
      const outcomes = isTestNewer ? [backup, verify] : [backup]
      return findRepositoryConditions({
        name,
        node: selectorOf(view, group, name),
        isDump: policy.command !== undefined,
        survey,
        warnings: [...new Set(outcomes.flatMap((each) => each?.warnings ?? []))],
        sinceMs: backup?.succeededAtMs ?? sinceMs,
      })
    }),
  ]
}

function endedSchedules(view: View, group: VolumeGroup, context: StatusContext): FoundCondition[] {
  return endedBackupsOf(group).map(({ name, sinceMs, backup }) => ({
    id: `volume-backup:ended:${group.primaryId}:${name}`,
    kind: 'volume-backup',
    subject: name,
    title: `${name} is no longer backed up`,
    message: `${name} on ${nameOfNode(view, group.primaryId)} is no longer backed up, because no service mounts it with a backup schedule. ${describeLast('backup', backup?.succeededAtMs, context)} Manual backups after the end of the schedule are not counted.`,
    sinceMs,
    isUrgent: false,
    isNote: true,
    follows: [],
    help: `To resume the backups, set the service label ${backupScheduleLabel}. Otherwise this note ends after ${endedBackupDays} days.`,
  }))
}

function describeLast(noun: string, atMs: number | undefined, { nowMs }: StatusContext): string {
  return atMs === undefined
    ? `No ${noun} has succeeded yet.`
    : `The last successful ${noun} was ${formatAge(nowMs - atMs)} ago.`
}

/** Returns the value for --node, if several nodes have a volume of this name. */
function selectorOf(view: View, { primaryId }: VolumeGroup, name: string): string | undefined {
  const isOnSeveral = (view.get('volume', name)?.places.length ?? 0) > 1
  return isOnSeveral ? nameOfNode(view, primaryId) : undefined
}

function unusableTarget(
  view: View,
  name: string,
  users: readonly ScheduledVolume[],
): FoundCondition | [] {
  const fault = targetFault(view, name)
  if (fault === undefined) return []
  const names = formatNames([...new Set(users.map(({ status }) => status.name))])
  return {
    id: `volume-backup:target:${name}`,
    kind: 'volume-backup',
    subject: name,
    title: `The backup target ${name} is unusable`,
    message: `${names} cannot be backed up, because the secret ${name} ${fault}`,
    sinceMs: Math.min(...users.map(({ status }) => status.sinceMs)),
    isUrgent: false,
    follows: [],
    help: 'Create a secret with the lines RESTIC_REPOSITORY=... and RESTIC_PASSWORD=..., and name it in the service label skep.backup.target. The default name is "backup".',
  }
}

function targetFault(view: View, name: string): string | undefined {
  const secret = view.named('secret', name)
  if (secret === undefined) return 'does not exist'
  try {
    parseTarget(secret.spec.data)
    return undefined
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return `is not a valid backup target: ${error.message}`
  }
}

function failedJob(
  view: View,
  { group, status, policy, isSuspended }: ScheduledVolume,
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
  const last = describeLast(job.noun, succeededAtMs, context)
  const node = nameOfNode(view, group.primaryId)
  const outcome = error === undefined ? 'an overdue' : 'a failed'
  const due = error === undefined ? ` that was due at ${formatClock(dueMs ?? 0, context)}` : ''
  // These errors can quote the output of the user's program, which must stay out of alerts.
  const isQuoted = policy.command !== undefined || job.key === 'verify'
  const reason = error === undefined || isQuoted ? '.' : `: ${asSentence(error)}`
  // A manual backup does not apply the retention.
  const remedy = error?.startsWith(retentionFailure)
    ? { help: 'Correct the cause. Skep retries automatically, at least every six hours.' }
    : {
        help: 'Correct the cause, and then try again:',
        command: volumeCommand(job.command, name, selectorOf(view, group, name)),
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
    causeIds: [
      `volume-backup:target:${policy.targetName}`,
      ...nodeCauses(group.primaryId),
      ...group.names.map((each) => lossId(group.primaryId, each)),
    ],
  }
}

/** Returns the first scheduled time after `lastMs` if that run is overdue. */
function missedRunMs(
  schedule: string,
  lastMs: number,
  { nowMs, zoneOffset }: StatusContext,
): number | undefined {
  const cron = parseCron(schedule)
  const dueMs = nextTime(cron, lastMs, zoneOffset)
  if (dueMs === undefined || nowMs < dueMs + graceMsMin) return undefined
  const nextMs = nextTime(cron, dueMs, zoneOffset) ?? Infinity
  return nowMs < Math.min(nextMs, dueMs + graceMsMax) ? undefined : dueMs
}
