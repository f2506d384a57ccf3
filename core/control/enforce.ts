// Enforce: takes tasks off nodes where they may no longer be, because the node is drained or does
// not meet their constraints any more, and gives up those of nodes that are down.
//
// A task of a lost node is an orphan, not stopped: nobody knows what it does. Its slot gets a new
// task; the old one is told to end only when the new one runs, so that a node that comes back
// with a working copy has not lost it for nothing.

import { defined } from '../base/defined.ts'
import { isLeased, replaceableAtMs } from '../object/lease.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isYetToCome, type Task } from '../object/task.ts'
import { networkFault } from '../schedule/networks.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { ControlPass } from './controller.ts'
import { isWithoutPlace, putShutdown, putTask, slotsOf, type TaskSlot } from './slots.ts'
import { nextStateOf, retryAtMs, servingOf } from './update-settings.ts'

/** Moves the active tasks of a service away from nodes that may not have them. */
export function evictTasks(pass: ControlPass, service: Service): void {
  orphanLost(pass, service)
  for (const slot of slotsOf(pass.draft.tasksOfService(service.id))) {
    const unwelcome = slot.active.filter((task) => !isWelcome(pass, service, task))
    if (unwelcome.length > 0) evict(pass, { service, slot, unwelcome })
  }
}

/** Replacements that may fail elsewhere (no such image there) before a node that is drained loses its task. */
const triesMax = 3

/**
 * A task that works goes by the service's own order, as in an update: the handover ends it for one that has a
 * better place. Without any other place it ends all the same, for so it was ordered.
 */
function evict(
  pass: ControlPass,
  { service, slot, unwelcome }: { service: Service; slot: TaskSlot; unwelcome: readonly Task[] },
): void {
  const last = unwelcome.findLast((task) => !isYetToCome(task)) ?? unwelcome.at(-1)
  // The slot of a global service is the node itself.
  const working = slot.number === 0 ? undefined : servingOf(service, unwelcome, pass.draft.nowMs)
  const welcome = slot.active.filter((task) => !unwelcome.includes(task) && !isYetToCome(task))
  // A newer version that finds no node either, say for a mistake, takes nobody's place.
  const next =
    welcome.findLast((task) => !isWithoutPlace(pass, task)) ??
    welcome.findLast((task) => working === undefined || task.specVersion === last?.specVersion)
  const isFollowed =
    next !== undefined && isNewer(slot, next, working) && !isWithoutPlace(pass, next)
  const tries =
    working === undefined
      ? []
      : slot.tasks.filter((task) => isNewer(slot, task, working) && !isYetToCome(task))
  const failed = tries.filter((task) => task.specVersion === working?.specVersion)
  const isKept =
    working !== undefined && (next === undefined ? failed.length < triesMax : isFollowed)
  for (const task of unwelcome) if (!isKept || task !== working) putShutdown(pass, task)
  if (next !== undefined || slot.number === 0 || last === undefined) return
  const atMs = isKept ? retryAtMs(tries) : 0
  if (atMs > pass.draft.nowMs) return pass.wake(atMs)
  putTask(pass, service, {
    slot: { slot: slot.number },
    desiredState: working === undefined ? 'ready' : nextStateOf(service),
    from: last,
    ...defined({ restarts: last.restarts }),
  })
}

function isNewer({ tasks }: TaskSlot, task: Task, other: Task | undefined): boolean {
  return other === undefined || tasks.indexOf(task) > tasks.indexOf(other)
}

/** Tasks of nodes that are down, or gone from the cluster, count as ended from here on. */
function orphanLost(pass: ControlPass, service: Service): void {
  for (const task of pass.draft.tasksOfService(service.id)) {
    if (task.nodeId === undefined || isEnded(task.status.state)) continue
    if (task.status.state === 'pending') continue
    const node = pass.draft.get('node', task.nodeId)
    if (node !== undefined && node.status.state !== 'down') continue
    if (node !== undefined && isLeased(task)) {
      // A node that is heard of and cannot stop anything keeps it: nobody knows what it runs.
      if (node.status.downAtMs === undefined) continue
      const dueMs = replaceableAtMs(task, node.status.downAtMs)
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

/** True if the task may stay where it is. */
export function isWelcome(pass: ControlPass, service: Service, task: Task): boolean {
  const node = task.nodeId === undefined ? undefined : pass.draft.get('node', task.nodeId)
  if (node === undefined) return true
  if (node.spec.availability === 'drain') return false
  // What has no place yet is the scheduler's: it waits there, and says why.
  const isPlaced = task.status.state !== 'pending'
  if (isPlaced && networkFault(pass.draft, node, task) !== undefined) return false
  // A global service has a slot on the nodes that its newest spec names, whatever its task was made from.
  const { placement } = task.slot === 0 ? service.spec.task : task.spec
  return matchesNode(parseConstraints(placement?.constraints ?? []), node)
}
