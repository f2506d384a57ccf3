// Finds out how far a box has come with the versions that it is offered, when another release replaces them.

import type { NodeId } from '../../base/id.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { Service } from '../../object/service.ts'
import type { View } from '../../store/view.ts'
import { tasksOn } from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { isHalted } from '../update-settings.ts'
import { hasCrashed } from '../version/failure.ts'
import { hasLeftRevision } from '../version/node-states.ts'
import { fallbackOn, isDueOn, offeredOn } from '../version/node-version.ts'
import { hasRun, runningTaskOf } from './running.ts'

/**
 * - `complete`: the box runs all versions that it is offered.
 * - `finishing`: it has started some of them, and nothing has failed. It gets the others too, or it would run
 *   parts of two releases until its next turn.
 * - `behind`: it has not begun, or cannot finish, and so keeps what it runs.
 */
export type Stage = 'complete' | 'finishing' | 'behind'

export function stageOn(view: View, services: readonly Service[], nodeId: NodeId): Stage {
  const lagging = services
    .filter((each) => !each.spec.labels[scheduleLabel] && !isDueOn(view, each, nodeId))
    .map((each) => offeredOn(view, each, nodeId))
    .filter((offered) => {
      const task = runningTaskOf(view, offered, nodeId)
      return task !== undefined && isDirty(offered, task)
    })
  if (lagging.length === 0) return 'complete'
  const sinceIndex = Math.max(...lagging.map(({ specVersion }) => specVersion))
  const begun = services
    .flatMap((each) => tasksOn(view, each, nodeId))
    .filter(({ specVersion }) => specVersion >= sinceIndex)
  // A released leader keeps no records, and updates the boxes service by service.
  const isStopped = (each: Service): boolean =>
    each.hold === undefined ||
    isHalted(each.updateStatus) ||
    hasLeftRevision(view, each) ||
    fallbackOn(view, each, nodeId) !== undefined
  return begun.some(hasRun) && !begun.some(hasCrashed) && !services.some(isStopped)
    ? 'finishing'
    : 'behind'
}
