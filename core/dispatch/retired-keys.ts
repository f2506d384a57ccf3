// Remembers the manager keys of demoted nodes. A node that is demoted and then promoted again may
// present its old key, if the node has not yet learned of the demotion. The old key must be
// rejected, because the node is about to delete that key.

import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import type { ClusterObject } from '../object/object.ts'
import type { Applied } from '../store/change.ts'

export class RetiredKeys {
  /** The most recently retired key of each node. */
  readonly #keys = new Map<NodeId, Uint8Array>()

  follow(applied: readonly Applied[]): void {
    for (const { before, after } of applied) {
      if (before?.kind !== 'node') continue
      const [old, current] = [before.keys.manager, managerKeyOf(after)]
      if (after === undefined) this.#keys.delete(before.id)
      else if (old !== undefined && current === undefined) this.#keys.set(before.id, old)
    }
  }

  has(nodeId: NodeId, key: Uint8Array): boolean {
    return equal(this.#keys.get(nodeId), key)
  }
}

function managerKeyOf(object: ClusterObject | undefined): Uint8Array | undefined {
  return object?.kind === 'node' ? object.keys.manager : undefined
}
