// Describes what a backup job found in its repository. The managers store this for `agent status`.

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
}

/** These limits keep the cluster state and the output of `agent status` small. */
export const originsMax = 16
export const warningsMax = 4

/** The error of a job whose retention has failed begins with this text. */
export const retentionFailure = 'the backup was stored, but old backups could not be removed'
