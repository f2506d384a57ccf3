// Describes the stop of a cluster's only manager. No other node can send an alert, so that manager
// sends one before it stops. The alert is stored like any other, and is resolved after the next start.

import type { NodeId } from '../base/id.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { Condition } from '../status/condition.ts'
import type { View } from '../store/view.ts'
import { votersOf } from '../store/voters.ts'

/** Returns the cluster's voting manager, or undefined if there are several. */
export function onlyManagerOf(view: View, nonVoterIds: readonly NodeId[]): Node | undefined {
  const managers = votersOf(view, { nonVoterIds })
  return managers.length === 1 ? managers[0] : undefined
}

export function stopCondition(manager: Node, nowMs: number): Condition {
  const name = nodeName(manager)
  return {
    id: `node:${manager.id}`,
    kind: 'node',
    subject: name,
    nodeId: manager.id,
    title: `${name} is stopping`,
    message: `${name} is stopping, and is the only manager. Until its agent starts again, no task is replaced, no alert is sent, and you cannot make changes.`,
    sinceMs: nowMs,
    isUrgent: true,
    follows: [],
  }
}
