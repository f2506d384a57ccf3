// The messages of the stream on which a manager asks a node to work with the backups of a volume.
// The manager sends one request and ends its direction. The node responds with lines of JSON, which
// the API passes on to the client, and ends the stream after a success or resets it with an error.

import { limits } from '../../../core/base/limits.ts'
import type { Task } from '../../../core/object/task.ts'
import type { BackupSurvey } from '../../../core/object/volume/backup-survey.ts'
import type { DataIdentity } from '../../../core/object/volume/data-identity.ts'
import type { PausePolicy } from '../../../core/object/volume/storage-labels.ts'
import type { BackupOrder } from '../../../core/object/volume/storage-order.ts'
import {
  count,
  flag,
  list,
  oneOf,
  optional,
  readFields,
  shown,
  struct,
  text,
  trusted,
} from '../../../net/wire/check.ts'
import { readDataIdentity, readSelectedPaths } from '../../../net/wire/data-messages.ts'
import { readSurvey } from '../../../net/wire/storage-messages.ts'

/** What a user has confirmed with the flags of a backup command. */
export interface Acceptance {
  readonly isShrinkAccepted?: boolean
  /** A missing repository is created even if the target had one before. */
  readonly isRepositoryNew?: boolean
}

/**
 * Released agents ignore `paths` and `source`, and would replace the whole volume with its own backup.
 * These fields therefore occur only in the following types, which such agents reject.
 */
export const selectiveTypes = ['files', 'download-selection', 'restore-selection', 'undo'] as const
export const requestTypes = [
  'backup',
  'list',
  'download',
  'restore',
  'verify',
  'forget',
  ...selectiveTypes,
] as const

export type RestoreSource =
  | { readonly type: 'backups'; readonly order: BackupOrder }
  /** `from` is the volume that held the files. */
  | { readonly type: 'set-aside'; readonly name: string; readonly from: string }

export interface BackupRequest extends Acceptance {
  readonly type: (typeof requestTypes)[number]
  /** The requested volume, followed by the volumes that its service uses together with it. */
  readonly backups: readonly BackupOrder[]
  readonly pause: PausePolicy
  /** The ID of a backup, or its beginning. The default is the latest. `forget` also takes an origin. */
  readonly backupId?: string
  /** Whether the backups that the retention policy does not keep are removed. */
  readonly isPruning: boolean
  /** Tasks whose mounts have the options with which a restore creates a missing volume. */
  readonly tasks: readonly Task[]
  /** The result of `selectPaths`. */
  readonly paths?: readonly string[]
  /** Where a restore takes the files from. The default is the volume's own backups. */
  readonly source?: RestoreSource
  /** True if the request reads the backups of a lost node. */
  readonly isOfLostNode?: boolean
}

/** Reports whether the request changes the files of its volume. */
export function isRestore(type: BackupRequest['type']): boolean {
  return type === 'restore' || type === 'restore-selection' || type === 'undo'
}

/** Returns the orders whose repositories the request uses. Data that was set aside needs no target. */
export function repositoryOrders({ type, backups, source }: BackupRequest): readonly BackupOrder[] {
  if (type === 'undo' || source?.type === 'set-aside') return []
  return source === undefined ? backups : [source.order]
}

export interface Restored {
  /** Absent if the volume is now empty, because nodes do not report the identity of such a volume. */
  readonly identity?: DataIdentity
  /** The date of the backup, if a whole backup was restored. */
  readonly backupAt?: string
}

export interface FileJson {
  readonly Path: string
  readonly Type: string
  readonly Size: number
  readonly ModifiedAt: string
}

export interface BackupMessage {
  /** The step that is in progress, and its progress in bytes. */
  readonly Status?: string
  readonly Current?: number
  readonly Total?: number
  /** A sentence about the result. */
  readonly Message?: string
  /** A sentence about a problem that does not fail the job. */
  readonly Warning?: string
  /** The volume in which a restore has kept the previous files. */
  readonly SetAside?: string
  /** The manager records this, and does not pass it on. */
  readonly Survey?: BackupSurvey
  /** The manager waits for this data to reach the copies, and does not pass the field on. */
  readonly Restored?: Restored
  /** One entry of a backup. */
  readonly File?: FileJson
  /** One entry of a list. */
  readonly Backup?: BackupJson
  /** The stamp of that entry, as restic's tags. Released agents send none. */
  readonly Tags?: readonly string[]
  /** A part of a download, in base64. */
  readonly Data?: string
}

export interface BackupJson {
  readonly ID: string
  readonly CreatedAt: string
  readonly Hostname: string
  readonly Type: 'files' | 'command'
  readonly Size?: number
  readonly Origin?: string
  /** True if the origin is the volume's present data in this cluster. */
  readonly Current?: boolean
}

export type SendMessage = (message: BackupMessage) => Promise<void>

export interface BackupClient {
  readonly send: SendMessage
  /** Aborts when the client disconnects, which cancels the job. */
  readonly signal: AbortSignal
}

export const dataBytesMax = 48 * 1024
export const messageCharactersMax = 4 * dataBytesMax
const wordCharactersMax = 64
const tagCharactersMax = 128
const tagsMax = 32

/** Only managers may send a request, so its orders and tasks are trusted like assignments. */
export const readBackupRequest = struct<BackupRequest>('request', {
  type: oneOf(...requestTypes),
  backups: list(trusted(readFields), limits.volumesPerNodeMax),
  pause: trusted(readFields),
  backupId: optional(text(64)),
  isPruning: flag,
  isShrinkAccepted: optional(flag),
  isRepositoryNew: optional(flag),
  tasks: list(trusted(readFields), 1),
  paths: optional(readSelectedPaths),
  source: optional(trusted(readFields)),
  isOfLostNode: optional(flag),
})

export const readBackupMessage = struct<BackupMessage>('message', {
  Status: optional(shown(256)),
  Current: optional(count()),
  Total: optional(count()),
  Message: optional(shown(16_384)),
  Warning: optional(shown(16_384)),
  SetAside: optional(shown(16_384)),
  Survey: optional(readSurvey),
  Restored: optional(
    struct<Restored>('restored', {
      identity: optional(readDataIdentity),
      backupAt: optional(shown(wordCharactersMax)),
    }),
  ),
  File: optional(
    struct<FileJson>('file', {
      Path: text(messageCharactersMax),
      Type: shown(wordCharactersMax),
      Size: count(),
      ModifiedAt: shown(wordCharactersMax),
    }),
  ),
  Backup: optional(
    struct<BackupJson>('backup', {
      ID: shown(64),
      CreatedAt: shown(64),
      Hostname: shown(256),
      Type: oneOf('files', 'command'),
      Size: optional(count()),
      Origin: optional(shown(64)),
      Current: optional(flag),
    }),
  ),
  Tags: optional(list(text(tagCharactersMax), tagsMax)),
  Data: optional(text(messageCharactersMax)),
})
