// After a node has joined or returned, this controller moves a service's tasks to nodes that have
// fewer tasks of that service. The controller runs continuously for services with the label
// skep.rebalance=true. For other services, it runs once for each request.
//
//   n1: 1 2 3 4   n2: -      ->   n1: 1 2 3   n2: 4   ->   n1: 1 2   n2: 3 4
//
// Tasks move one at a time, with the order and delay of a rolling update. A working task stops only
// when its replacement is ready.

import { fullUpdate } from '../object/defaults.ts'
import type { Node } from '../object/node.ts'
import { isRebalanced } from '../object/rebalance.ts'
import type { Service } from '../object/service.ts'
import { findMisplaced } from '../schedule/scheduler.ts'
import type { ControlPass } from './controller.ts'
import { putTask, slotsOf } from './slots.ts'
import { isUnderWay, isUnsettled } from './update.ts'
import { nextStateOf } from './update-settings.ts'

/**
 * A node must be unchanged for this long before rebalancing moves tasks to it. This avoids nodes
 * that keep going down and coming back.
 */
const settledMs = 30_000

/**
 * Runs the rebalancing controller once for a replicated service for which rebalancing is enabled or
 * has been requested.
 */
export function rebalanceTasks(pass: ControlPass, service: Service): void {
  if (service.spec.mode.type !== 'replicated' || !isRebalanced(service)) return
  if (isUnderWay(service.updateStatus)) return
  const config = fullUpdate(service.spec.update)
  const slots = slotsOf(pass.draft.tasksOfService(service.id))
  const isMoving = slots.some(
    ({ active }) => active.length > 1 || active.some((task) => isUnsettled(pass, task, 0, config)),
  )
  if (isMoving) return
  const task = findMisplaced(pass.draft, {
    tasks: slots.flatMap(({ active }) => active),
    mayTake: (node) => service.isRebalancing === true || isSettled(pass, node),
  })
  if (task !== undefined) {
    putTask(pass, service, { slot: task, desiredState: nextStateOf(service), from: task })
  } else if (service.isRebalancing === true) {
    const { isRebalancing: _done, ...rest } = service
    pass.draft.put<Service>(rest)
  }
}

function isSettled(pass: ControlPass, node: Node): boolean {
  const settledAtMs = node.updatedAtMs + settledMs
  if (settledAtMs <= pass.draft.nowMs) return true
  pass.wake(settledAtMs)
  return false
}
