// Keeps a group's backup statuses in line with the schedules of its services. The status of a volume
// that has lost its schedule is kept for a while, so that users notice the loss, and so that a service
// that is renamed or deployed again continues the volume's history.

import { dayMs } from '../../base/time.ts'
import type { BackupStatus, VolumeGroup } from '../../object/volume/volume-group.ts'
import type { ControlPass } from '../controller.ts'
import type { GroupPolicy } from './group-policy.ts'

export const endedBackupDays = 7

export function followSchedules(
  { draft: { nowMs }, wake }: ControlPass,
  { backups: before, endedBackups = [], ...group }: VolumeGroup,
  policy: GroupPolicy,
): VolumeGroup {
  const backups: BackupStatus[] = []
  const ended: BackupStatus[] = []
  for (const name of group.names) {
    const isNamed = (each: { readonly name: string }): boolean => each.name === name
    const [current, former] = [before.find(isNamed), endedBackups.find(isNamed)]
    if (policy.backups.some(isNamed)) {
      backups.push(current ?? { ...former, name, sinceMs: nowMs })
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
