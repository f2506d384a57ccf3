// A node whose engine is away is down, but names the tasks that still serve. Such a task keeps its traffic
// for as long as no replacement could run.

import { asId, type TaskId } from '../base/id.ts'
import { isLeased } from '../object/lease.ts'
import { survivorsOf } from '../object/node.ts'
import { isUp, type Task } from '../object/task.ts'
import { countExcluded, guestsOf } from '../schedule/guests.ts'
import { lanWait } from '../schedule/lan.ts'
import { type NodeUsage, usageOf, withTask } from '../schedule/node-usage.ts'
import { isEligible } from '../schedule/ranking.ts'
import { decideRestart } from '../schedule/restart-policy.ts'
import type { Draft } from '../store/draft.ts'

/** A change of another node can make room for a replacement, and wakes no controller of this task. */
export const survivorCheckMs = 15_000

/** Reports whether no replacement would run if the task of a node that is down were given up. */
export function isIrreplaceable(draft: Draft, task: Task): boolean {
  const lost = { ...task, status: { ...task.status, state: 'orphaned' } } as const
  if (task.slot === 0 || !decideRestart(lost, draft.nowMs).isAllowed) return true
  // The replacement would wait for the LAN address of this task.
  if (lanWait(draft, { ...task, id: asId<TaskId>('') }) !== undefined) return true
  // The tasks that have joined this task's network receive their traffic through it.
  const group = { owner: task, guests: guestsOf(draft, task) }
  return !roomLeft(draft, task).some(
    (usage) => isEligible(draft, usage, task) && countExcluded(draft, usage, group) === 0,
  )
}

/** Reports whether a successor must wait for the task's engine, because only that engine can end a task with a lease. */
export function isUnstoppable(draft: Draft, task: Task): boolean {
  return isLeased(task) && isSurvivor(draft, task)
}

/** Reports whether the task still serves on a node whose engine is away. */
export function isSurvivor(draft: Draft, task: Task): boolean {
  const node = isUp(task) ? draft.get('node', task.nodeId ?? '') : undefined
  return node !== undefined && survivorsOf(node).includes(task.id)
}

/** Returns the usage of all nodes, once the neighbours that this pass has given up have been replaced. */
function roomLeft(draft: Draft, { nodeId }: Task): readonly NodeUsage[] {
  const usages = draft.all('node').map((node) => usageOf(draft, node))
  for (const other of nodeId === undefined ? [] : draft.tasksOfNode(nodeId)) {
    const { state, atMs } = other.status
    if (other.slot === 0 || state !== 'orphaned' || atMs !== draft.nowMs) continue
    const usage = usages.find((each) => isEligible(draft, each, other))
    if (usage !== undefined) usages[usages.indexOf(usage)] = withTask(usage, other)
  }
  return usages
}
