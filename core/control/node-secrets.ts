// This controller replaces a task whose node now selects another secret (skep.node-secret). The service has not
// changed, so this is not a release, and the other nodes keep their tasks. A box still waits for its update window.

import { equal } from '../base/equal.ts'
import { minuteMs } from '../base/time.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Node } from '../object/node.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import type { Service } from '../object/service.ts'
import { isAssigned, isUp, isWaitingVersion, mayBeRunning, type Task } from '../object/task.ts'
import { windowsAt } from '../object/window.ts'
import { findNodeSecrets } from '../schedule/node-secrets.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { familyNameOf } from '../store/backup-targets.ts'
import type { Draft } from '../store/draft.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { isOfFleet } from './fleet/records.ts'
import { replaceableTaskOf, replaceOnNode } from './node-restart.ts'
import { slotsOf, type TaskSlot } from './slots.ts'
import { isDirty } from './task-change.ts'
import { isHalted, retryAtMs } from './update-settings.ts'
import { fallbackOn, targetOn } from './version/node-version.ts'
import { currentSlotOn, isRefused } from './version/obstacle.ts'
import { hasPassedTrial } from './version/trial.ts'

/** A job gets the new value in its next run. */
export function followNodeSecrets(pass: ControlPass, service: Service): void {
  const { draft } = pass
  if (!service.spec.labels[nodeSecretLabel] || service.job !== undefined) return
  const slots = slotsOf(tasksIn(pass, service))
  for (const slot of slots) {
    const task = replaceableTaskOf(service, slot)
    const node = draft.get('node', task?.nodeId ?? '')
    if (task === undefined || node === undefined || !hasOutdatedSecret(draft, task, node)) continue
    if (isDueForRelease(draft, task)) continue
    const isWaitedFor = (other: TaskSlot): boolean =>
      other !== slot && isTakingValue(draft, service, other, node)
    if (slot.number > 0 && slots.some(isWaitedFor)) continue
    const dueMs = Math.max(
      windowOpensAtMs(draft, service, task, node),
      retryAtMs(successorsOf(slot, task)),
    )
    if (dueMs > draft.nowMs) {
      pass.wake(dueMs)
      continue
    }
    // A paused node takes no new values.
    const isReplaced =
      node.spec.availability === 'active' && replaceOnNode(pass, service, task, node)
    if (isReplaced && slot.number > 0) return
  }
}

export function successorsOf({ tasks }: TaskSlot, task: Task): readonly Task[] {
  return tasks.slice(tasks.indexOf(task) + 1)
}

/** The release's task gets the value, which may be meant only for the new version. */
function isDueForRelease(view: View, task: Task): boolean {
  const stored = view.get('service', task.serviceId)
  if (stored === undefined || isHalted(stored.updateStatus)) return false
  const hasFallenBack = fallbackOn(view, stored, task.nodeId) !== undefined
  return !hasFallenBack && isDirty(targetOn(view, stored, task.nodeId), task)
}

/** The replicas of one site take turns, and stop at a value that does not work. */
function isTakingValue(
  draft: Draft,
  service: Service,
  { active, tasks }: TaskSlot,
  node: Node,
): boolean {
  const placed = tasks.findLast(isAssigned)
  if (placed === undefined || !isSameSite(draft, placed, node)) return false
  const isUnproved = (task: Task): boolean =>
    !hasOutdatedSecret(draft, task, node) && !hasPassedTrial(service, task, draft.nowMs)
  return active.length > 1 || active.some(isUnproved)
}

/** Says whether a node is trying a new value of its secrets, or keeps the old one because the new one has failed. */
export function secretStateOn(
  view: View,
  services: readonly Service[],
  node: Node,
  nowMs: number,
): 'trying' | 'rejected' | undefined {
  const states = services.flatMap((service) => {
    const isFollowing = service.spec.labels[nodeSecretLabel] && service.job === undefined
    const slot = isFollowing ? currentSlotOn(view, service, node.id) : undefined
    return (slot?.active ?? []).flatMap((task) => {
      if (hasOutdatedSecret(view, task, node)) return task === slot?.tasks.at(-1) ? [] : 'rejected'
      const isBlocked = isWaitingVersion(task) || isRefused(task)
      return task.nodeSecrets && !isBlocked && !hasPassedTrial(service, task, nowMs) ? 'trying' : []
    })
  })
  return states.includes('trying') ? 'trying' : states[0]
}

/** Returns 0 if the box need not wait. `--now` applies to the deployment's values, and not to a later label. */
function windowOpensAtMs(draft: Draft, { spec }: Service, task: Task, node: Node): number {
  const opensAtMs = isOfFleet(spec) && isUp(task) ? windowsAt(draft)(node) : undefined
  if (opensAtMs === undefined) return 0
  const isUrgent = historyOf(draft, spec.labels[namespaceLabel] ?? '')?.rollout.isUrgent === true
  const isSameLabel = findNodeSecrets(draft, task.serviceLabels, node).every(
    ({ secret }, at) =>
      familyNameOf(draft, secret?.spec.name ?? '') ===
      familyNameOf(draft, task.nodeSecrets?.[at]?.secretName ?? ''),
  )
  if (isUrgent && isSameLabel) return 0
  return opensAtMs === 0 ? draft.nowMs + minuteMs : opensAtMs - draft.wall.offsetMs
}

function isSameSite(view: View, task: Task, node: Node): boolean {
  const own = view.get('node', task.nodeId ?? '')
  if (own === undefined) return false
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

/** A node that is down still runs its task, and needs the secret to start it again. So does the next run of a job. */
export function nodesNeedingSecret(view: View, service: Service, id: string): readonly Node[] {
  const { labels, task } = service.spec
  const running = view
    .tasksOfService(service.id)
    .filter((each) => mayBeRunning(each) && each.nodeSecrets?.some((own) => own.secretId === id))
    .flatMap(({ nodeId }) => view.get('node', nodeId ?? '') ?? [])
  const constraints = parseConstraints(task.placement?.constraints ?? [])
  const coming = (service.job ? view.all('node') : []).filter(
    (node) =>
      findNodeSecrets(view, labels, node).some(({ secret }) => secret?.id === id) &&
      matchesNode(constraints, node),
  )
  return [...running, ...coming]
}
