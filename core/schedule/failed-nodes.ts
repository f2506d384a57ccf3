// Records the nodes on which a slot (replica) has failed, so that the slot tries every eligible node
// before it returns to one. The record is passed from each task to its replacement, because the
// history of finished tasks is too short to cover more than a node or two.

import type { NodeId } from '../base/id.ts'
import { isInterrupted, isPrevented, type RestartHistory, type Task } from '../object/task.ts'
import { hasProgramRun, parseTaskFailure } from '../object/task-failure.ts'

/**
 * The number of failures after which a slot moves on to another node. A program that exits is
 * usually at fault itself, but a task whose program cannot even be started moves on at once.
 */
const attemptsPerRound = 3
/** The number of nodes in a slot's record. The node whose last failure is oldest is dropped first. */
const nodesMax = 256

/** Returns how often the task's slot has used up its attempts on the node. */
export function roundsOn({ restarts }: Task, nodeId: NodeId): number {
  const attempts = restarts?.failedOn?.find((each) => each.nodeId === nodeId)?.attempts ?? 0
  return Math.floor(attempts / attemptsPerRound)
}

/** Adds the end of a task to the history of its replacement. A stable task clears the record. */
export function withFailedNode(
  history: RestartHistory,
  task: Task,
  { isStable }: { readonly isStable: boolean },
): RestartHistory {
  const { failedOn: _replaced, ...rest } = history
  const { nodeId, slot, restarts: { failedOn: before = [] } = {} } = task
  if (isStable || slot === 0 || nodeId === undefined) return rest
  const used = attemptsUsed(task)
  const attempts = used + (before.find((each) => each.nodeId === nodeId)?.attempts ?? 0)
  const others = before.filter((each) => each.nodeId !== nodeId)
  const failedOn = used === 0 ? before : [...others, { nodeId, attempts }].slice(-nodesMax)
  return failedOn.length === 0 ? rest : { ...rest, failedOn }
}

function attemptsUsed({ status }: Task): number {
  if (isInterrupted(status)) return 0
  if (status.state === 'rejected' || status.download !== undefined || isPrevented(status))
    return attemptsPerRound
  if (status.state !== 'failed') return 0
  const failure = parseTaskFailure(status.error)
  return failure === undefined || hasProgramRun(failure) ? 1 : attemptsPerRound
}
