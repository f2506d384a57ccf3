// Decides how long the tasks of a silent node are kept. Traffic avoids such a node immediately, which is
// cheap to undo. Replacing its tasks is expensive, so Skep waits if enough other replicas serve.

import { minuteMs } from '../base/time.ts'
import { lateBootMessage, type Node, silentMessage } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { isUp } from '../object/task.ts'
import type { View } from '../store/view.ts'

/** Wi-Fi roaming, a NAT reset or a restarted switch usually takes less than this. */
const dropoutMsMax = 15_000
/** After a power failure, the machines of a site finish booting within about this time. */
export const lateBootMsMax = minuteMs

/** Returns the time until which the service's running tasks stay on a node that is down. */
export function keptUntilMs(view: View, service: Service, { status }: Node): number {
  const { message, downAtMs = -Infinity } = status
  if (message === lateBootMessage) return downAtMs + lateBootMsMax
  return message === silentMessage && isHalfServing(view, service)
    ? downAtMs + dropoutMsMax
    : -Infinity
}

function isHalfServing(view: View, { id, spec: { mode } }: Service): boolean {
  if (mode.type !== 'replicated') return false
  const slots = view
    .tasksOfService(id)
    .filter((task) => isUp(task) && view.get('node', task.nodeId ?? '')?.status.state !== 'down')
    .map(({ slot }) => slot)
  return 2 * new Set(slots).size >= mode.replicas
}
