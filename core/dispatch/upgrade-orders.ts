// Computes the assignments that tell a node when its turn in an upgrade begins, advances and ends.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import type { Upgrade, UpgradeOrder } from '../object/upgrade.ts'
import { turnsOf } from '../object/upgrade-state.ts'
import type { Applied } from '../store/change.ts'
import { noMeshChange } from './mesh.ts'
import { noOverlayChange } from './overlay.ts'
import type { Assignments } from './protocol.ts'

export function orderOf(upgrade: Upgrade | undefined, nodeId: NodeId): UpgradeOrder | undefined {
  return turnsOf(upgrade).find((turn) => turn.nodeId === nodeId)?.order
}

/** Returns an incremental message for each node whose order has changed. */
export function orderChanges(applied: readonly Applied[]): ReadonlyMap<NodeId, Assignments> {
  const changes = new Map<NodeId, Assignments>()
  for (const { before, after } of applied) {
    if (after?.kind !== 'upgrade') continue
    const was = before?.kind === 'upgrade' ? before : undefined
    for (const { nodeId } of [...turnsOf(was), ...turnsOf(after)]) {
      const order = orderOf(after, nodeId)
      if (equal(order, orderOf(was, nodeId))) continue
      changes.set(nodeId, {
        isComplete: false,
        tasks: [],
        removed: [],
        files: [],
        removedFiles: [],
        overlay: noOverlayChange,
        mesh: noMeshChange,
        upgrade: defined({ order }),
      })
    }
  }
  return changes
}
