// Records what a job has seen of the backups of one volume's data, and with which secret. A backup
// counts as a protection only while these facts still match the cluster
// (core/schedule/usable-backup.ts).

import { defined } from '../../base/defined.ts'
import type { NodeId, SecretId } from '../../base/id.ts'
import { type BackupEvidence, type SeenRepository, seenRepositoriesMax } from './backup-survey.ts'
import { type DataIdentity, isExchanged } from './data-identity.ts'
import type { DataRecord } from './data-record.ts'
import { type Asker, type Backup, historyOf, stampedOf } from './retention.ts'

type SizedBackup = Backup & { readonly sizeBytes?: number }

/** A released leader names no secret, so its jobs leave no evidence. */
export function evidenceOf(job: {
  readonly snapshots: readonly SizedBackup[]
  readonly asker: Asker
  readonly secretId: SecretId | undefined
  readonly holderId: NodeId | undefined
  /** The backup whose data the volume has just received. */
  readonly restored?: SizedBackup | undefined
}): BackupEvidence | undefined {
  const { snapshots, asker, secretId, holderId, restored } = job
  if (secretId === undefined || asker.id === undefined) return undefined
  // After a rebuild, the backups of the data come from the former cluster.
  const latest =
    historyOf(snapshots, asker).at(-1) ??
    restored ??
    stampedOf(snapshots).findLast(({ stamp }) => stamp.origin.id === asker.id)
  const content = latest === undefined ? 'none' : isEmptyBackup(latest) ? 'empty' : 'files'
  return { secretId, ...defined({ holderId }), dataId: asker.id, epoch: asker.epoch, content }
}

/** Reports whether a backup has no files. A file without contents has a weight, and so it counts. */
export function isEmptyBackup({ sizeBytes, stamp }: SizedBackup): boolean {
  return sizeBytes === 0 && (stamp?.weightBytes ?? 0) === 0
}

/**
 * Returns what a primary whose tasks have stopped reports to its successor about the backups. That node
 * writes in the next epoch, and no other node can delete a backup in between.
 */
export function handedOver(record: DataRecord | undefined): readonly SeenRepository[] {
  const { identity, repositories = [] } = record ?? {}
  return repositories.flatMap(({ location, evidence }) =>
    evidence === undefined || evidence.epoch !== identity?.epoch
      ? []
      : { location, evidence: { ...evidence, epoch: evidence.epoch + 1 } },
  )
}

/** Returns the record with another identity. The evidence outlasts a restore, because the data has stayed on its node. */
export function withIdentity(
  { identity: old, isNew: _isNew, ...record }: DataRecord,
  identity: DataIdentity | undefined,
): DataRecord {
  const epoch = isExchanged(old, identity) ? identity?.epoch : undefined
  const repositories = record.repositories?.map(({ evidence, ...seen }) => ({
    ...seen,
    ...(evidence && {
      evidence: epoch && evidence.epoch === old?.epoch ? { ...evidence, epoch } : evidence,
    }),
  }))
  return { ...record, ...defined({ identity, repositories }) }
}

/** Returns the record of a volume after a job has found the latest backup at a target damaged, or whole. */
export function withDamage(record: DataRecord, targetName: string, isDamaged: boolean): DataRecord {
  const { damagedTargets = [], ...rest } = record
  const all = [
    ...(isDamaged ? [targetName] : []),
    ...damagedTargets.filter((each) => each !== targetName),
  ]
  return all.length === 0 ? rest : { ...rest, damagedTargets: all.slice(0, seenRepositoriesMax) }
}

/** Returns the record of a volume after a job has looked at one of its repositories. */
export function withSeenRepository(
  record: DataRecord,
  { location, evidence }: SeenRepository,
): DataRecord {
  // Any node can open a repository, even if it has other data of that name, or none.
  if (evidence === undefined ? !record.repositories : evidence.dataId !== record.identity?.id)
    return record
  const others = (record.repositories ?? []).filter((each) => each.location !== location)
  const all = [{ location, ...defined({ evidence }) }, ...others]
  return { ...record, repositories: all.slice(0, seenRepositoriesMax) }
}
