// What a node tells the managers about the data of its volumes and pinned directories. The node's own
// records decide (core/object/volume/data-record.ts), so a released manager may drop these reports.

import type { SeenRepository } from './backup-survey.ts'
import type { DataIdentity } from './data-identity.ts'
import type { SetAsideCause } from './destruction.ts'

export const dataLosses = ['missing', 'unmounted', 'replaced', 'moved', 'unreadable'] as const

/** Why a node cannot use the data that it has recorded for a name. */
export type DataLoss = (typeof dataLosses)[number]

/** Each text follows the name of the volume. */
export const lossTexts: Readonly<Record<DataLoss, string>> = {
  missing: 'is missing or has been replaced by an empty directory',
  unmounted: 'is on a disk that is not mounted',
  replaced: 'has been replaced by other files',
  moved: 'is outdated, because its data has moved to another node',
  unreadable: 'is on a disk that has failed or does not respond',
}

export interface DataReport {
  readonly name: string
  /** Absent until data with files has been copied or backed up. */
  readonly identity?: DataIdentity
  readonly loss?: DataLoss
  /** True if there are files in the place of an unmounted disk, to which a user may have moved the data. */
  readonly hasOtherFiles?: boolean
  /** True if a backup has ever been made from this data on this node. */
  readonly hasBackups?: boolean
  /** The targets at which a job could not read the latest backup, until one has stored or read a whole backup there. */
  readonly damagedTargets?: readonly string[]
  /** What this node's jobs have found of those backups, starting with the latest job. */
  readonly repositories?: readonly SeenRepository[]
  /** True for a day after the node has accepted a replacement of data without copies or backups. */
  readonly wasReplaced?: boolean
  readonly setAside?: SetAsideData
}

export interface SetAsideData {
  /** The name of the volume that held the data. */
  readonly from: string
  readonly cause: SetAsideCause
  /** The sum of `weightOf`, which approximates the size. */
  readonly weightBytes: number
  /** True if a restore of single paths has set only those paths aside. */
  readonly isPartial?: boolean
}

/** What a user can decide about lost data, and about data that was set aside. */
export type DataAction = 'accept' | 'discard'
