// Replaces a task with an equal one on the same node, without a change to its service. The new task gets the
// node's present labels and secrets, and handover.ts swaps the two.

import { asId, type TaskId } from '../base/id.ts'
import type { Node } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import type { DesiredState, Task } from '../object/task.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { isEligible } from '../schedule/ranking.ts'
import { scheduleTasks } from '../schedule/scheduler.ts'
import type { ControlPass } from './controller.ts'
import { putTask } from './new-tasks.ts'
import type { TaskSlot } from './slots.ts'
import { isDirty } from './task-change.ts'
import { nextStateOf } from './update-settings.ts'

/** Returns the slot's only task, or its last one if it has used up its restarts. A slot in a handover has none. */
export function replaceableTaskOf(service: Service, { active, tasks }: TaskSlot): Task | undefined {
  if (active.length > 0) return active.length === 1 ? active[0] : undefined
  const last = tasks.at(-1)
  const hasFailed = last?.status.state === 'failed' && last.desiredState !== 'remove'
  return hasFailed && !isDirty(service, last) ? last : undefined
}

/** Returns undefined if the node would refuse the successor, which the handover would then drop. */
export function replaceOnNode(
  pass: ControlPass,
  service: Service,
  task: Task,
  node: Node,
): Task | undefined {
  const { draft } = pass
  const { restarts: _history, ...fresh } = task
  // A paused node takes only restarts.
  const history = node.spec.availability === 'pause' && { restarts: { count: 0, failures: 0 } }
  const fits = (desiredState: DesiredState): boolean => {
    const successor = { ...fresh, ...history, id: asId<TaskId>('successor'), desiredState }
    return isEligible(draft, forTask(usageOf(draft, node), successor), successor)
  }
  const desiredState = [nextStateOf(service), 'ready' as const].find(fits)
  return (
    desiredState && putTask(pass, service, { slot: task, desiredState, from: task, ...history })
  )
}

/** Like `replaceOnNode`, but for a command, and even a replica stays on the node. */
export function restartInPlace(
  pass: ControlPass,
  service: Service,
  task: Task,
  node: Node,
): boolean {
  const next = replaceOnNode(pass, service, task, node)
  if (next === undefined) return false
  pass.draft.put<Task>({ ...next, nodeId: node.id })
  // To the controllers, a pending task of an earlier change is one that the scheduler has refused.
  scheduleTasks(pass.draft, undefined, service.id)
  return true
}
