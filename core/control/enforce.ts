// This controller evicts tasks from nodes that are drained or no longer satisfy the tasks'
// constraints, and keeps tasks that share a network on one node. It also marks a task as orphaned
// when its node is down, unless dropouts.ts waits for the node.
//
// An orphaned task may still be running. A replacement is created, and the orphaned task is told to
// stop only when the replacement runs. If the node returns before then, the orphaned task keeps
// running, so a working task is not stopped needlessly.

import { defined } from '../base/defined.ts'
import type { ServiceId } from '../base/id.ts'
import { networkOwnerOf } from '../object/host-access.ts'
import { isLeased, replaceableAtMs } from '../object/lease.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Service } from '../object/service.ts'
import { isUp, isWaitingVersion, isWanted, type Task } from '../object/task.ts'
import { claimsOf } from '../object/volume/volume.ts'
import { hasBetterNodeForGuests } from '../schedule/guests.ts'
import { isAtHome } from '../schedule/home.ts'
import { hasLostNetwork } from '../schedule/networks.ts'
import { restingUntilMs } from '../schedule/restart-policy.ts'
import { isStranded } from '../schedule/shared-network.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { mustLeave } from '../spec/trusted-nodes.ts'
import { groupOn } from '../store/volume-groups.ts'
import { type ControlPass, oncePerPass } from './controller.ts'
import { keptUntilMs } from './dropouts.ts'
import { putTask } from './new-tasks.ts'
import { isUnschedulable, putShutdown, slotsOf, type TaskSlot, unendedOf } from './slots.ts'
import { groupsOfStack } from './stack-home.ts'
import { isIrreplaceable, isSurvivor, survivorCheckMs } from './survivors.ts'
import { nextStateOf, retryAtMs } from './update-settings.ts'
import { servingOf } from './version/trial.ts'

/** Moves a service's active tasks off the nodes where they are no longer allowed to run. */
export function evictTasks(pass: ControlPass, service: Service): void {
  orphanLost(pass, service.id)
  for (const slot of slotsOf(pass.draft.tasksOfService(service.id))) {
    if (slot.number > 0 && slot.active.length > 0) stopOrphans(pass, slot, reportMsMax)
    const unwelcome = slot.active.filter((task) => !mayStayOnNode(pass, service, task))
    if (isOneOff(service.spec.labels)) for (const task of unwelcome) putShutdown(pass, task)
    else if (unwelcome.length > 0) evict(pass, { service, slot, unwelcome })
  }
}

/**
 * The evicted task is stopped anyway after this many replacements have failed on other nodes, for
 * example because the image is missing.
 */
const triesMax = 3

/**
 * Evicts a slot's tasks. A working task is replaced according to the service's update order
 * (start-first or stop-first), and the handover controller stops the old task. If no other node can
 * take the replacement, the old task is stopped anyway, as the operator requested.
 */
function evict(
  pass: ControlPass,
  { service, slot, unwelcome }: { service: Service; slot: TaskSlot; unwelcome: readonly Task[] },
): void {
  const last = unwelcome.findLast((task) => !isWaitingVersion(task)) ?? unwelcome.at(-1)
  // A task of a global service is tied to its node, so no replacement can start elsewhere. An
  // evicted global task therefore stops without waiting for a replacement.
  const working = slot.number === 0 ? undefined : servingOf(unwelcome)
  const welcome = slot.active.filter((task) => !unwelcome.includes(task) && !isWaitingVersion(task))
  // An unschedulable task of a newer spec version does not count as a replacement, because the new
  // spec may contain a mistake.
  const next =
    welcome.findLast((task) => !isUnschedulable(pass, task)) ??
    welcome.findLast((task) => working === undefined || task.specVersion === last?.specVersion)
  const isFollowed =
    next !== undefined && isNewer(slot, next, working) && !isUnschedulable(pass, next)
  const tries =
    working === undefined
      ? []
      : slot.tasks.filter((task) => isNewer(slot, task, working) && !isWaitingVersion(task))
  const failed = tries.filter((task) => task.specVersion === working?.specVersion)
  const isKept =
    working !== undefined && (next === undefined ? failed.length < triesMax : isFollowed)
  for (const task of unwelcome) if (!isKept || task !== working) putShutdown(pass, task)
  // The restart controller would otherwise replace them on the same node again, and without end.
  if (slot.number === 0) stopOrphans(pass, slot, 0)
  if (next !== undefined || slot.number === 0 || last === undefined) return
  const atMs = isKept ? retryAtMs(tries) : 0
  if (atMs > pass.draft.nowMs) return pass.wake(atMs)
  putTask(pass, service, {
    slot: { slot: slot.number },
    desiredState: working === undefined ? 'ready' : nextStateOf(service),
    from: last,
    ...defined({ restarts: last.restarts, startAtMs: restingUntilMs(last) }),
  })
}

/** An orphan that its node has not reported this long after its return has never arrived there, and must free its room. */
const reportMsMax = 5_000

/** Stops the slot's orphaned tasks on the nodes that have been back for `afterMs`. */
function stopOrphans(pass: ControlPass, { tasks }: TaskSlot, afterMs: number): void {
  for (const task of tasks) {
    if (task.status.state !== 'orphaned' || !isWanted(task)) continue
    const node = pass.draft.get('node', task.nodeId ?? '')
    const atMs = node?.status.state === 'ready' ? node.updatedAtMs + afterMs : Infinity
    if (atMs > pass.draft.nowMs) pass.wake(atMs)
    else putShutdown(pass, task)
  }
}

function isNewer({ tasks }: TaskSlot, task: Task, other: Task | undefined): boolean {
  return other === undefined || tasks.indexOf(task) > tasks.indexOf(other)
}

/** Marks the tasks of down or removed nodes as orphaned, which counts as a terminal state. */
export function orphanLost(pass: ControlPass, serviceId: ServiceId): void {
  const service = pass.draft.get('service', serviceId)
  for (const task of unendedOf(pass.draft.tasksOfService(serviceId))) {
    if (task.nodeId === undefined || task.status.state === 'pending') continue
    const node = pass.draft.get('node', task.nodeId)
    if (node !== undefined && node.status.state !== 'down') continue
    const keptMs =
      service && node && isUp(task) ? keptUntilMs(pass.draft, service, node) : -Infinity
    if (pass.draft.nowMs < keptMs) {
      pass.wake(keptMs)
      continue
    }
    if (isSurvivor(pass.draft, task) && isIrreplaceable(pass.draft, task)) {
      pass.wake(pass.draft.nowMs + survivorCheckMs)
      continue
    }
    if (node !== undefined && isLeased(task)) {
      // Do not mark this task as orphaned, and do not replace it, because it may still be running.
      // The task must stop when the node's lease expires, but the node cannot stop containers,
      // although it is connected.
      if (node.status.downAtMs === undefined) continue
      // The time that an earlier leader recorded does not count, even if it could not be replaced.
      const dueMs = replaceableAtMs(task, Math.max(node.status.downAtMs, pass.leadingSinceMs))
      if (pass.draft.nowMs < dueMs) {
        pass.wake(dueMs)
        continue
      }
    }
    const { runningSinceMs } = task.status
    pass.draft.put<Task>({
      ...task,
      status: {
        ...task.status,
        state: 'orphaned',
        atMs: pass.draft.nowMs,
        message: 'node lost',
        ...defined({ runningSinceMs }),
      },
    })
  }
}

const hasPendingGuestOnce = oncePerPass<boolean>()

/** Reports whether a task that would join the service's network has no node. */
function hasPendingGuest(pass: ControlPass, { spec: { name } }: Service): boolean {
  return hasPendingGuestOnce(pass, name, () =>
    pass.draft.pendingTasks().some(({ serviceLabels }) => networkOwnerOf(serviceLabels) === name),
  )
}

/** Reports whether the task may stay on its current node. */
export function mayStayOnNode(pass: ControlPass, service: Service, task: Task): boolean {
  const node = task.nodeId === undefined ? undefined : pass.draft.get('node', task.nodeId)
  if (node === undefined) return true
  // The constraint of a home selects no node, because Skep has chosen it.
  if (task.status.state !== 'pending' && mustLeave(service, task, node)) return false
  if (node.spec.availability === 'drain') {
    // Nothing can stop this task until its engine is back, so an eviction would end only its traffic.
    if (isSurvivor(pass.draft, task)) return true
    // A move stops the task itself, when the destination has nearly all of the data.
    const names = claimsOf(task).map(({ name }) => name)
    if (names.length > 0) return groupOn(pass.draft, node.id, names)?.move !== undefined
    // A task without data serves until the data of its stack has moved.
    const groups = isAtHome(pass.draft, node, task) ? groupsOfStack(pass.draft, service) : []
    return groups.some(({ primaryId, move }) => primaryId === node.id && move !== undefined)
  }
  if (service.job === undefined && !isAtHome(pass.draft, node, task)) return false
  // Network problems do not cause a pending task to be evicted. The scheduler handles them and
  // reports why the task is waiting.
  const isPlaced = task.status.state !== 'pending'
  if (isPlaced && hasLostNetwork(pass.draft, node, task)) return false
  if (isPlaced && isStranded(pass.draft, task)) return false
  if (
    isPlaced &&
    hasPendingGuest(pass, service) &&
    hasBetterNodeForGuests(pass.draft, node, task)
  ) {
    return false
  }
  // A global service follows the constraints of its newest spec, regardless of the spec from which
  // the task was created.
  const { placement } = task.slot === 0 ? service.spec.task : task.spec
  return matchesNode(parseConstraints(placement?.constraints ?? []), node)
}
