// An audit record describes one change by a person or a policy. It is written in the same log entry
// as the change, and `createdAtMs` is the time of the change. It holds no values except images.

import type { AuditId } from '../../base/id.ts'
import type { Meta } from '../meta.ts'

export interface AuditRecord extends Meta<AuditId> {
  readonly kind: 'audit'
  /** Identifies the author for the limit on records, as in "key:ID" or "source:shop". */
  readonly authorId: string
  /** The author for display, as in "key ci" or "update policy". */
  readonly who: string
  /** The address of a key's holder, or the name of the manager on which the author acted. */
  readonly from: string
  /** The type of the command, such as "service.update". */
  readonly command: string
  readonly action: 'created' | 'updated' | 'removed' | 'requested'
  /** The kind of the changed object for display, such as "service" or "join token". */
  readonly subject: string
  /** The name of the changed object. It is empty for the cluster and for an upgrade. */
  readonly name: string
  /** The names of the fields that an update has changed, or the backup that a job names. */
  readonly fields: readonly string[]
  /** Present if a service was created or its image has changed. */
  readonly image?: { readonly from?: string; readonly to: string }
}

/** A job on the backups of a volume or, without `volume`, on those of the cluster state. */
export interface AuditedJob {
  readonly job: 'backup' | 'download' | 'restore' | 'verify' | 'forget'
  readonly volume?: string
  /** The backup or the origin that the user has named. */
  readonly backup?: string
}

/** Describes the change, as in "updated service shop_web: image shop:41 -> shop:42, env". */
export function describeAudit({ action, subject, name, fields, image }: AuditRecord): string {
  const images = image && `image ${image.from === undefined ? '' : `${image.from} -> `}${image.to}`
  const details = [images ?? [], fields.filter((field) => field !== 'image')].flat().join(', ')
  return `${action} ${subject} ${name}`.trimEnd() + (details === '' ? '' : `: ${details}`)
}

/** Returns the kind of the record's object. The subject of a job is a phrase that names the job. */
export function kindOfAudit({ action, command, subject, name }: AuditRecord): string {
  if (action !== 'requested') return subject
  if (command === 'host.accessed') return 'node'
  return name === '' ? 'cluster' : 'volume'
}

/** Orders records from the oldest to the newest. */
export function compareAudit(one: AuditRecord, other: AuditRecord): number {
  return one.createdAtMs - other.createdAtMs || one.version - other.version
}
