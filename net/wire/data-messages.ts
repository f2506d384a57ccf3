// Validates the identity of data, and what nodes report about their data.

import { type SeenRepository, seenRepositoriesMax } from '../../core/object/volume/backup-survey.ts'
import {
  type DataIdentity,
  type Predecessor,
  predecessorsMax,
} from '../../core/object/volume/data-identity.ts'
import {
  type DataReport,
  dataLosses,
  type SetAsideData,
} from '../../core/object/volume/data-report.ts'
import { setAsideCauses } from '../../core/object/volume/destruction.ts'
import { pathCharactersMax, selectedPathsMax } from '../../core/object/volume/selected-paths.ts'
import { count, flag, id, list, oneOf, optional, type Shape, shown, struct, text } from './check.ts'
import { repositoryFields } from './storage-messages.ts'

/** The name of a volume, or the path of a directory. */
export const dataName = text(4_096)

export const readSelectedPaths = list(text(pathCharactersMax), selectedPathsMax)

const writerFields: Shape<Predecessor> = { id: shown(64), epoch: count(), nodeId: id }

export const readDataIdentity = struct<DataIdentity>('identity', {
  ...writerFields,
  restoredEpoch: optional(count()),
  exchangedEpoch: optional(count()),
  wipeCount: optional(count()),
  predecessors: optional(list(struct<Predecessor>('predecessor', writerFields), predecessorsMax)),
})

export const readSeenRepositories = list(
  struct<SeenRepository>('repository', repositoryFields),
  seenRepositoriesMax,
)

export const readDamagedTargets = list(text(256), seenRepositoriesMax)

export const dataFields: Shape<Omit<DataReport, 'name'>> = {
  identity: optional(readDataIdentity),
  loss: optional(oneOf(...dataLosses)),
  hasOtherFiles: optional(flag),
  hasBackups: optional(flag),
  damagedTargets: optional(readDamagedTargets),
  repositories: optional(readSeenRepositories),
  wasReplaced: optional(flag),
  setAside: optional(
    struct<SetAsideData>('setAside', {
      from: dataName,
      cause: oneOf(...setAsideCauses),
      weightBytes: count(),
      isPartial: optional(flag),
    }),
  ),
}

export const readDataReport = struct<DataReport>('data', { name: dataName, ...dataFields })
