// Defines the service labels that ask for copies and backups of a service's volumes.

export const copiesLabel = 'skep.volume.copies'
export const intervalLabel = 'skep.volume.interval'
export const failoverLabel = 'skep.volume.failover'
export const pauseLabel = 'skep.volume.pause'
export const backupScheduleLabel = 'skep.backup.schedule'
export const backupTargetLabel = 'skep.backup.target'
export const backupKeepLabel = 'skep.backup.keep'
export const backupCommandLabel = 'skep.backup.command'
export const backupVerifyLabel = 'skep.backup.verify'

/** How containers are kept from writing while the last changes are read. */
export type PausePolicy =
  | { readonly type: 'freeze'; readonly limitMs: number }
  | { readonly type: 'stop' }

export interface BackupPolicy {
  /** A cron expression. Without one, backups are made only on demand. */
  readonly schedule?: string
  /** The name of the secret that holds restic's environment variables. */
  readonly targetName: string
  readonly keep: Retention
  /** A shell command whose output is backed up instead of the files. */
  readonly command?: string
  /** The cron expression of the test restores. */
  readonly verify?: string
}

/** How many backups of each kind are kept, as with restic's --keep-* flags. */
export interface Retention {
  readonly last: number
  readonly hourly: number
  readonly daily: number
  readonly weekly: number
  readonly monthly: number
  readonly yearly: number
}
