// Defines the service labels that ask for copies and backups of a service's volumes.

import { defined } from '../../base/defined.ts'
import { CodedError } from '../../base/error.ts'
import { nsPerMs, parseDuration } from '../../base/time.ts'
import type { Labels } from '../meta.ts'
import { isDirectoryName } from './volume.ts'

export const copiesLabel = 'skep.volume.copies'
const intervalLabel = 'skep.volume.interval'
export const failoverLabel = 'skep.volume.failover'
export const pauseLabel = 'skep.volume.pause'
export const backupScheduleLabel = 'skep.backup.schedule'
export const backupTargetLabel = 'skep.backup.target'
export const backupKeepLabel = 'skep.backup.keep'
export const backupCommandLabel = 'skep.backup.command'
export const backupVerifyLabel = 'skep.backup.verify'

/** The maximum number of nodes that hold a volume, including the primary. */
export const copiesMax = 3
export const defaultTargetName = 'backup'
export const defaultRetention = '7d 4w 6m'

export interface StoragePolicy {
  /** The number of nodes that should hold the volumes, including the primary. */
  readonly copies: number
  /** The time between two rounds. The default depends on the cluster's traffic profile. */
  readonly intervalMs?: number
  /** How long the primary must be lost before a copy replaces it. Absent if a user decides. */
  readonly failoverMs?: number
  readonly pause: PausePolicy
}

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

/** Reports whether the labels ask for copies or scheduled backups. */
export function wantsGroup(labels: Labels): boolean {
  return Number(labels[copiesLabel]) > 1 || Boolean(labels[backupScheduleLabel])
}

/** Reads the labels of a service, which core/spec/storage-rules.ts has validated. */
export function storagePolicyOf(labels: Labels): StoragePolicy {
  const durationOf = (label: string): number | undefined =>
    labels[label] ? parseDuration(labels[label]) / nsPerMs : undefined
  return {
    copies: Number(labels[copiesLabel] || 1),
    ...defined({ intervalMs: durationOf(intervalLabel), failoverMs: durationOf(failoverLabel) }),
    pause:
      labels[pauseLabel] === 'stop'
        ? { type: 'stop' }
        : { type: 'freeze', limitMs: durationOf(pauseLabel) ?? 1_000 },
  }
}

/** Reads the validated labels of a service. Without labels, the result holds the defaults. */
export function backupPolicyOf(labels: Labels): BackupPolicy {
  return {
    targetName: labels[backupTargetLabel] || defaultTargetName,
    keep: parseRetention(labels[backupKeepLabel] || defaultRetention),
    ...defined({
      schedule: labels[backupScheduleLabel] || undefined,
      command: labels[backupCommandLabel] || undefined,
      verify: labels[backupVerifyLabel] || undefined,
    }),
  }
}

/** Parses counts such as "3 24h 7d 4w 6mo 2y", where 6m also means 6 months. Throws `invalid-argument`. */
export function parseRetention(text: string): Retention {
  const counts = new Map<string, number>()
  for (const word of text.trim().split(/[\s,]+/)) {
    const [, count, unit = ''] = /^([1-9]\d{0,4})([hdwmy]?)$/.exec(withShortMonths(word)) ?? []
    if (count === undefined || counts.has(unit)) {
      const message = `"${text}" must list how many backups to keep, as in "7d 4w 6mo": a number from 1 to 99999 for the latest backups, or with h, d, w, mo or y for hourly to yearly backups, and each unit only once`
      throw new CodedError('invalid-argument', message)
    }
    counts.set(unit, Number(count))
  }
  const of = (unit: string): number => counts.get(unit) ?? 0
  return {
    last: of(''),
    hourly: of('h'),
    daily: of('d'),
    weekly: of('w'),
    monthly: of('m'),
    yearly: of('y'),
  }
}

/** Rewrites "6mo" as "6m", which is the only spelling that released agents know. */
export function withShortMonths(retention: string): string {
  return retention.replace(/(?<=\d)mo\b/g, 'm')
}

/** Spells a retention out, as in "3 latest, 7 daily, 6 monthly". */
export function describeRetention({ last, ...periods }: Retention): string {
  return Object.entries({ latest: last, ...periods })
    .flatMap(([kind, count]) => (count === 0 ? [] : `${count} ${kind}`))
    .join(', ')
}

/**
 * Returns the name of a volume's repository below the backup target. `hostname` is given for a global
 * service, which has a separate volume on each node. The directory /srv/my_app becomes
 * "_dir_srv_my=5f=app". Different arguments never have the same result.
 */
export function repositoryName(name: string, hostname?: string): string {
  const encode = (character: string): string => `=${character.charCodeAt(0).toString(16)}=`
  const plain = (text: string): string => text.replace(/^[_.]|[^\w.-]/g, encode)
  const base = isDirectoryName(name)
    ? `_dir${name.replace(/[^a-zA-Z0-9./-]/g, encode).replaceAll('/', '_')}`
    : plain(name)
  return hostname === undefined ? base : `${base}@${plain(hostname)}`
}
