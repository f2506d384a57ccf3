// Prevents collisions between node tags. Overlay networks identify a node by its tag, which is a
// short hash of its ID. A joining node chooses its own ID, so a malicious node could pick an ID
// whose tag equals that of a member. The tag of a joining node is therefore checked against the
// tags of all members. The tags are computed at the first join and then cached.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import { nodeTag } from '../../net/overlay/data-plane.ts'

export interface NodeTags {
  /** Throws `already-exists` if the node with this ID would have the same tag as another member. */
  readonly check: (id: NodeId) => void
  /** Updates the cached tags after the cluster state has changed. */
  readonly follow: (applied: readonly Applied[]) => void
}

/** Only tests override `tagOf`. */
export function createNodeTags(view: Pick<View, 'all'>, tagOf = nodeTag): NodeTags {
  let holders: Map<number, NodeId> | undefined
  return {
    check: (id) => {
      holders ??= new Map(view.all('node').map((node) => [tagOf(node.id), node.id]))
      const other = holders.get(tagOf(id))
      if (other === undefined || other === id) return
      const text = `the ID of node ${id} collides with node ${other} on overlay networks; join again to get a different ID`
      throw new CodedError('already-exists', text)
    },
    follow: (applied) => {
      for (const { before, after } of applied) {
        if (before === undefined && after?.kind === 'node') holders?.set(tagOf(after.id), after.id)
        // Rebuild the cache instead of deleting the removed node's tag. Another node may still have
        // the same tag if the two nodes joined concurrently.
        if (before?.kind === 'node' && after === undefined) holders = undefined
      }
    },
  }
}
