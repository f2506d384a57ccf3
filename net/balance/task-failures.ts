// Selects the counters from which the agent learns that connections to a task fail
// (core/object/port-check.ts). The result is empty while all tasks work.

import { isFailing } from '../../core/base/failure-series.ts'
import { portCheckItemsMax, type TaskFailures } from '../../core/object/port-check.ts'
import type { TaskBackend } from './backend.ts'

/** Takes the backends of all TCP ports and host names. Several of them may lead to the same port. */
export function taskFailuresOf(backends: readonly TaskBackend[], nowMs: number): TaskFailures {
  const chosen = backends.filter(({ isChosen }) => isChosen)
  const local = chosen.filter(({ place }) => 'address' in place)
  const refusing = [...Map.groupBy(local, ({ key }) => key).values()].flatMap((same) => {
    const place = same.find(({ failuresInRow }) => failuresInRow > 0)?.place
    if (place === undefined) return []
    const failures = same.reduce((sum, { failuresInRow }) => sum + failuresInRow, 0)
    const connections = same.reduce((sum, { flowCount }) => sum + flowCount, 0)
    return { taskId: place.taskId, port: place.port, failures, connections }
  })
  const unanswered = chosen.flatMap(({ place: { taskId, port }, unanswered: failed }) =>
    failed !== undefined && isFailing(failed.series, nowMs)
      ? { taskId, port, protocol: failed.protocol }
      : [],
  )
  return { refusing, unanswered: unanswered.slice(0, portCheckItemsMax) }
}
