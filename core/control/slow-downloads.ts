// This controller moves a replica to another node if its image does not arrive on the chosen one.

import { defined } from '../base/defined.ts'
import { minuteMs } from '../base/time.ts'
import type { ImageDownload } from '../object/image-download.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { roundsOn, withFailedNode } from '../schedule/failed-nodes.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { isEligible } from '../schedule/ranking.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { putTask } from './new-tasks.ts'
import { hasEverStarted, isActive } from './slots.ts'
import { downloadMsMax } from './version/slot-state.ts'

/** A download that needs longer than this is given up if another node can be tried. */
const remainingMsMax = 10 * minuteMs
/** If this many nodes are slow, the cause is probably the source or the site's link. */
const slowNodesMax = 2
/** A node that joins, returns or gains room starts no pass for a service without a pending task. */
const otherNodeCheckMs = 30_000

export function leaveSlowNodes(pass: ControlPass, service: Service): void {
  const { draft } = pass
  for (const task of draft.tasksOfService(service.id)) {
    const { slot, status } = task
    if (slot === 0 || !isActive(task) || status.download === undefined || !isSlow(status.download))
      continue
    // The nodes on which the program has run have the image, so the replica can always return to those.
    const { failures = 0, failedOn = [] } = task.restarts ?? {}
    const isEarlierRun = (other: Task): boolean =>
      other.slot === slot && other.specVersion === task.specVersion && hasEverStarted(other)
    const hasRun = failures > 0 || draft.tasksOfService(service.id).some(isEarlierRun)
    if (isOneOff(task.serviceLabels) || (!hasRun && failedOn.length >= slowNodesMax)) continue
    const dueMs = status.atMs + downloadMsMax
    if (dueMs > draft.nowMs) {
      pass.wake(dueMs)
      continue
    }
    const restarts = withFailedNode(task.restarts ?? { count: 0, failures: 0 }, task, {
      isStable: false,
    })
    const isBeside = (task.hold?.next ?? task.desiredState) !== 'ready'
    const desiredState = stateOnOtherNode(draft, { ...task, restarts }, isBeside)
    if (desiredState === undefined) {
      pass.wake(draft.nowMs + otherNodeCheckMs)
      continue
    }
    draft.put<Task>({ ...task, desiredState: 'remove' })
    putTask(pass, service, {
      slot: { slot },
      desiredState,
      from: task,
      restarts,
      ...defined({ startAtMs: task.startAtMs }),
    })
  }
}

function isSlow({
  isStalled = false,
  doneBytes,
  totalBytes = 0,
  bytesPerSecond,
}: ImageDownload): boolean {
  return (
    isStalled ||
    (bytesPerSecond > 0 && (1_000 * (totalBytes - doneBytes)) / bytesPerSecond > remainingMsMax)
  )
}

/**
 * Returns the desired state with which a replica finds another node that may get its image, or undefined if it
 * finds none. A task that should start beside its predecessor may have to take that task's place instead.
 */
export function stateOnOtherNode(
  view: View,
  { nodeId: leftId, ...task }: Task,
  isBeside: boolean,
): 'running' | 'ready' | undefined {
  const hasCrashed = (task.restarts?.failures ?? 0) > 0
  const others = view
    .all('node')
    .filter(({ id }) => (hasCrashed ? id !== leftId : roundsOn(task, id) === 0))
  return (isBeside ? (['running', 'ready'] as const) : (['ready'] as const)).find((desiredState) =>
    others.some((node) =>
      isEligible(view, forTask(usageOf(view, node), { ...task, desiredState }), task),
    ),
  )
}
