// This controller replaces a task whose node now selects another secret (skep.node-secret). The service has not
// changed, so this is no release, and the other nodes keep their tasks. A box still waits for its update window.

import { equal } from '../base/equal.ts'
import { minuteMs } from '../base/time.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Node } from '../object/node.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import type { Service } from '../object/service.ts'
import { isUp, type Task } from '../object/task.ts'
import { windowsAt } from '../object/window.ts'
import { findNodeSecrets } from '../schedule/node-secrets.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { isEligible } from '../schedule/ranking.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { isOfFleet } from './fleet/records.ts'
import { putTask } from './new-tasks.ts'
import { slotsOf } from './slots.ts'
import { nextStateOf } from './update-settings.ts'

/** A job gets the new value in its next run. */
export function followNodeSecrets(pass: ControlPass, service: Service): void {
  const { draft } = pass
  const { labels } = service.spec
  if (!labels[nodeSecretLabel] || service.job !== undefined) return
  const isUrgent = historyOf(draft, labels[namespaceLabel] ?? '')?.rollout.isUrgent === true
  const closedUntilMs = windowsAt(draft)
  const slots = slotsOf(tasksIn(pass, service))
  for (const { number, active } of slots) {
    const [task, other] = active
    const node = draft.get('node', task?.nodeId ?? '')
    if (task === undefined || other !== undefined || node === undefined) continue
    if (!hasOutdatedSecret(draft, task, node)) continue
    const opensAtMs = isOfFleet(service.spec) && !isUrgent ? closedUntilMs(node) : undefined
    if (opensAtMs !== undefined) {
      pass.wake(opensAtMs === 0 ? draft.nowMs + minuteMs : opensAtMs - draft.wall.offsetMs)
      continue
    }
    // The replicas of one site take turns.
    const isSiteBusy = ({ active: [first, second] }: (typeof slots)[number]): boolean =>
      first !== undefined &&
      first !== task &&
      (second !== undefined || !isUp(first)) &&
      [first, second].some((each) => isSameSite(draft, each, node))
    if (number > 0 && slots.some(isSiteBusy)) continue
    const { restarts: _restarts, ...again } = { ...task, desiredState: 'ready' } as const
    if (!isEligible(draft, forTask(usageOf(draft, node), again), again)) continue
    putTask(pass, service, { slot: task, desiredState: nextStateOf(service), from: task })
    if (number > 0) return
  }
}

function isSameSite(view: View, task: Task | undefined, node: Node): boolean {
  const own = view.get('node', task?.nodeId ?? '')
  if (task === undefined || own === undefined) return false
  const keysOn = (each: Node): readonly string[] =>
    findNodeSecrets(view, task.serviceLabels, each).map(({ key }) => key)
  return equal(keysOn(own), keysOn(node))
}

/** A new version with the same contents, such as one that was only encrypted again, does not count. */
export function hasOutdatedSecret(view: View, task: Task, node: Node): boolean {
  if (task.nodeSecrets === undefined) return false
  const had = task.nodeSecrets.map(({ secretId }) => view.get('secret', secretId)?.spec.data)
  const wanted = findNodeSecrets(view, task.serviceLabels, node)
  return !equal(
    had,
    wanted.map(({ secret }) => secret?.spec.data),
  )
}
