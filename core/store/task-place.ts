// Names the node of a task in messages.

import { nodeName } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import type { View } from './view.ts'

/**
 * Returns a suffix such as " on edge-3" for a task of a global service. The name of such a task is
 * not enough to identify the task.
 */
export function placeOf(view: View, { slot, nodeId }: Task): string {
  const node = slot !== 0 || nodeId === undefined ? undefined : view.get('node', nodeId)
  return node === undefined ? '' : ` on ${nodeName(node)}`
}
