// Task event: what `GET /events?tasks=true` has besides Docker's events, in their shape. `since` replays the last 256.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { shownText } from '../base/text.ts'
import { minuteMs } from '../base/time.ts'
import { nodeName } from '../object/node.ts'
import { slotKey, type Task, type TaskState } from '../object/task.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'
import type { Circumstances } from './condition.ts'
import { failureReason, formatWait, imageOf, shortName, waitOf } from './task-words.ts'
import { formatClock } from './wording.ts'

/** `start`: it runs. `move`: it runs, on another node than the one before it. `lose`: its node is down. */
export type TaskAction = 'start' | 'move' | 'wait' | 'fail' | 'stop' | 'complete' | 'lose'

export interface TaskEventJson {
  readonly Type: 'task'
  readonly Action: TaskAction
  readonly Actor: { readonly ID: string; readonly Attributes: TaskEventAttributes }
  readonly scope: 'swarm'
  /** Seconds since 1970. */
  readonly time: number
  readonly timeNano: number
}

export type TaskEventAttributes = {
  /** Of its slot: "shop_web.3"; of a global service the service's. */
  readonly name: string
  /** Names; `node` is absent while it has none. */
  readonly service: string
  readonly node?: string
  /** Begins with the name: "iot_collector.1 failed on edge-5, 6 times since 03:03: out of memory". */
  readonly message: string
  /** What repeats is one line: an event takes the place of an earlier one with the same `series`. */
  readonly series: string
  /** How many it stands for, in digits. */
  readonly count: string
}

/** What is kept of an event: little, for it is kept also when nobody looks. Its sentence is made when somebody does. */
export interface TaskHappening
  extends Pick<Task, 'id' | 'serviceId' | 'serviceName' | 'slot' | 'nodeId' | 'jobIteration'> {
  readonly action: Exclude<TaskAction, 'move'>
  readonly createdAtMs: number
  readonly specVersion: number
  /** The tag of the image that runs, or why it waits or has failed. */
  readonly detail: string
  readonly atMs: number
  /** Of the first of those that it stands for. */
  readonly firstAtMs: number
  readonly count: number
}

/** The same thing in the same slot within this time is a repetition. */
const repeatMs = 10 * minuteMs

/** The last happenings of tasks. One that repeats takes the place of the one before, so no loop pushes out the rest. */
export class TaskHistory {
  readonly #countMax: number
  /** The oldest first. */
  readonly #kept = new Set<TaskHappening>()
  /** Of those, the last for each slot and action. */
  readonly #last = new Map<string, TaskHappening>()

  constructor(countMax: number) {
    this.#countMax = countMax
  }

  recent(): readonly TaskHappening[] {
    return [...this.#kept]
  }

  /** Undefined for a change that is no event. */
  take({ before, after }: Applied): TaskHappening | undefined {
    if (after?.kind !== 'task') return undefined
    const action = actionOf(before?.kind === 'task' ? before : undefined, after)
    if (action === undefined) return undefined
    const { id, serviceId, serviceName, slot, nodeId, jobIteration, createdAtMs, specVersion } =
      after
    const atMs = action === 'wait' ? after.updatedAtMs : after.status.atMs
    const key = keyOf({ serviceId, slot, action, ...defined({ nodeId }) })
    const last = this.#last.get(key)
    // A start elsewhere is news, unless it is one of a slot that keeps failing.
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
      detail: shownText(detailOf(action, after), limits.reasonCharactersMax),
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

function keyOf(of: Pick<TaskHappening, 'serviceId' | 'slot' | 'nodeId' | 'action'>): string {
  return `${of.serviceId}/${slotKey(of)}/${of.action}`
}

const actionOfState: Partial<Record<TaskState, TaskHappening['action']>> = {
  running: 'start',
  complete: 'complete',
  shutdown: 'stop',
  orphaned: 'lose',
  failed: 'fail',
  rejected: 'fail',
}

function actionOf(before: Task | undefined, after: Task): TaskHappening['action'] | undefined {
  if (waitOf(after) !== undefined) {
    return before === undefined || waitOf(before) === undefined ? 'wait' : undefined
  }
  if (before?.status.state === after.status.state) return undefined
  const action = actionOfState[after.status.state]
  // What has never run does not stop.
  return action === 'stop' && after.status.runningSinceMs === undefined ? undefined : action
}

function detailOf(action: TaskHappening['action'], task: Task): string {
  if (action === 'wait') return formatWait(waitOf(task) ?? '')
  if (action === 'fail') return failureReason(task)
  return action === 'start' ? (/:([^:/]+)$/.exec(imageOf(task.spec))?.[1] ?? '') : ''
}

/** `view` gives the names of nodes, and the task that had the slot before. */
export function describeHappening(
  view: View,
  happening: TaskHappening,
  circumstances: Pick<Circumstances, 'nowMs' | 'utcOffsetMs'>,
): { readonly action: TaskAction; readonly attributes: TaskEventAttributes } {
  const { serviceName: service, nodeId, detail, count, firstAtMs } = happening
  const nameOf = (id: NodeId): string => nodeName(view.get('node', id) ?? { id })
  const name = shortName(happening)
  const node = nodeId === undefined ? undefined : nameOf(nodeId)
  const fromId = happening.action === 'start' ? movedFrom(view, happening) : undefined
  const action = fromId === undefined ? happening.action : 'move'
  const runs = `runs ${detail === '' || detail === 'latest' ? '' : `${detail} `}on ${node}`
  const times = count === 1 ? '' : `, ${count} times since ${formatClock(firstAtMs, circumstances)}`
  const words: Readonly<Record<TaskAction, string>> = {
    start: `${runs}${times.replace(', ', ', started ')}`,
    move: `${runs}, moved from ${fromId === undefined ? '' : nameOf(fromId)}${times.replace(', ', ', started ')}`,
    wait: `${detail}${times}`,
    fail: `failed on ${node}${times}: ${detail}`,
    stop: `has stopped on ${node}${times}`,
    complete: `has completed on ${node}${times}`,
    lose: `is lost with ${node}${times}`,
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

/** The node on which the slot ran last, if that is another one and no update has brought this task. */
function movedFrom(view: View, happening: TaskHappening): NodeId | undefined {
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
