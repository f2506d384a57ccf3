// Describes the states of a service's slots for the commands that wait for them.

import type { TaskId } from '../base/id.ts'
import { type Failure, isEarlierFailure } from '../control/version/failure.ts'
import type { Obstacle } from '../control/version/obstacle.ts'
import type { SlotState } from '../control/version/slot-state.ts'
import { isExcusedSlot, slotStatesOf } from '../control/version/slot-state.ts'
import type { Service } from '../object/service.ts'
import type { View } from '../store/view.ts'

export interface SlotJson {
  readonly State: SlotState['type']
  /** Present in the state `failed`. */
  readonly Failure?: Failure['type']
  /** Present in the state `blocked`. */
  readonly Obstacle?: Obstacle['type']
  /** Present if a circumstance is the cause, or if the failure precedes the stack's latest deployment. */
  readonly IsExcused?: true
}

/** Maps the last task of the newest spec in each slot to the state of that slot. */
export function formatSlots(
  view: View,
  service: Service,
  nowMs: number,
): ReadonlyMap<TaskId, SlotJson> {
  return new Map(
    slotStatesOf(view, service, nowMs).map((state) => {
      const isExcused =
        state.type === 'failed'
          ? !state.isBlamed || isEarlierFailure(view, state.failure)
          : isExcusedSlot(state, nowMs)
      const json: SlotJson = {
        State: state.type,
        ...(state.type === 'failed' && { Failure: state.failure.type }),
        ...(state.type === 'blocked' && { Obstacle: state.obstacle.type }),
        ...(isExcused && { IsExcused: true }),
      }
      return [(state.tries.at(-1) ?? state.task).id, json]
    }),
  )
}
