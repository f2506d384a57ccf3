// Node tags: overlays know a node by a digest of its id that is short enough to be sought for. A joining node draws
// its id, so it must not have the tag of another's. They are found out at the first join, and kept from then on.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import { nodeTag } from '../../net/overlay/data-plane.ts'

export interface NodeTags {
  /** Throws already-exists if another member has the tag of this id. */
  readonly check: (id: NodeId) => void
  /** The view has changed. */
  readonly follow: (applied: readonly Applied[]) => void
}

/** `tagOf` is another only in tests. */
export function createNodeTags(view: Pick<View, 'all'>, tagOf = nodeTag): NodeTags {
  let holders: Map<number, NodeId> | undefined
  return {
    check: (id) => {
      holders ??= new Map(view.all('node').map((node) => [tagOf(node.id), node.id]))
      const other = holders.get(tagOf(id))
      if (other === undefined || other === id) return
      const text = `node ${id} would be taken for node ${other} on networks: join again, by another id`
      throw new CodedError('already-exists', text)
    },
    follow: (applied) => {
      for (const { before, after } of applied) {
        if (before === undefined && after?.kind === 'node') holders?.set(tagOf(after.id), after.id)
        // Two that joined at the same moment may have one tag: the other one still has it.
        if (before?.kind === 'node' && after === undefined) holders = undefined
      }
    },
  }
}
