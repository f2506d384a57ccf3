// Names the containers that may outlive their service for long. No listing of services leads to them, and
// the author of a service chooses its grace period, even if that author is a leaked key.

import { formatDuration } from '../base/time.ts'
import { hasLongGrace } from '../object/lease.ts'
import { nodeName } from '../object/node.ts'
import { isStarted, taskName } from '../object/task.ts'
import { commandOnNode } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition } from './condition.ts'

export function findRemovedTaskNotes(view: View): readonly FoundCondition[] {
  return view.all('task').flatMap((task) => {
    if (!hasLongGrace(task) || view.get('service', task.serviceId) !== undefined) return []
    const node = view.get('node', task.nodeId ?? '')
    if (node === undefined || !(task.status.state === 'orphaned' || isStarted(task))) return []
    const isLost = node.status.state === 'down'
    const grace = formatDuration(task.spec.container.stopGraceNs ?? 0)
    return {
      id: `service:${task.id}`,
      kind: 'service',
      subject: task.serviceName,
      title: `${task.serviceName} is still stopping`,
      message: `The removed service ${task.serviceName} still has a container on ${nodeName(node)}, which may take ${grace} to stop${isLost ? ' after the node returns' : ''}`,
      help: 'To end it without a clean shutdown, run:',
      command: commandOnNode(view, node, `agent container kill ${taskName(task)}`),
      sinceMs: task.updatedAtMs,
      isUrgent: false,
      isNote: true,
      follows: [],
    }
  })
}
