// Describes what a backup job found in its repository. The managers store this for `agent status`.

import type { NodeId, SecretId } from '../../base/id.ts'

export interface BackupSurvey {
  /** The result of `locationOf`. A later job fails if it finds no repository there. */
  readonly location: string
  /** The ID of the backup that precedes a drastic shrink. */
  readonly beforeShrink?: string
  /** The origins that the retention does not cover, each with the size of its largest backup. */
  readonly others: readonly {
    readonly origin: string
    readonly count: number
    readonly sizeBytes: number
  }[]
  readonly isDeletionForbidden?: boolean
  /** Absent if a released agent has ordered, made or passed on the survey. */
  readonly evidence?: BackupEvidence
}

export const backupContents = ['files', 'empty', 'none'] as const

export interface BackupEvidence {
  /** A secret never changes, so its ID stands for the password and the keys without revealing them. */
  readonly secretId: SecretId
  /** The node that has the target's directory. Another machine may take over its host name. */
  readonly holderId?: NodeId
  /** The identity of the data at the time of the job. */
  readonly dataId: string
  readonly epoch: number
  /** What the latest backup of that data holds. */
  readonly content: (typeof backupContents)[number]
}

/** The part of a survey that a node keeps with its data, because manual backups have no group. */
export type SeenRepository = Pick<BackupSurvey, 'location' | 'evidence'>

/** A node reports this list for every volume, so it keeps only the latest targets. */
export const seenRepositoriesMax = 3

/** These limits keep the cluster state and the output of `agent status` small. */
export const originsMax = 16
export const warningsMax = 4

/** The error of a job whose retention has failed begins with this text. */
export const retentionFailure = 'the backup was stored, but old backups could not be removed'

/** The error with which a restore reports damage as the outcome of a backup begins with this text. */
export const restoreFailure = 'a restore could not read it'

/** Returns the error of a job that finds no repository. Agents report only this text. */
export function missingRepositoryText(target: string, lost: string, command: string): string {
  return `the target ${target} no longer has ${lost}; check that its disk is mounted, or accept the empty target with "${command}"`
}

export function isMissingRepository(error = ''): boolean {
  return /^the target .* no longer has /.test(error)
}
