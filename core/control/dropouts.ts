// Decides how long the tasks of a silent node are kept. Traffic avoids such a node immediately, which is
// cheap to undo. Replacing its tasks is expensive, so Skep waits if enough other replicas serve.
//
// A node whose engine is away is down too, but names the tasks that still serve. Such a task keeps its
// traffic for as long as no replacement could run.

import { minuteMs } from '../base/time.ts'
import { lateBootMessage, type Node, silentMessage } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { isUp, type Task } from '../object/task.ts'
import { filters } from '../schedule/filters.ts'
import { usageOf } from '../schedule/node-usage.ts'
import { decideRestart } from '../schedule/restart-policy.ts'
import type { Draft } from '../store/draft.ts'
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

/** A change of another node can make room for a replacement, and wakes no controller of this task. */
export const survivorCheckMs = 15_000

/** Reports whether no replacement would run if the task of a node that is down were given up. */
export function isIrreplaceable(draft: Draft, task: Task): boolean {
  const lost = { ...task, status: { ...task.status, state: 'orphaned' } } as const
  if (task.slot === 0 || !decideRestart(lost, draft.nowMs).isAllowed) return true
  return !draft.all('node').some((node) => {
    const usage = usageOf(draft, node)
    return filters.every(({ passes }) => passes(usage, task, draft))
  })
}

function isHalfServing(view: View, { id, spec: { mode } }: Service): boolean {
  if (mode.type !== 'replicated') return false
  const slots = view
    .tasksOfService(id)
    .filter((task) => isUp(task) && view.get('node', task.nodeId ?? '')?.status.state !== 'down')
    .map(({ slot }) => slot)
  return 2 * new Set(slots).size >= mode.replicas
}
