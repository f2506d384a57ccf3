// Reads and writes the records that hold a stack's revisions. The records are Stack objects, whose
// IDs contain a slash and so cannot be the name of a stack. Every manager with state level 4 keeps
// them without reading them, so a followed commit never ends the possibility to roll an upgrade back.
//
//   shop/history     the list of revisions, and the latest rollout
//   shop/TOKEN.N     one part of the content of one or more revisions

import { present } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { asId, type StackId } from '../base/id.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import type { Stack } from '../object/stack.ts'
import {
  type Revision,
  revisionOf,
  type StackContent,
  type StackHistory,
  type StoredPart,
} from '../object/stack-revision.ts'
import type { Draft, Unstamped } from './draft.ts'
import type { View } from './view.ts'

/** The number of the newest revisions that are kept, in addition to those that a rollback needs. */
export const revisionsKept = 5

export function historyOf(view: Pick<View, 'get'>, stack: string): StackHistory | undefined {
  return view.get('stack', `${stack}/history`)?.history
}

export function contentOf(
  view: Pick<View, 'get'>,
  { parts }: Pick<Revision, 'parts'>,
): StackContent {
  const all = parts.map((id) => present(view.get('stack', id)?.part, `the part ${id}`))
  return {
    services: all.flatMap(({ services }) => services),
    networks: all.flatMap(({ networks }) => networks),
    files: all.flatMap(({ files }) => files),
  }
}

/** Returns the parts that the stack's revisions use. */
export function partsOf(view: Pick<View, 'get'>, stack: string): readonly StoredPart[] {
  const ids = new Set(historyOf(view, stack)?.revisions.flatMap(({ parts }) => parts))
  return [...ids].map((id) => ({ id, content: contentOf(view, { parts: [id] }) }))
}

/** Returns the services that have the stack's label, apart from one-off jobs. */
export function servicesOfStack(view: Pick<View, 'all'>, stack: string): readonly Service[] {
  return view
    .all('service')
    .filter(({ spec: { labels } }) => labels[namespaceLabel] === stack && !isOneOff(labels))
}

/** Returns a token that changes with each rollout, and with each change to a service's spec. */
export function baseOf(view: View, stack: string): string {
  const versions = servicesOfStack(view, stack).map(({ specVersion }) => specVersion)
  const sinceIndex = historyOf(view, stack)?.rollout.sinceIndex ?? 0
  return `${sinceIndex} ${versions.length} ${Math.max(0, ...versions)}`
}

/** Stores a history without the revisions that are no longer kept. */
export function putHistory(draft: Draft, stack: string, next: StackHistory): void {
  const { current, good, fetched, rollout } = next
  const previous = revisionOf(next, current)?.previous
  const spare = next.revisions.findLast(
    ({ number, verdict }) => verdict === 'good' && number !== good,
  )?.number
  const needed = [
    current,
    good,
    spare,
    previous,
    fetched?.number,
    rollout.replaced,
    next.pilot?.base,
    ...(rollout.inUse ?? []),
  ]
  const revisions = next.revisions.filter(
    ({ number }, at, { length }) => at >= length - revisionsKept || needed.includes(number),
  )
  const history = { ...next, revisions }
  if (equal(history, historyOf(draft, stack))) return
  draft.put<Stack>({ ...recordOf(stack, `${stack}/history`), history })
}

export function putPart(draft: Draft, stack: string, { id, content }: StoredPart): void {
  draft.put<Stack>({ ...recordOf(stack, id), part: content })
}

function recordOf(name: string, id: string): Unstamped<Stack> {
  return { kind: 'stack', id: asId<StackId>(id), name, grants: [] }
}

/** Removes the parts that no revision uses, except those whose IDs begin with `spared`. */
export function removeUnusedParts(draft: Draft, stack: string, spared?: string): void {
  const used = new Set(historyOf(draft, stack)?.revisions.flatMap(({ parts }) => parts))
  for (const { id, name, part } of draft.all('stack')) {
    if (name !== stack || part === undefined || used.has(id)) continue
    if (spared === undefined || !id.startsWith(spared)) draft.remove('stack', id)
  }
}

/** Removes the history of a stack that has no service and no network left, as after `stack rm`. */
export function forgetRemovedStack(draft: Draft, stack: string | undefined): void {
  if (stack === undefined || historyOf(draft, stack) === undefined) return
  const members = [...draft.all('service'), ...draft.all('network')]
  if (members.some(({ spec }) => spec.labels[namespaceLabel] === stack)) return
  draft.remove('stack', `${stack}/history`)
  removeUnusedParts(draft, stack)
}

/** Repeats an automatic change in all revisions of a service's stack, so that no rollback undoes it. */
export function amendRevisions(
  draft: Draft,
  { labels }: ServiceSpec,
  amend: (spec: ServiceSpec) => ServiceSpec,
): void {
  const stack = labels[namespaceLabel] ?? ''
  for (const { id, content } of partsOf(draft, stack)) {
    const services = content.services.map((each) => {
      const spec = amend(each.spec)
      if (spec === each.spec) return each
      const declared = each.declared && amend(each.declared)
      return { ...each, spec, ...defined({ declared }) }
    })
    if (!equal(services, content.services))
      putPart(draft, stack, { id, content: { ...content, services } })
  }
}
