// Order: stops a roll-out that waits for a service which has failed, say for the job that was to prepare its database,
// and lets it go on by itself once that is tried again. What served before serves on.
//
//   updating (new tasks wait) --job failed--> paused, or rolled back --job runs again--> updating
//
// So it is with the first tasks of a service: whoever waits for them is told, and not kept waiting.

import type { Service } from '../object/service.ts'
import { isYetToCome } from '../object/task.ts'
import type { ControlPass } from './controller.ts'
import { findWait } from './dependencies.ts'
import { isActive, isDirty } from './slots.ts'
import { isUnderWay, pauseUpdate, stopUpdate } from './update.ts'

/** One pass for a service; most depend on nothing, and have no task that waits. */
export function keepOrder(pass: ControlPass, service: Service): void {
  const { updateStatus: status, ...rest } = service
  const tasks = pass.draft.tasksOfService(service.id).filter(isActive)
  const hasOlderTasks = (): boolean =>
    service.job === undefined && tasks.some((task) => isDirty(service, task))
  if (status?.isWaiting === true) {
    if (findWait(pass, service, false)?.isFailing === true) return
    const { isWaiting: _over, ...before } = status
    const message = 'update in progress'
    pass.draft.put<Service>(
      hasOlderTasks() ? { ...rest, updateStatus: { ...before, state: 'updating', message } } : rest,
    )
    return
  }
  const isOpen = status === undefined || isUnderWay(status) || /completed$/.test(status.state)
  if (!isOpen || !tasks.some((task) => isYetToCome(task) && !isDirty(service, task))) return
  const wait = findWait(pass, service, false)
  if (wait?.isFailing !== true) return
  // One that is only scaled up has no update to take back.
  const stop = isUnderWay(status) || hasOlderTasks() ? stopUpdate : pauseUpdate
  stop(pass, service, { cause: `because it ${wait.text}`, isWaiting: true })
}
