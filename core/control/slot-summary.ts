// Outlook: what a slot that is handed over must know of the others, and of the nodes. It is found out once a pass and
// only when somebody asks: a service may have thousands of slots that all change places at a time.

import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { mayHave } from '../schedule/ranking.ts'
import { usagesSoon } from '../schedule/scheduler.ts'
import type { ControlPass } from './controller.ts'
import { isPlaced, isWithoutPlace, type TaskSlot } from './slots.ts'
import { provedAtMs } from './update-settings.ts'

export interface SlotSummary {
  /**
   * True if the same version has proved itself in another slot, and serves there. Were each slot to wait for its own
   * proof, ten replicas would take ten times as long, or twice their memory. A global service has one slot a node,
   * which nobody else can stand in for.
   */
  readonly isProvedElsewhere: (task: Task) => boolean
  /**
   * True if this slot serves, or is about to, and of the others of the service none does that stays: those that make
   * room come back first.
   */
  readonly isLastToStay: (slot: TaskSlot) => boolean
  /** The slot's task is to end before the next one starts. */
  readonly noteLeaving: (slot: TaskSlot) => void
  /** True if no other slot serves now, and one is about to. */
  readonly isLastToServe: (slot: TaskSlot) => boolean
  /** The slot's task has been told to end, and the next one does not run yet. */
  readonly noteGone: (slot: TaskSlot) => void
  /** True if an update elsewhere is about to leave room for the task. */
  readonly isRoomSoon: (task: Task) => boolean
}

/** For one pass over these slots, all that the service has. */
export function createSlotSummary(
  pass: ControlPass,
  service: Service,
  slots: readonly TaskSlot[],
): SlotSummary {
  const { draft } = pass
  const hasProved = (task: Task): boolean =>
    isServing(task) && provedAtMs(service, task) <= draft.nowMs
  const keysOf = (fits: (slot: TaskSlot) => boolean): Set<string> =>
    new Set(slots.filter(fits).map(({ key }) => key))
  const proved = once(() => slots.flatMap(({ active }) => active.filter(hasProved)))
  const placed = once(() => keysOf(({ active }) => active.some(isPlaced)))
  const staying = once(() => keysOf((slot) => stays(pass, slot)))
  const serving = once(() => keysOf(({ active }) => active.some(isServing)))
  const soon = once(() => usagesSoon(draft))
  return {
    isProvedElsewhere: ({ slot, specVersion }) =>
      slot !== 0 && proved().some((task) => task.slot !== slot && task.specVersion === specVersion),
    isLastToStay: ({ key }) =>
      placed().has(key) && hasOther(placed(), key) && !hasOther(staying(), key),
    noteLeaving: ({ key }) => void staying().delete(key),
    isLastToServe: ({ key }) => hasOther(placed(), key) && !hasOther(serving(), key),
    noteGone: ({ key }) => void serving().delete(key),
    isRoomSoon: (task) =>
      soon().some(
        (usage) =>
          (task.nodeId === undefined || task.nodeId === usage.node.id) &&
          mayHave(draft, usage, task),
      ),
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

/** True if somebody serves there who need not end for the next one. */
function stays(pass: ControlPass, { active }: TaskSlot): boolean {
  const next = active.at(-1)
  const isLeaving = next?.desiredState === 'ready' && !isWithoutPlace(pass, next)
  return !isLeaving && active.some(isServing)
}
