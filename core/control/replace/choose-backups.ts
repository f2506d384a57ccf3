// Chooses the backups that a replacement restores. A repository may also hold the backups of other
// nodes with the same host name, and those that the new node has made of its empty volumes.

import { CodedError } from '../../base/error.ts'
import type { FormerNode } from '../../object/node-replacement.ts'
import {
  type Backup,
  backupBeforeShrink,
  compareBackups,
  stampedOf,
} from '../../object/volume/retention.ts'
import { backupScheduleLabel } from '../../object/volume/storage-labels.ts'
import { describeVolume } from '../../object/volume/volume.ts'
import type { PlannedVolume } from './plan.ts'

export interface ListedVolume {
  readonly volume: PlannedVolume
  readonly backups: readonly Backup[]
}

export interface ChosenBackup {
  readonly volume: PlannedVolume
  readonly backup: Backup
}

/** Returns the backups of the old node's own data, oldest first. */
export function ownBackups(
  old: FormerNode,
  { volume: { identity }, backups }: ListedVolume,
): readonly Backup[] {
  const stamped = stampedOf(backups)
  const written = stamped.filter(({ stamp }) => stamp.origin.nodeId === old.id)
  if (identity === undefined)
    return old.hasUntaggedBackups
      ? backups.filter(({ stamp }) => !stamp).sort(compareBackups)
      : written
  const ofData = stamped.filter(({ stamp }) => stamp.origin.id === identity.id)
  // A node that was lost before its first backup still had the data of its predecessor.
  return ofData.filter(
    (each) => written.includes(each) || each.stamp.origin.epoch <= identity.epoch,
  )
}

/**
 * Returns the latest backup of each volume, or the backup that `askedIds` names. Every volume must have
 * a backup. The volumes of one service come from one run, which gives all its backups the same time.
 */
export function chooseBackups(
  listed: readonly ListedVolume[],
  askedIds: readonly string[],
): readonly ChosenBackup[] {
  const unknown = askedIds.find(
    (asked) => !listed.some(({ backups }) => backups.some(({ id }) => id.startsWith(asked))),
  )
  if (unknown !== undefined) {
    const text = `the old node has no backup ${unknown}; see "agent volume backups --node NODE VOLUME"`
    throw new CodedError('not-found', text)
  }
  const runs = Map.groupBy(listed, ({ volume: { name, task } }) =>
    task === undefined
      ? name
      : `${task.serviceName} ${Boolean(task.serviceLabels[backupScheduleLabel])}`,
  )
  return [...runs.values()].flatMap((run) => chooseRun(run, askedIds))
}

function chooseRun(
  run: readonly ListedVolume[],
  askedIds: readonly string[],
): readonly ChosenBackup[] {
  const isAsked = ({ id }: Backup): boolean => askedIds.some((asked) => id.startsWith(asked))
  const asked = run.flatMap(({ backups }) => backups).find(isAsked)
  const isComplete = ({ timeMs }: Backup): boolean =>
    run.every(({ backups }) => backups.some((each) => each.timeMs === timeMs))
  const first = asked ?? run[0]?.backups.findLast(isComplete)
  return run.map(({ volume, backups }) => {
    const backup =
      backups.find(isAsked) ?? backups.findLast(({ timeMs }) => timeMs === first?.timeMs)
    if (backup === undefined) {
      const names = run.map((each) => describeVolume(each.volume.name)).join(' and ')
      const latest = run.map((each) => `--backup ${each.backups.at(-1)?.id.slice(0, 8)}`).join(' ')
      const text = `the backups of ${names} were not made together, so their data may not match; choose a backup for each, such as the latest with "${latest}"`
      throw new CodedError('failed-precondition', text)
    }
    // A failing disk may have lost the files before the node was lost.
    const larger = asked === undefined ? backupBeforeShrink(backups, backup) : undefined
    if (larger === undefined) return { volume, backup }
    const text = `${describeVolume(volume.name)} was emptied or shrank drastically before its latest backup; choose the larger data with "--backup ${larger.id.slice(0, 8)}", or the latest with "--backup ${backup.id.slice(0, 8)}"`
    throw new CodedError('failed-precondition', text)
  })
}
