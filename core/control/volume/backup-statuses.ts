// Keeps a group's backup statuses in line with the schedules of its services. The status of a volume
// that has lost its schedule is kept for a while, so that users notice the loss, and so that a service
// that is renamed or deployed again continues the volume's history.

import { defined } from '../../base/defined.ts'
import { dayMs } from '../../base/time.ts'
import { isMissingRepository } from '../../object/volume/backup-survey.ts'
import { backupScheduleLabel } from '../../object/volume/storage-labels.ts'
import type { BackupStatus, JobOutcome, VolumeGroup } from '../../object/volume/volume-group.ts'
import type { View } from '../../store/view.ts'
import type { ControlPass } from '../controller.ts'
import type { GroupPolicy } from './group-policy.ts'

export const endedBackupDays = 7

export function followSchedules(
  { draft, wake }: ControlPass,
  { backups: before, endedBackups = [], ...group }: VolumeGroup,
  policy: GroupPolicy,
): VolumeGroup {
  const { nowMs } = draft
  const backups: BackupStatus[] = []
  const ended: BackupStatus[] = []
  for (const name of group.names) {
    const isNamed = (each: { readonly name: string }): boolean => each.name === name
    const [current, former] = [before.find(isNamed), endedBackups.find(isNamed)]
    const isLeftBehind = current !== undefined && policy.uses.length === 0 && isAwaited(draft, name)
    if (policy.backups.some(isNamed) || isLeftBehind) {
      backups.push(current ?? { ...(former && resumed(former)), name, sinceMs: nowMs })
      continue
    }
    const status = current === undefined ? former : { ...current, sinceMs: nowMs }
    if (status === undefined) continue
    const untilMs = status.sinceMs + endedBackupDays * dayMs
    if (untilMs <= nowMs) continue
    ended.push(status)
    wake(untilMs)
  }
  return { ...group, backups, ...(ended.length > 0 && { endedBackups: ended }) }
}

/** Reports whether a task with a schedule waits for the volume, because its other volumes are elsewhere. */
function isAwaited(view: View, name: string): boolean {
  return view
    .pendingTasks()
    .filter(({ serviceLabels }) => serviceLabels[backupScheduleLabel])
    .some(({ spec }) => spec.container.mounts?.some(({ source }) => source === name))
}

/** The errors of an earlier schedule may have been corrected since, but lost backups stay lost. */
function resumed({ backup, verify, ...status }: BackupStatus): BackupStatus {
  const clear = (outcome: JobOutcome | undefined): JobOutcome | undefined =>
    outcome?.error === undefined || isMissingRepository(outcome.error)
      ? outcome
      : defined({ succeededAtMs: outcome.succeededAtMs })
  return { ...status, ...defined({ backup: clear(backup), verify: clear(verify) }) }
}
