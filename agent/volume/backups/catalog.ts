// Explains the backups in one repository to a user: their origins, the choice for a restore or a
// deletion, and the facts for `agent status`. core/object/volume/retention.ts makes the decisions.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { formatTime, formatUtc } from '../../../core/base/time.ts'
import { type BackupSurvey, originsMax } from '../../../core/object/volume/backup-survey.ts'
import {
  type Asker,
  backupBeforeShrink,
  historyOf,
  latestOf,
} from '../../../core/object/volume/retention.ts'
import { stateRepository } from '../../../core/object/volume/state-backup.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import { formatBytes, formatNames } from '../../../core/status/wording.ts'
import { findSnapshot, type Listing, pathOf, type Snapshot } from '../restic/snapshots.ts'
import type { BackupJson } from './messages.ts'

/** A volume or the cluster state, and its repository. */
export interface Subject {
  readonly name: string
  readonly repository: string
  readonly asker: Asker
  /** See `BackupOrder`. The catalog omits the backups of the other nodes. */
  readonly ownerId?: NodeId | undefined
  /** True if this cluster has used the repository at this target, which must therefore exist. */
  readonly isExpected: boolean
}

export type Catalog = Subject & Listing

/** Returns a backup by its ID, or else the latest one, with what the user must know about it. */
export function chooseBackup(
  catalog: Catalog,
  backupId = 'latest',
): { readonly snapshot: Snapshot; readonly remarks: readonly string[] } {
  const { name, snapshots, damagedIds, asker } = catalog
  if (damagedIds.some((id) => id.startsWith(backupId))) {
    throw new CodedError('damaged-data', `backup ${backupId} is damaged; choose another backup`)
  }
  const isAbsent = backupId !== 'latest' && !snapshots.some(({ id }) => id.startsWith(backupId))
  if (isAbsent && name !== stateRepository) {
    const text = `no such backup: ${backupId}; "agent volume backups ${shellWord(name)}" lists the IDs, and "agent volume restore --from SOURCE VOLUME ${backupId}" restores a backup of another volume`
    throw new CodedError('not-found', text)
  }
  if (backupId !== 'latest') return { snapshot: findSnapshot(snapshots, backupId), remarks: [] }
  const snapshot = findLatest(catalog)
  const { stamp } = snapshot
  const larger = backupBeforeShrink(snapshots, snapshot)
  const others = lastOfEachOrigin(snapshots).filter((each) => originOf(each) !== originOf(snapshot))
  const isOwn = asker.id !== undefined && historyOf([snapshot], asker).length > 0
  const ownSource =
    asker.id === undefined
      ? 'the data that the volume had earlier'
      : "other data than the volume's present files"
  const source = stamp?.origin.clusterId === asker.clusterId ? ownSource : 'ANOTHER CLUSTER'
  const remarks = [
    stamp &&
      !isOwn &&
      asker.clusterId !== undefined &&
      `Using ${describeChoices([snapshot])}, which comes from ${source}.`,
    larger &&
      `The data shrank drastically before this backup. The larger data is in ${describeChoices([larger])}.`,
    others.length > 0 &&
      `The target also has backups of other origins, which you can restore by ID: ${describeChoices(others)}.`,
  ]
  return { snapshot, remarks: remarks.filter((each) => typeof each === 'string') }
}

/** Returns the backup that was made together with the backup of another volume, or closest to it. */
export function chooseCompanion(catalog: Catalog, first: Snapshot): Snapshot {
  const distanceMs = ({ timeMs }: Snapshot): number => Math.abs(timeMs - first.timeMs)
  const [closest] = candidatesOf(catalog)
    .filter(({ stamp }) => stamp?.origin.clusterId === first.stamp?.origin.clusterId)
    .sort((a, b) => distanceMs(a) - distanceMs(b))
  return closest ?? findLatest(catalog)
}

/** Returns the IDs of the backups that a user has named by an origin or by an ID. */
export function findNamed({ name, snapshots, damagedIds, asker }: Catalog, word: string): string[] {
  if (/^[0-9a-f]{4,64}$/.test(word)) {
    return [findSnapshot([...snapshots, ...damagedIds.map((id) => ({ id }))], word).id]
  }
  const named = snapshots.filter((each) => originOf(each) === word)
  if (named.length === 0) {
    const text = `"${word}" is neither the ID nor the origin of a backup of ${describeSubject(name)}`
    throw new CodedError('not-found', text)
  }
  if (!named.some((each) => isCurrent(each, asker))) return named.map(({ id }) => id)
  const text = `${word} is the current origin of ${describeSubject(name)}; delete its backups by ID`
  throw new CodedError('failed-precondition', text)
}

/** `restored` is the backup whose data the volume has just received. */
export function surveyOf(
  { snapshots, asker }: Catalog,
  restored?: Snapshot,
): Pick<BackupSurvey, 'beforeShrink' | 'others'> {
  const latest = asker.id === undefined ? undefined : historyOf(snapshots, asker).at(-1)
  const larger = backupBeforeShrink(snapshots, latest, restored)
  const foreign = snapshots.filter((each) => each.isOwn && !isCurrent(each, asker))
  const others = [...Map.groupBy(foreign, originOf)].map(([origin, all]) => ({
    origin,
    count: all.length,
    sizeBytes: all.reduce((most, { sizeBytes = 0 }) => Math.max(most, sizeBytes), 0),
  }))
  return {
    ...(larger && { beforeShrink: larger.id.slice(0, 8) }),
    others: others.sort((a, b) => b.sizeBytes - a.sizeBytes).slice(0, originsMax),
  }
}

/** Returns the name of a backup's origin, which never looks like the ID of a backup. */
export function originOf({ stamp, isOwn }: Snapshot): string {
  if (stamp === undefined) return isOwn ? 'untagged' : 'restic'
  return `${stamp.origin.clusterId.slice(0, 6)}-${stamp.origin.id.slice(0, 6)}`
}

export function isCurrent({ stamp }: Snapshot, { clusterId, id }: Asker): boolean {
  return stamp !== undefined && stamp.origin.clusterId === clusterId && stamp.origin.id === id
}

export function describeBackup({ id, timeMs }: Snapshot): string {
  return `backup ${id.slice(0, 8)} from ${formatUtc(timeMs)}`
}

export function describeSubject(name: string): string {
  return name === stateRepository ? 'the cluster state' : describeVolume(name)
}

function findLatest(catalog: Catalog): Snapshot {
  const { name, snapshots, damagedIds, asker, isExpected } = catalog
  const choices = latestOf(candidatesOf(catalog), asker, isExpected)
  const [only] = choices
  if (only !== undefined && choices.length === 1 && damagedIds.length === 0) return only
  const offered = describeChoices(only === undefined ? lastOfEachOrigin(snapshots) : choices)
  const remedy = offered && `; add the ID of a backup to the command, such as ${offered}`
  const subject = describeSubject(name)
  if (damagedIds.length > 0) {
    throw new CodedError(
      'damaged-data',
      `a damaged backup of ${subject} may be the latest${remedy}`,
    )
  }
  if (offered === '') {
    const hint = name === stateRepository ? '' : '; after a rename, pass the former name to --from'
    throw new CodedError('not-found', `the target has no backup of ${subject}${hint}`)
  }
  const text = `the target has backups of other origins, so the latest backup of ${subject} is ambiguous${remedy}`
  throw new CodedError('failed-precondition', text)
}

/** Omits the snapshots that restic has made of other paths. */
function candidatesOf({ name, snapshots }: Catalog): Snapshot[] {
  return snapshots.filter(({ isOwn, paths }) => isOwn || paths.join('\0') === pathOf(name))
}

function lastOfEachOrigin(snapshots: readonly Snapshot[]): Snapshot[] {
  return [...new Map(snapshots.map((each) => [originOf(each), each])).values()]
}

function describeChoices(snapshots: readonly Snapshot[]): string {
  return formatNames(
    snapshots.map((each) => {
      const size = each.sizeBytes === undefined ? '' : `, ${formatBytes(each.sizeBytes)}`
      return `${describeBackup(each)} (origin ${originOf(each)}, node ${each.hostname}${size})`
    }),
  )
}

/** Returns the backups as the API lists them. Those of the current origin come last. */
export function listedBackups({ snapshots, asker }: Catalog): readonly BackupJson[] {
  const { current = [], other = [] } = Object.groupBy(snapshots, (each) =>
    isCurrent(each, asker) ? 'current' : 'other',
  )
  return [...other, ...current].map((snapshot) => ({
    ID: snapshot.id,
    CreatedAt: formatTime(snapshot.timeMs),
    Hostname: snapshot.hostname,
    Type: snapshot.isStream ? 'command' : 'files',
    ...defined({ Size: snapshot.sizeBytes }),
    Origin: originOf(snapshot),
    Current: isCurrent(snapshot, asker),
  }))
}
