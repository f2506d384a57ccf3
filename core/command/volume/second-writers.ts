// Checks each new spec of a service, from any client, for a second writer on existing data.
//
//   the same project runs under another stack name        the spec is refused
//   a service that has left the stack's files still runs  the new tasks wait
//   a user shares a volume outside a stack's files        the command warns

import { present } from '../../base/assert.ts'
import { CodedError } from '../../base/error.ts'
import type { ServiceId } from '../../base/id.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import { describeVolume, isDirectoryName } from '../../object/volume/volume.ts'
import { areDisjoint } from '../../spec/constraint.ts'
import {
  gainedData,
  heldData,
  isSameProgram,
  projectConflict,
  sharingAdvice,
} from '../../spec/writers.ts'
import type { Draft } from '../../store/draft.ts'

interface WriterChange {
  readonly id: ServiceId
  readonly before?: ServiceSpec
  /** Present if the change is part of a deployment by a client that updates services one by one. */
  readonly listedIndex: number | undefined
  /** True for `service rollback`, whose sharing no file declares. */
  readonly isRollback?: boolean
}

/** Checks a service that the draft has just written, and returns the warnings. */
export function checkWriters(
  draft: Draft,
  { id, before, listedIndex, isRollback }: WriterChange,
): string[] {
  const service = present(draft.get('service', id), 'the service')
  const { spec, awaitedWriters: awaited = [] } = service
  if (listedIndex !== undefined) acceptWriter(draft, id)
  const gained = gainedData(spec, before)
  if (gained.length === 0) return []
  const others = draft
    .all('service')
    .filter((each) => each.id !== id && heldData(each.spec, gained))
  const conflict = projectConflict(spec, before, { others: others.map((each) => each.spec) })
  if (conflict !== undefined) throw new CodedError('conflict', conflict)
  const stack = spec.labels[namespaceLabel]
  const isSibling = (other: Service): boolean =>
    stack !== undefined && other.spec.labels[namespaceLabel] === stack
  // Such a client rewrites every service of its files, so a sibling that it skips has left them.
  const skipped = others.filter((each) => isSibling(each) && each.specVersion <= (listedIndex ?? 0))
  if (skipped.length > 0) {
    const awaitedWriters = [...new Set([...awaited, ...skipped.map((each) => each.id)])]
    draft.put<Service>({ ...service, awaitedWriters })
  }
  const warnings = others.flatMap((other) => {
    const name = heldData(other.spec, gained) ?? ''
    const fact = `Service ${spec.name} writes to ${describeVolume(name)}, which is also written by service ${other.spec.name}.`
    if (skipped.includes(other))
      return `${fact} If that service has left the stack's files, the new tasks wait until you deploy with --prune.`
    const isIntended = isSibling(other)
      ? !isRollback
      : isDirectoryName(name) && !isSameProgram(spec, other.spec)
    if (isIntended) return []
    const danger =
      isDirectoryName(name) &&
      areDisjoint(spec.task.placement?.constraints, other.spec.task.placement?.constraints)
        ? 'They run on different nodes, so this endangers a database only if the path is on shared storage.'
        : 'Two writers can corrupt a database.'
    return `${fact} ${danger} ${sharingAdvice}.`
  })
  return warnings.slice(0, 1)
}

/** Lets the services that wait for this writer start, because the stack's files list it too. */
function acceptWriter(draft: Draft, id: ServiceId): void {
  for (const service of draft.all('service')) stopAwaiting(draft, service, (each) => each === id)
}

export function stopAwaiting(
  draft: Draft,
  service: Service,
  isAccepted: (id: ServiceId) => boolean,
): void {
  if (service.awaitedWriters?.some(isAccepted) !== true) return
  const { awaitedWriters: before, ...rest } = service
  const awaitedWriters = before.filter((id) => !isAccepted(id))
  draft.put<Service>(awaitedWriters.length === 0 ? rest : { ...rest, awaitedWriters })
}
