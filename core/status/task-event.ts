// Produces the task events that `GET /events?tasks=true` adds to Docker's events, in the same
// format. The `since` parameter replays the last 256 task events.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { minuteMs } from '../base/time.ts'
import { nodeName } from '../object/node.ts'
import { slotKey, type Task, type TaskState } from '../object/task.ts'
import { shownState } from '../object/volume/reservation.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'
import type { StatusContext } from './condition.ts'
import { failureReason, formatWait, imageOf, shortName, waitOf } from './task-messages.ts'
import { formatClock } from './wording.ts'

/**
 * `move` means that the task started on a different node than its predecessor. `lose` means that
 * the task's node is down.
 */
export type TaskAction = 'start' | 'move' | 'wait' | 'fail' | 'stop' | 'complete' | 'lose'

export interface TaskEventJson {
  readonly Type: 'task'
  readonly Action: TaskAction
  readonly Actor: { readonly ID: string; readonly Attributes: TaskEventAttributes }
  readonly scope: 'swarm'
  /** The Unix time in seconds. */
  readonly time: number
  readonly timeNano: number
}

export type TaskEventAttributes = {
  /**
   * The name of the slot, such as "shop_web.3". For a global service, this is the name of the
   * service.
   */
  readonly name: string
  /** The names of the service and the node. `node` is absent until the task is scheduled. */
  readonly service: string
  readonly node?: string
  /**
   * A description that starts with the name, such as "iot_collector.1 failed on edge-5, 6 times
   * since 03:03: out of memory".
   */
  readonly message: string
  /**
   * A key that all repetitions of an event share. An event replaces an earlier event with the same
   * `series`.
   */
  readonly series: string
  /** The number of repetitions that this event represents, as a decimal string. */
  readonly count: string
}

/**
 * The stored form of an event. It is small because it is recorded even when no client is listening.
 * The message is built on demand.
 */
export interface TaskEventRecord
  extends Pick<Task, 'id' | 'serviceId' | 'serviceName' | 'slot' | 'nodeId' | 'jobIteration'> {
  readonly action: Exclude<TaskAction, 'move'>
  readonly createdAtMs: number
  readonly specVersion: number
  /** The image of a task that started, or the reason why a task is waiting or has failed. */
  readonly detail: string
  readonly atMs: number
  /** The time of the first repetition. */
  readonly firstAtMs: number
  readonly count: number
}

/**
 * A task event counts as a repetition if the same action occurs again for the same replica within
 * this time.
 */
const repeatMs = 10 * minuteMs

/**
 * Keeps the most recent task events. A repeated event replaces its predecessor, so that a crash
 * loop cannot push out other events.
 */
export class TaskHistory {
  readonly #countMax: number
  /** The events, oldest first. */
  readonly #kept = new Set<TaskEventRecord>()
  /** The most recent event in `#kept` for each combination of slot and action. */
  readonly #last = new Map<string, TaskEventRecord>()

  constructor(countMax: number) {
    this.#countMax = countMax
  }

  recent(): readonly TaskEventRecord[] {
    return [...this.#kept]
  }

  /**
   * Records a change to the store and returns the resulting task event, or undefined if the change
   * causes no event.
   */
  take({ before, after }: Applied): TaskEventRecord | undefined {
    if (after?.kind !== 'task') return undefined
    const action = actionOf(before?.kind === 'task' ? before : undefined, after)
    if (action === undefined) return undefined
    const { id, serviceId, serviceName, slot, nodeId, jobIteration, createdAtMs, specVersion } =
      after
    const atMs = action === 'wait' ? after.updatedAtMs : after.status.atMs
    const key = keyOf({ serviceId, slot, action, ...defined({ nodeId }) })
    const last = this.#last.get(key)
    // A task that starts on a different node than its predecessor gets an event of its own. The
    // exception is a replica that is failing repeatedly. Its start counts as a repetition of the
    // previous start.
    const isMove =
      action === 'start' && last?.nodeId !== nodeId && (after.restarts?.failures ?? 0) === 0
    const isAgain = last?.specVersion === specVersion && atMs - last.atMs < repeatMs && !isMove
    const happening = {
      id,
      serviceId,
      serviceName,
      slot,
      createdAtMs,
      specVersion,
      action,
      atMs,
      ...defined({ nodeId, jobIteration }),
      detail: sanitizeText(detailOf(action, after), limits.reasonCharactersMax),
      firstAtMs: isAgain ? last.firstAtMs : atMs,
      count: isAgain ? last.count + 1 : 1,
    }
    if (isAgain) this.#kept.delete(last)
    this.#kept.add(happening)
    this.#last.set(key, happening)
    for (const oldest of this.#kept) {
      if (this.#kept.size <= this.#countMax) break
      this.#kept.delete(oldest)
      if (this.#last.get(keyOf(oldest)) === oldest) this.#last.delete(keyOf(oldest))
    }
    return happening
  }
}

function keyOf(of: Pick<TaskEventRecord, 'serviceId' | 'slot' | 'nodeId' | 'action'>): string {
  return `${of.serviceId}/${slotKey(of)}/${of.action}`
}

const actionOfState: Partial<Record<TaskState, TaskEventRecord['action']>> = {
  running: 'start',
  complete: 'complete',
  shutdown: 'stop',
  orphaned: 'lose',
  failed: 'fail',
  rejected: 'fail',
}

function actionOf(before: Task | undefined, after: Task): TaskEventRecord['action'] | undefined {
  if (waitOf(after) !== undefined) {
    return before === undefined || waitOf(before) === undefined ? 'wait' : undefined
  }
  if (before?.status.state === after.status.state) return undefined
  const action = actionOfState[shownState(after.status)]
  // A task that never ran does not produce a stop event.
  return action === 'stop' && after.status.runningSinceMs === undefined ? undefined : action
}

function detailOf(action: TaskEventRecord['action'], task: Task): string {
  // An event outlives the advice that follows the cause, and outdated advice can lose data.
  if (action === 'wait') return formatWait(waitOf(task) ?? '').replace(/\. [A-Z].*/s, '')
  if (action === 'fail') return failureReason(task)
  return action === 'start' ? imageOf(task.spec) : ''
}

/**
 * Returns the action and attributes of an event. `view` provides node names and the previous task
 * of the slot.
 */
export function describeTaskEvent(
  view: View,
  happening: TaskEventRecord,
  circumstances: Pick<StatusContext, 'nowMs' | 'utcOffsetMs'>,
): { readonly action: TaskAction; readonly attributes: TaskEventAttributes } {
  const { serviceName: service, nodeId, detail, count, firstAtMs } = happening
  const nameOf = (id: NodeId): string => nodeName(view.get('node', id) ?? { id })
  const name = shortName(happening)
  const node = nodeId === undefined ? undefined : nameOf(nodeId)
  const fromId = happening.action === 'start' ? movedFrom(view, happening) : undefined
  const action = fromId === undefined ? happening.action : 'move'
  const started = `started on ${node} (image ${detail})`
  const times = count === 1 ? '' : `, ${count} times since ${formatClock(firstAtMs, circumstances)}`
  const words: Readonly<Record<TaskAction, string>> = {
    start: `${started}${times}`,
    move: `${started}, moved from ${fromId === undefined ? '' : nameOf(fromId)}${times}`,
    wait: `${times === '' ? detail : detail.replace(/\.$/, '')}${times}`,
    fail: `failed on ${node}${times}: ${detail}`,
    stop: `stopped on ${node}${times}`,
    complete: `completed on ${node}${times}`,
    lose: `was lost because ${node} is down${times}`,
  }
  const series = `${keyOf(happening)}/${happening.specVersion}/${firstAtMs}`
  return {
    action,
    attributes: {
      name,
      service,
      ...defined({ node }),
      message: `${name} ${words[action]}`,
      series,
      count: String(count),
    },
  }
}

/**
 * Returns the node from which the task has moved. This is the node on which the same replica last
 * ran. Returns undefined if the node is unchanged or if a service update created the task.
 */
function movedFrom(view: View, happening: TaskEventRecord): NodeId | undefined {
  const { serviceId, slot, createdAtMs, nodeId, specVersion, jobIteration } = happening
  if (slot === 0 || jobIteration !== undefined) return undefined
  const before = view
    .tasksOfService(serviceId)
    .filter((task) => task.slot === slot && task.createdAtMs < createdAtMs)
    .filter(({ status }) => status.runningSinceMs !== undefined)
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs)
    .at(-1)
  return before?.specVersion === specVersion && before.nodeId !== nodeId ? before.nodeId : undefined
}
