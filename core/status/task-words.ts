// Task words: what is said of a task's error, in lists and in sentences.

import { nodeName } from '../object/node.ts'
import type { TaskSpec } from '../object/service.ts'
import { shownSlot, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'

/** "shop_web.3"; a task that has no number is called as its service. */
export function shortName(
  task: Pick<Task, 'serviceName' | 'slot' | 'nodeId' | 'jobIteration'>,
): string {
  const slot = shownSlot(task)
  return slot === 0 ? task.serviceName : `${task.serviceName}.${slot}`
}

/** " on edge-3" for a task of a global service, whose name does not say which one it is. */
export function placeOf(view: View, { slot, nodeId }: Task): string {
  const node = slot !== 0 || nodeId === undefined ? undefined : view.get('node', nodeId)
  return node === undefined ? '' : ` on ${nodeName(node)}`
}

/** Without its digest, as `service ls` shows it. */
export function imageOf({ container }: TaskSpec): string {
  return container.image.replace(/@sha256:[0-9a-f]+$/, '')
}

/** The column ERROR. A task that runs where nobody listens on a published port of its service shows that. */
export function shownError(view: View, { status, nodeId, ports }: Task): string | undefined {
  if (nodeId === undefined || status.state !== 'running') return status.error
  const deaf = view.get('node', nodeId)?.description?.deafPorts ?? []
  const own = deaf.filter(({ port, protocol }) =>
    ports.some((each) => each.publishedPort === port && each.protocol === protocol),
  )
  return own.length === 0 ? status.error : own.map(({ reason }) => reason).join('; ')
}

/** True if the kernel has killed it for want of memory. */
export function isOutOfMemory({ status }: Task): boolean {
  return status.error?.endsWith('out of memory: killed by the kernel') === true
}

/** Why it has ended by itself: "non-zero exit (1)", "out of memory, limit 128 MiB". */
export function failureReason(task: Task): string {
  const { state, error } = task.status
  const limitBytes = task.spec.resources?.limits?.memoryBytes ?? 0
  if (isOutOfMemory(task)) {
    return `out of memory${limitBytes === 0 ? '' : `, limit ${Math.round(limitBytes / 2 ** 20)} MiB`}`
  }
  if (state === 'complete') return 'its program ends by itself, with exit code 0'
  if (state === 'orphaned') return 'its node was lost'
  return error?.replace(/^task: /, '') ?? state
}

/** What it waits for, in the words of the scheduler or of its dependencies; undefined if it does not. */
export function waitOf({ status, isHeldBack, hold, desiredState }: Task): string | undefined {
  if (desiredState === 'shutdown' || desiredState === 'remove' || isHeldBack === true)
    return undefined
  const isWaiting = status.state === 'pending' || (status.state === 'ready' && hold !== undefined)
  return isWaiting ? status.error : undefined
}

/** The scheduler's advice without its count of nodes: "no node meets node.labels.printer==yes; edge-3 is down". */
export function adviceOf(wait: string): string {
  return wait.replace(/^no suitable node \([^)]*\): /, '')
}

/** Goes on from a task's name: "waits: ADVICE", "waits for db to be healthy". */
export function formatWait(wait: string): string {
  return wait.startsWith('waits for ') ? wait : `waits: ${adviceOf(wait)}`
}
