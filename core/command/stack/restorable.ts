// Decides which part of a stored revision a rollback or an automatic return may apply.
//
// Skep 0.3.0 stored the networks and files of a deploy key or a repository without checking them. A
// rollback may have more rights than that author, so it leaves out those that the role `deploy` could not
// apply now. Services need no such care, because every new or changed service had a step that was checked.

import type { AccessKey } from '../../object/access/access-key.ts'
import { belongsTo } from '../../object/stack.ts'
import type { Revision, RevisionFile, StackContent } from '../../object/stack-revision.ts'
import { contentOf, historyOf } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { keyAuthorName, socketAuthorName } from '../access/audit.ts'
import { type ContentScope, contentFaults } from '../access/revision.ts'

export interface Restorable {
  readonly content: StackContent
  readonly warnings: readonly string[]
}

/** The scope describes the rights of the rollback, and not those of the revision's author. */
export function restorableOf(revision: Revision, scope: ContentScope): Restorable {
  const { view, stack, isConfined } = scope
  const { services, networks, files } = contentOf(view, revision)
  // The plan itself explains a version that has been removed.
  const isStored = ({ id }: RevisionFile): boolean =>
    (view.get('secret', id) ?? view.get('config', id)) !== undefined
  const doubtful = { services: [], networks, files: files.filter(isStored) }
  const faults = isTrusted(view, revision)
    ? []
    : [...contentFaults(doubtful, { view, stack, isConfined: true })]
  const skipped = new Set(faults.map(({ object }) => object))
  return {
    content: {
      services,
      networks: networks.filter((each) => !skipped.has(each)),
      files: files.filter((each) => !skipped.has(each) && (!isConfined || belongsTo(each, stack))),
    },
    warnings: [
      ...removedKeyWarnings(revision, scope),
      ...faults.map(
        ({ kind, error }) =>
          `A ${kind} of revision ${revision.number} is not restored, because the revision's author could not apply it: ${error.message}`,
      ),
    ],
  }
}

/** A rollback must not silently undo the response to a leaked key. */
function removedKeyWarnings(revision: Revision, { view, stack }: ContentScope): readonly string[] {
  const { number, origin, atMs } = revision
  const earlier = historyOf(view, stack)?.revisions.findLast((each) => each.number < number)
  // A revision of the running services may come from any key that could change the stack since the earlier revision.
  const authors =
    origin.type === 'running'
      ? keysBetween(view, earlier?.atMs ?? -Infinity, atMs).filter(({ rights }) =>
          rights.role === 'deploy' ? rights.stack === stack : rights.role === 'admin',
        )
      : [keyOf(view, revision)]
  if (!authors.some((key) => key?.ended === 'removed')) return []
  return [
    `Revision ${number} may contain changes by an access key that has since been removed. If that key was leaked, deploy the stack from its files instead.`,
  ]
}

/** Reports whether the revision is known to come from an administrator, or from the cluster's own state. */
function isTrusted(view: View, revision: Revision): boolean {
  if (revision.origin.type === 'running' || revision.author === socketAuthorName) return true
  return keyOf(view, revision)?.rights.role === 'admin'
}

/** Finds the key that has stored the revision. Keys can have the same name, but not at the same time. */
function keyOf(view: View, { author, atMs }: Revision): AccessKey | undefined {
  return keysBetween(view, atMs, atMs).find(({ name }) => keyAuthorName(name) === author)
}

/** Returns the keys that existed at some time in the period. The cluster forgets long-removed keys. */
function keysBetween(view: View, fromMs: number, toMs: number): readonly AccessKey[] {
  return view
    .all('credential')
    .filter((each) => each.type === 'key')
    .filter(
      (key) => key.createdAtMs <= toMs && (key.ended !== 'removed' || key.updatedAtMs >= fromMs),
    )
}
