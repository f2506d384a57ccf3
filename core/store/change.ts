// A Change is one write that a log entry makes to the store. Applying a change is deterministic and
// cannot fail, because the leader validated the change before proposing it.

import type { NodeId } from '../base/id.ts'
import type { Node } from '../object/node.ts'
import type { ClusterObject, ObjectKind } from '../object/object.ts'

export type Change =
  | { readonly type: 'put'; readonly object: ClusterObject }
  | { readonly type: 'remove'; readonly kind: ObjectKind; readonly id: string }

/**
 * An applied change, with the object's old and new values. It is used to derive events and task
 * assignments, and to find the objects that must be processed again.
 */
export interface Applied {
  readonly index: number
  readonly before: ClusterObject | undefined
  readonly after: ClusterObject | undefined
}

/**
 * Returns the earlier version of each node that these changes modify. The value is undefined for a
 * new node.
 */
export function earlierNodes(applied: readonly Applied[]): ReadonlyMap<NodeId, Node | undefined> {
  const first = new Map<NodeId, Node | undefined>()
  for (const { before, after } of applied) {
    const node = after ?? before
    if (node?.kind !== 'node' || first.has(node.id)) continue
    first.set(node.id, before?.kind === 'node' ? before : undefined)
  }
  return first
}
