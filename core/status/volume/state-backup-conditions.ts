// Reports backups of the cluster state that have failed, are overdue, are old or cannot be restored.

import { shellWord } from '../../base/shell-word.ts'
import { dayMs, formatDay, hourMs } from '../../base/time.ts'
import {
  type StateBackup,
  stateBackupDueMs,
  stateRepository,
} from '../../object/volume/state-backup.ts'
import { backupFaults, judgeStateBackup } from '../../schedule/usable-backup.ts'
import { checkTarget, missedVersionOf, newerVersionOf } from '../../store/backup-targets.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { formatAge, formatClock } from '../wording.ts'
import { findRepositoryConditions } from './repository-conditions.ts'

type Problem = Pick<FoundCondition, 'title' | 'message' | 'sinceMs' | 'help' | 'command'>

const backupDaysMax = 30
const overdueMs = hourMs

export function findStateBackupConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const { stateBackup, lastBackupMs } = view.cluster() ?? {}
  const problem = stateBackup
    ? (findBadTarget(view, stateBackup) ??
      findFailure(view, stateBackup, context) ??
      findLoss(view, stateBackup))
    : findOld(lastBackupMs, context)
  const { survey, warnings = [], succeededAtMs: sinceMs = context.nowMs } = stateBackup ?? {}
  const found = findRepositoryConditions({ name: stateRepository, survey, warnings, sinceMs })
  if (problem === undefined) return found
  const subject = 'the last backup'
  return [
    { id: 'backup', kind: 'backup', subject, isUrgent: false, follows: [], ...problem },
    ...found,
  ]
}

function findBadTarget(view: View, backup: StateBackup): Problem | undefined {
  const { targetName, sinceMs } = backup
  const target = checkTarget(view, targetName)
  if (target.type === 'unusable') {
    return {
      title: 'The backup target of the cluster state is unusable',
      message: `The last backup of the cluster state cannot be restored, and no new one can be made, because ${target.reason}.`,
      sinceMs,
      help: 'Deploy a corrected secret, or choose another target with "agent backup --target SECRET".',
    }
  }
  const newer = newerVersionOf(view, targetName)
  // The leader follows a missed version automatically.
  if (newer === undefined || missedVersionOf(view, backup) !== undefined) return undefined
  return {
    title: 'The backups of the cluster state use an outdated secret',
    message: `The last backup of the cluster state still uses the secret ${targetName}, so the newer version ${newer.spec.name} may not be able to restore it.`,
    sinceMs: newer.createdAtMs,
    help: 'If you trust the newer version, use it:',
    command: `agent backup --target ${shellWord(newer.spec.name)}`,
  }
}

function findLoss(view: View, backup: StateBackup): Problem | undefined {
  const { type } = judgeStateBackup(view, backup)
  if (type === 'usable' || type === 'never') return undefined
  return {
    title: 'The cluster state has no usable backup',
    message: `The last backup of the cluster state cannot be restored (${backupFaults[type]}).`,
    sinceMs: backup.succeededAtMs ?? backup.sinceMs,
    command: 'agent backup --now',
  }
}

function findFailure(view: View, backup: StateBackup, context: StatusContext): Problem | undefined {
  const { nowMs, zoneOffset } = context
  const { error, succeededAtMs, sinceMs } = backup
  const dueMs = stateBackupDueMs(backup, zoneOffset) ?? Number.POSITIVE_INFINITY
  if (error === undefined && nowMs < dueMs + overdueMs) return undefined
  const problem =
    error === undefined ? `was due at ${formatClock(dueMs, context)}` : `failed: ${error}`
  const age =
    succeededAtMs === undefined
      ? 'No backup has been stored with these settings.'
      : judgeStateBackup(view, backup).type === 'usable'
        ? `The newest stored backup is ${formatAge(nowMs - succeededAtMs)} old.`
        : 'The target has no usable backup.'
  return {
    title: `The backup of the cluster state ${error === undefined ? 'is overdue' : 'failed'}`,
    message: `The last backup of the cluster state ${problem}. ${age}`,
    sinceMs: dueMs <= nowMs ? dueMs : (succeededAtMs ?? sinceMs),
    help: 'The leader retries every five minutes. To retry now, run:',
    command: 'agent backup --now',
  }
}

/** A cluster without any backup is not reported, because its operator might use another tool. */
function findOld(atMs: number | undefined, { nowMs }: StatusContext): Problem | undefined {
  if (atMs === undefined || nowMs - atMs < backupDaysMax * dayMs) return undefined
  return {
    title: 'The last backup is out of date',
    message: `The last backup is ${Math.floor((nowMs - atMs) / dayMs)} days old.`,
    sinceMs: atMs + backupDaysMax * dayMs,
    // The file name includes the date, so that the command does not overwrite the previous backup.
    command: `agent backup cluster-${formatDay(nowMs)}.backup`,
  }
}
