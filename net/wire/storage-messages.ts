// Validates the reports that a node sends about its volume groups.

import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import {
  type BackupEvidence,
  type BackupSurvey,
  backupContents,
  originsMax,
  type SeenRepository,
  warningsMax,
} from '../../core/object/volume/backup-survey.ts'
import type { GroupReport } from '../../core/object/volume/storage-order.ts'
import {
  count,
  field,
  flag,
  id,
  list,
  oneOf,
  optional,
  refine,
  type Shape,
  shown,
  struct,
  text,
  timeMs,
  union,
} from './check.ts'

const key = { id, epoch: count() }
const error = shown(1_024)
/** The name of a volume, or the path of a directory. */
const name = text(4_096)
const ageMs = refine(timeMs, (ms) => Math.max(0, Math.round(ms)))

export const repositoryFields: Shape<SeenRepository> = {
  location: text(16_384),
  evidence: optional(
    struct<BackupEvidence>('evidence', {
      secretId: id,
      holderId: optional(id<NodeId>),
      dataId: text(64),
      epoch: count(),
      content: oneOf(...backupContents),
    }),
  ),
}

export const readSurvey = struct<BackupSurvey>('survey', {
  ...repositoryFields,
  beforeShrink: optional(shown(64)),
  others: list(
    struct<BackupSurvey['others'][number]>('origin', {
      origin: shown(64),
      count: count(),
      sizeBytes: count(),
    }),
    originsMax,
  ),
  isDeletionForbidden: optional(flag),
})

const job = {
  ...key,
  name,
  ageMs,
  error: optional(error),
  sizeBytes: optional(count()),
  warnings: optional(list(error, warningsMax)),
  survey: optional(readSurvey),
}

const report = union<GroupReport>('report', {
  copied: { ...key, nodeId: id, ageMs, isFinal: optional(flag) },
  'copy-failed': { ...key, nodeId: id, error, isRefused: flag },
  'caught-up': key,
  flushed: key,
  sealed: { ...key, ageMs: optional(ageMs), error: optional(error) },
  dropped: key,
  'set-aside': { ...key, names: list(name, limits.volumesPerNodeMax) },
  'backed-up': job,
  verified: job,
  surveyed: { ...key, name, survey: readSurvey },
})

/** Reads the message `{ reports }`. A group has at most one report for each copy and each job. */
export const readGroupReports = field(
  'storage.report',
  'reports',
  list(report, 8 * limits.volumesPerNodeMax),
)
