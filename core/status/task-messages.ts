// Formats task names and task errors for lists and messages.

import { asId, type NodeId } from '../base/id.ts'
import type { TaskSpec } from '../object/service.ts'
import { shownSlot, type Task } from '../object/task.ts'
import { hasProgramRun, parseTaskFailure, withoutTaskPrefix } from '../object/task-failure.ts'
import { parseTaskWait, subjectOfWait, type TaskWait } from '../object/task-wait.ts'
import { parseUnplaced } from '../schedule/unplaced.ts'
import type { View } from '../store/view.ts'
import { nameOfNode } from '../store/volume-groups.ts'
import { storageWarning } from './volume/storage-conditions.ts'

/**
 * Returns a name such as "shop_web.3". A task without a slot number has the name of its service.
 */
export function shortName(
  task: Pick<Task, 'serviceName' | 'slot' | 'nodeId' | 'jobIteration'>,
): string {
  const slot = shownSlot(task)
  return slot === 0 ? task.serviceName : `${task.serviceName}.${slot}`
}

/** Returns the image without its digest, as `service ls` shows it. */
export function imageOf({ container }: TaskSpec): string {
  return container.image.replace(/@sha256:[0-9a-f]+$/, '')
}

/**
 * Returns the text of the ERROR column. A running task shows an error if its node cannot listen on
 * one of the task's published ports, or if its data is at risk.
 */
export function shownError(view: View, task: Task): string | undefined {
  const { status, nodeId, ports } = task
  // A worker knows the nodes from which it copies images only by their IDs.
  if (nodeId === undefined || status.state !== 'running')
    return status.error?.replace(/(?<=\b(?:manager|from node) )[0-9a-z]{25}\b/g, (id) =>
      nameOfNode(view, asId<NodeId>(id)),
    )
  const deaf = view.get('node', nodeId)?.description?.deafPorts ?? []
  const own = deaf.filter(({ port, protocol }) =>
    ports.some((each) => each.publishedPort === port && each.protocol === protocol),
  )
  const errors = own.length === 0 ? [status.error] : own.map(({ reason }) => reason)
  return [...errors, storageWarning(view, task)].filter(Boolean).join('; ') || undefined
}

/**
 * Reports whether the task ended before its program ran, so that it has no logs. A program that
 * exits immediately has no container in its status either, so the error text distinguishes the two.
 */
export function isFailedStart(status: {
  readonly state: string
  readonly error?: string | undefined
  readonly container?: unknown
}): boolean {
  const { state, error, container } = status
  if (state === 'rejected') return true
  if (state !== 'failed' || container !== undefined || error === undefined) return false
  return !hasProgramRun(parseTaskFailure(error))
}

/** Reports whether the kernel killed the task because it ran out of memory. */
export function isOutOfMemory({ status }: Task): boolean {
  return parseTaskFailure(status.error)?.type === 'out-of-memory'
}

/**
 * Returns the reason why a task exited, such as "non-zero exit (1)" or "out of memory, limit 128
 * MiB".
 */
export function failureReason(task: Task): string {
  const { state, error } = task.status
  const limitBytes = task.spec.resources?.limits?.memoryBytes ?? 0
  if (isOutOfMemory(task)) {
    return `out of memory${limitBytes === 0 ? '' : `, limit ${Math.round(limitBytes / 2 ** 20)} MiB`}`
  }
  if (state === 'complete') return 'its program exited with code 0'
  if (state === 'orphaned') return 'its node was lost'
  return error === undefined ? state : withoutTaskPrefix(error)
}

/**
 * Returns the reason why a task is waiting, or undefined if the task is not waiting. The reason was
 * stored by the scheduler, by the dependency check, or by a node that lacks one of the volumes, an
 * address on its LAN, or the task whose network is to be joined.
 */
export function waitOf({ status, isHeldBack, hold, desiredState }: Task): string | undefined {
  if (desiredState === 'shutdown' || desiredState === 'remove' || isHeldBack === true)
    return undefined
  const isWaiting = status.state === 'pending' || (status.state === 'ready' && hold !== undefined)
  const type = parseTaskWait(status.error)?.type
  const isOfNode = type === 'owner' || type === 'missing-volume' || type === 'removal'
  const isAtStart = status.state === 'starting' && (type === 'stop' || type === 'other')
  return isWaiting || isOfNode || isAtStart ? status.error : undefined
}

/** Reports whether the wait is for a node, a volume, or another task or service of the cluster. */
export function isClusterWait(
  wait: TaskWait | undefined,
): wait is Exclude<TaskWait, { type: 'local' }> {
  return wait !== undefined && wait.type !== 'local'
}

/**
 * Returns only the explanation at the end of a scheduling error. The Swarm-style start of the
 * error, which counts the unsuitable nodes, is removed.
 */
export function adviceOf(wait: string): string {
  return parseUnplaced(wait)?.advice || wait
}

/**
 * Formats the reason why a task is waiting, as the rest of a sentence that starts with the task's
 * name.
 */
export function formatWait(error: string): string {
  const wait = parseTaskWait(error)
  return isClusterWait(wait)
    ? `is waiting for ${subjectOfWait(wait)}`
    : `is pending: ${adviceOf(error)}`
}
