// Replacing the task of one slot (replica) requires facts about the other slots and about the
// nodes. This file computes each fact lazily and at most once per controller run, because thousands
// of slots may be changing at the same time.

import type { Task } from '../object/task.ts'
import { isEligible } from '../schedule/ranking.ts'
import type { ControlPass } from './controller.ts'
import { isPlaced, isUnschedulable, type TaskSlot } from './slots.ts'
import { usageAfterUpdates } from './version/obstacle.ts'

export interface SlotSummary {
  /**
   * Reports whether a task of the same version has passed the monitoring period in another slot
   * (replica) and is still serving. If so, this slot does not wait for the monitoring period again.
   * If every slot waited, updating ten replicas one at a time would take ten times as long.
   * Updating them in parallel would need twice the memory. The result is always false for global
   * services, because a task on one node cannot substitute for a task on another.
   */
  readonly isProvedElsewhere: (task: Task) => boolean
  /**
   * Reports whether this slot (replica) is the last one that can serve requests. A slot is the last
   * one if its task is serving or starting, and no other slot will keep serving. In that case, the
   * task must not stop until the other slots are serving again.
   */
  readonly isLastToStay: (slot: TaskSlot) => boolean
  /** Records that the slot's task will stop before its successor starts. */
  readonly noteLeaving: (slot: TaskSlot) => void
  /**
   * Reports whether none of the other slots is serving yet, but at least one of them is about to
   * serve.
   */
  readonly isLastToServe: (slot: TaskSlot) => boolean
  /** Records that the slot's task was told to stop and its successor is not running yet. */
  readonly noteGone: (slot: TaskSlot) => void
  /** Reports whether another update is about to free enough resources for the task. */
  readonly isRoomSoon: (task: Task) => boolean
}

/** Creates the summary for one controller run. `slots` must contain all slots of the service. */
export function createSlotSummary(pass: ControlPass, slots: readonly TaskSlot[]): SlotSummary {
  const { draft } = pass
  const hasProved = (task: Task): boolean => isServing(task) && task.hasPassedTrial === true
  const keysOf = (fits: (slot: TaskSlot) => boolean): Set<string> =>
    new Set(slots.filter(fits).map(({ key }) => key))
  const proved = once(() => slots.flatMap(({ active }) => active.filter(hasProved)))
  const placed = once(() => keysOf(({ active }) => active.some(isPlaced)))
  const staying = once(() => keysOf((slot) => stays(pass, slot)))
  const serving = once(() => keysOf(({ active }) => active.some(isServing)))
  return {
    isProvedElsewhere: ({ slot, specVersion }) =>
      slot !== 0 && proved().some((task) => task.slot !== slot && task.specVersion === specVersion),
    isLastToStay: ({ key }) =>
      placed().has(key) && hasOther(placed(), key) && !hasOther(staying(), key),
    noteLeaving: ({ key }) => void staying().delete(key),
    isLastToServe: ({ key }) => hasOther(placed(), key) && !hasOther(serving(), key),
    noteGone: ({ key }) => void serving().delete(key),
    isRoomSoon: (task) =>
      draft.all('node').some((node) => {
        if ((task.nodeId ?? node.id) !== node.id) return false
        const { usage, leaving } = usageAfterUpdates(draft, node, task.serviceId)
        return leaving.length > 0 && isEligible(draft, usage, task)
      }),
  }
}

function once<T>(find: () => T): () => T {
  let found: { readonly value: T } | undefined
  return () => {
    found ??= { value: find() }
    return found.value
  }
}

function hasOther(keys: ReadonlySet<string>, key: string): boolean {
  return keys.size > (keys.has(key) ? 1 : 0)
}

function isServing({ status }: Task): boolean {
  return status.state === 'running'
}

/** Reports whether the slot has a running task that does not have to stop for its successor. */
function stays(pass: ControlPass, { active }: TaskSlot): boolean {
  const next = active.at(-1)
  const isLeaving = next?.desiredState === 'ready' && !isUnschedulable(pass, next)
  return !isLeaving && active.some(isServing)
}
