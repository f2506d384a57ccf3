// Writes the audit trail. Each record is an object of its own, so a log entry adds one record and
// removes at most one.

import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { type AuditId, makeId } from '../../base/id.ts'
import type { Random } from '../../base/random.ts'
import { sanitizeText } from '../../base/text.ts'
import { trackVolumes } from '../../control/volume/volumes.ts'
import { type AuditedJob, type AuditRecord, compareAudit } from '../../object/access/audit.ts'
import type { Author } from '../../object/access/author.ts'
import { nodeName } from '../../object/node.ts'
import type { ClusterObject } from '../../object/object.ts'
import { taskName } from '../../object/task.ts'
import type { Draft } from '../../store/draft.ts'
import { isInUse, levelWarnings, requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import type { Command, CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import type { Edit, Outcome } from './edits.ts'

/** Each author has its own limit, so that an author cannot push out the records of another. */
export const recordsPerAuthorMax = 200
/** This keeps the trail at about 2 MB. At the limit, the author with the most records loses one. */
export const recordsMax = 5_000
const textCharactersMax = 300

export type AuditOrigin = Pick<AuditRecord, 'authorId' | 'who' | 'from'>

/** Stored revisions identify their authors by these two forms of name, so neither may change. */
export const socketAuthorName = 'local socket'

export function keyAuthorName(name: string): string {
  return `key ${name}`
}

export function describeAuthor(view: View, author: Author): AuditOrigin {
  if (author.type === 'key') {
    const who = keyAuthorName(view.get('credential', author.id)?.name ?? author.id)
    return { authorId: `key:${author.id}`, who, from: author.address }
  }
  const from = nodeName(view.get('node', author.nodeId) ?? { id: author.nodeId })
  if (author.type === 'source') {
    return { authorId: `source:${author.stack}`, who: `source of ${author.stack}`, from }
  }
  return {
    authorId: author.type,
    who: author.type === 'socket' ? socketAuthorName : 'update policy',
    from,
  }
}

/** Raises the state level to that of the audit trail. Throws the error of `requireCapability`. */
export function startAudit(draft: Draft): CommandAnswer {
  const { id } = present(draft.cluster(), 'the cluster')
  if (isInUse(draft, 'audit-trail')) return { id, warnings: [] }
  // Existing volumes are adopted only while the state level is low.
  trackVolumes(draft)
  requireCapability(draft, 'audit-trail')
  const warning =
    'The cluster now uses state version 4 to store the audit trail. Skep 0.1.0 and early builds of 0.2.0 can no longer be its managers.'
  return { id, warnings: levelWarnings(draft, warning) }
}

/** Records the outcome of a command, unless the command has changed nothing. */
export function writeAudit(
  draft: Draft,
  {
    origin,
    command,
    outcome,
    random,
  }: {
    readonly origin: AuditOrigin
    readonly command: Command
    readonly outcome: Outcome
    readonly random: Random
  },
): void {
  const { answer } = outcome
  // A deployment rewrites every object of its stack, even if the object's spec stays the same.
  const edits = outcome.edits.filter(
    ({ before, after }) => !before || !after || changedFields(before, after).length > 0,
  )
  const edit =
    edits.find(({ before, after }) => (after ?? before)?.id === answer.id) ?? edits.at(-1)
  const object = edit?.after ?? edit?.before
  if (edit === undefined || object === undefined) return
  const { before, after } = edit
  const isRemoved =
    after === undefined || (after.kind === 'credential' && after.ended === 'removed')
  const action = isRemoved ? 'removed' : before === undefined ? 'created' : 'updated'
  addRecord(draft, {
    ...origin,
    id: makeId<AuditId>(random),
    command: command.type,
    action,
    subject: subjectOf(object),
    name: sanitizeText(nameOf(object), textCharactersMax),
    fields: action === 'updated' ? changedFields(before, after) : [],
    ...defined({ image: imageOf(edit) }),
    ...describeWebUi(edit),
  })
}

/** The address of the web UI is a field of the cluster, but users know it as an object of its own. */
function describeWebUi(
  edit: Edit,
): Pick<AuditRecord, 'action' | 'subject' | 'name' | 'fields'> | undefined {
  const [before, after] = [edit.before, edit.after].map((object) =>
    object?.kind === 'cluster' ? object.webUi : undefined,
  )
  const name = (after ?? before)?.domain
  if (name === undefined || equal(before, after)) return undefined
  const action = after === undefined ? 'removed' : before === undefined ? 'created' : 'updated'
  const fields = action === 'updated' ? changedFields(before, after) : []
  return { action, subject: 'web UI', name, fields: fields.filter((field) => field !== 'sinceMs') }
}

const jobSubjects: Readonly<Record<AuditedJob['job'], string>> = {
  backup: 'backup of',
  download: 'download of a backup of',
  restore: 'restore of',
  verify: 'verification of a backup of',
  forget: 'deletion of backups of',
}

type Request = Extract<Command, { type: 'job.requested' | 'host.accessed' }>

/**
 * Records a request that changes no state. Such requests have their own limits of records, so that a script
 * cannot push out its author's changes.
 */
export function recordJob(
  draft: Draft,
  request: Request,
  { author, random }: CommandContext,
): CommandAnswer {
  const id = makeId<AuditId>(random)
  if (author === undefined) return { id, warnings: [] }
  const origin = describeAuthor(draft, author)
  const { subject, name, detail } = describeRequest(draft, request)
  addRecord(draft, {
    ...origin,
    authorId: `${request.type === 'job.requested' ? 'job' : 'host'}:${origin.authorId}`,
    id,
    command: request.type,
    action: 'requested',
    subject,
    name: sanitizeText(name, textCharactersMax),
    fields: detail === undefined ? [] : [sanitizeText(detail, textCharactersMax)],
  })
  return { id, warnings: [] }
}

function describeRequest(
  view: View,
  request: Request,
): { readonly subject: string; readonly name: string; readonly detail: string | undefined } {
  if (request.type === 'host.accessed') {
    const { nodeId: id, address } = request
    const subject = address === undefined ? 'command on node' : 'connection through node'
    return { subject, name: nodeName(view.get('node', id) ?? { id }), detail: address }
  }
  const { job, volume, backup } = request
  const subject = `${jobSubjects[job]} ${volume === undefined ? 'the cluster state' : 'volume'}`
  return { subject, name: volume ?? '', detail: backup }
}

/** Stores a record within the limits of the trail. */
export function addRecord(
  draft: Draft,
  record: Omit<AuditRecord, 'kind' | 'version' | 'createdAtMs' | 'updatedAtMs'>,
): void {
  makeRoom(draft, record.authorId)
  draft.put<AuditRecord>({ ...record, kind: 'audit' })
}

/** Removes a record if one more record of this author would exceed a limit. */
function makeRoom(draft: Draft, authorId: string): void {
  const all = draft.all('audit')
  const own = all.filter((record) => record.authorId === authorId)
  if (own.length < recordsPerAuthorMax && all.length < recordsMax) return
  const groups =
    own.length < recordsPerAuthorMax
      ? [...Map.groupBy(all, (each) => each.authorId).values()]
      : [own]
  const most = Math.max(...groups.map(({ length }) => length))
  const candidates =
    own.length === most ? own : groups.filter(({ length }) => length === most).flat()
  const oldest = candidates.reduce((one, other) => (compareAudit(one, other) <= 0 ? one : other))
  draft.remove('audit', oldest.id)
}

function subjectOf(object: ClusterObject): string {
  if (object.kind !== 'credential') return object.kind.replace('-', ' ')
  return object.type === 'key' ? 'key' : 'join token'
}

function nameOf(object: ClusterObject): string {
  if (object.kind === 'cluster' || object.kind === 'upgrade') return ''
  if (object.kind === 'node') return nodeName(object)
  if (object.kind === 'task') return taskName(object)
  if (object.kind === 'volume-group') return object.names.join(', ')
  if ('name' in object) return object.name
  return 'spec' in object && 'name' in object.spec ? object.spec.name : object.id
}

function imageOf({ before, after }: Edit): AuditRecord['image'] {
  const [from, to] = [before, after].map((object) =>
    object?.kind === 'service'
      ? sanitizeText(object.spec.task.container.image, textCharactersMax)
      : undefined,
  )
  return to === undefined || from === to ? undefined : { ...defined({ from }), to }
}

/** The fields that the managers change with every update. */
const bookkeeping =
  /^(version|updatedAtMs|specVersion|updateStatus|unattended|imageIds|imageOrigin|earlierImageIds|imageUpdates|job|told|previous.*|healthySpec|fallbacks|revokedIndex|releasedAtMs)$/

/** Returns the names of the changed fields. The keys of labels and options are never included. */
function changedFields(before: unknown, after: unknown): readonly string[] {
  const [old, now]: Record<string, unknown>[] = [Object(before), Object(after)]
  const fields = Object.keys({ ...old, ...now }).flatMap((field) => {
    if (bookkeeping.test(field) || equal(old?.[field], now?.[field])) return []
    return ['spec', 'task', 'container'].includes(field)
      ? changedFields(old?.[field], now?.[field])
      : [field]
  })
  return [...new Set(fields)].sort()
}
